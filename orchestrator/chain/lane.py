"""The outbox's transaction sender: signs single calls and batches for the relayer, and reads receipts."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from collegium.common.chain.bindings import LogDecoder
from collegium.common.chain.client import TIMEOUT_S, EndpointPool, Rpc
from collegium.common.chain.fees import fetch_gas_prices
from collegium.common.chain.key_file import read_key
from collegium.common.chain.reverts import lookup_error_name
from collegium.common.chain.sender import TransactionSender
from collegium.common.chain.transactions import CallData
from collegium.common.chain.values import parsing_response
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import RelaySkipped
from orchestrator.chain.calls import encode_call, encode_deployment_call
from orchestrator.chain.ports import Call, ContractRevertError, OutboxRules, Receipt, SignedBatch

_MAX_BATCH_BYTES = 120 * 1024
"""Clients do not propagate transactions above 128 KiB. One would block its nonce and all later ones forever.
"""
_WALLETS, _WALLET_GAS = 8, 100_000
"""Extra gas for up to 8 contract wallets per batch, since one estimate covers many calls and checking a
wallet's signature costs more (``Signatures.sol``). Larger batches have slack anyway; unused gas is free."""


class RpcTransactionLane(TransactionSender):
    """JSON-RPC implementation of ``TransactionLane``. Creating it does no network I/O.

    Args:
        rpc: An endpoint's URL, or a pool of endpoints.
        deployment: The contracts' addresses and chain ID.
        key_file: The file with the relayer's private key.
        rules: Fee and batch limits, or None for the defaults.
        timeout_s: The deadline of each request.

    Raises:
        ChainKeyError: The key file is missing, invalid or accessible to other users.
    """

    def __init__(
        self,
        rpc: str | EndpointPool,
        deployment: Deployment,
        key_file: Path,
        rules: OutboxRules | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        rules = rules or OutboxRules()
        connection = Rpc(rpc, deployment.chain_id, timeout_s=timeout_s)
        super().__init__(connection, deployment.chain_id, read_key(key_file), rules.max_fee_wei)
        self._deployment = deployment
        self._max_batch_gas = rules.max_batch_gas
        self._decoder = LogDecoder(deployment.addresses)

    def sign_batch(self, calls: Sequence[Call], nonce: int) -> SignedBatch:
        """Estimate, price and sign one transaction with as many of the calls as fit the gas and size limits.

        Each call is simulated alone to find those that revert. Every estimate includes a transaction's base
        cost, so their sum exceeds what the batch needs.

        Returns:
            The signed transaction (None if every call would revert), the indices of the included calls, and
            the revert reason of each failing call. Nothing is broadcast.
        """
        messages: dict[int, CallData] = {}
        refused: dict[int, str] = {}
        for index, call in enumerate(calls):
            try:
                messages[index] = encode_call(self._deployment, call)
            except ContractRevertError as error:
                refused[index] = error.reason
        estimates = self._estimate_all(messages.values())
        prices = fetch_gas_prices(self._rpc)
        # Leave room for the margin.
        max_gas = min(self._max_batch_gas, prices.block_gas_limit * 2 // 3)
        taken: list[int] = []
        gas = size_bytes = 0
        for index, estimate in zip(messages, estimates, strict=True):
            if isinstance(estimate, ContractRevertError):
                refused[index] = estimate.reason
                continue
            after_gas, after_bytes = gas + estimate, size_bytes + messages[index].size_in_batch_bytes
            if not taken or (after_gas <= max_gas and after_bytes <= _MAX_BATCH_BYTES):
                taken.append(index)
                gas, size_bytes = after_gas, after_bytes
        if not taken:
            return SignedBatch(None, (), refused)
        data = messages[taken[0]]
        if len(taken) > 1:
            data = encode_deployment_call(
                self._deployment, "Rounds", "relay", [messages[index].data for index in taken]
            )
        gas += min(len(taken) - 1, _WALLETS) * _WALLET_GAS
        transaction = self._sign_fields(*self._build_fields(data, gas, nonce, prices))
        return SignedBatch(transaction, tuple(taken), refused)

    def receipt(self, transaction_hash: str) -> Receipt | None:
        """Return a transaction's receipt, or None if it is not mined yet."""
        found = self._rpc.request("eth_getTransactionReceipt", transaction_hash)
        if found is None:
            return None
        with parsing_response():
            return Receipt(
                transaction_hash=transaction_hash,
                block_number=int(found["blockNumber"], 16),
                block_hash=found["blockHash"],
                succeeded=int(found["status"], 16) == 1,
                gas_used=int(found["gasUsed"], 16),
                skipped=self._skipped(found["logs"]),
            )

    def _skipped(self, logs: Sequence[dict[str, Any]]) -> dict[int, str]:
        # A batch emits a log per message and decoding is slow, so decode only the skips.
        decoded = [self._decoder.decode(log, only=RelaySkipped) for log in logs]
        skips = [event for event in decoded if isinstance(event, RelaySkipped)]
        return {skip.index: lookup_error_name(skip.reason) for skip in skips}
