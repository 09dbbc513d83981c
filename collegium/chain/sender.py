"""One sending account: estimates, prices, signs, broadcasts and follows its transactions."""

import time
from collections.abc import Iterable
from typing import Any

from collegium.chain.client import Rpc
from collegium.chain.fees import fetch_gas_prices
from collegium.chain.safe_web3 import Account, reprice_transaction
from orchestrator.chain.calls import CallData
from orchestrator.chain.ports import (
    ChainError,
    ContractRevertError,
    FeeEstimate,
    Fees,
    NonceUsedError,
    OutboxRules,
    SignedTransaction,
)

_GAS_MARGIN_PERCENT = 150
"""Gas limit in percent of the estimate: other transactions may come first and change the work."""
_MAX_TRANSACTION_GAS = 2**24
"""Chains with EIP-7825 refuse a higher gas limit. The largest rounds need most of it."""
_BASE_FEE_MULTIPLE = 2
"""The base fee may double before the transaction is out-priced."""
_MINED_WITHIN_S = 180.0
_POLL_S = 0.02
_LONGEST_POLL_S = 0.5


def choose_gas_limit(estimate: int, block_gas_limit: int) -> int:
    """Add a margin to a gas estimate, as far as the limits of a transaction and of a block allow."""
    with_margin = min(estimate * _GAS_MARGIN_PERCENT // 100, _MAX_TRANSACTION_GAS)
    return min(max(estimate, with_margin), block_gas_limit)


class TransactionSender:
    """An account with gas; the key stays inside. Every method may raise ChainError."""

    def __init__(
        self, rpc: Rpc, chain_id: int, private_key: str, max_fee_wei: int = OutboxRules.max_fee_wei
    ) -> None:
        self._rpc = rpc
        self._chain_id = chain_id
        self._max_fee_wei = max_fee_wei
        self._account = Account.from_key(private_key)
        self.sender = str(self._account.address)

    def next_nonce(self) -> int:
        """The account's nonce counting transactions that are mined."""
        return self._rpc.request_int("eth_getTransactionCount", self.sender, "latest")

    def nonce_at(self, block_number: int) -> int:
        """The account's next nonce as of the end of a block."""
        return self._rpc.request_int("eth_getTransactionCount", self.sender, hex(block_number))

    def market(self) -> FeeEstimate:
        """What the next block asks for a unit of gas."""
        prices = fetch_gas_prices(self._rpc)
        return FeeEstimate(prices.base_fee_wei or 0, prices.tip_wei)

    def replacement(self, transaction: SignedTransaction, fees: Fees) -> SignedTransaction:
        """The same transaction at the same nonce, signed for other fees."""
        return self._with_signature(reprice_transaction(transaction.raw, fees.max_wei, fees.tip_wei), fees)

    def broadcast(self, transaction: SignedTransaction) -> None:
        """Hand a signed transaction to the chain; handing it twice is harmless.

        Nodes word "I have it already" in many ways, so a refusal is judged by what the chain then knows.

        Raises:
            NonceUsedError: it can never be mined, because another transaction took its nonce.
        """
        try:
            self._rpc.request("eth_sendRawTransaction", "0x" + transaction.raw.hex())
        except ChainError as refusal:
            if isinstance(refusal, ContractRevertError):
                return  # a node that executes on arrival: the transaction is in, its receipt says it failed
            if self.knows(transaction.hash):
                return
            if self.next_nonce() > transaction.nonce:
                taken = f"another transaction took nonce {transaction.nonce} of {self.sender}"
                raise NonceUsedError(taken) from refusal
            raise

    def knows(self, transaction_hash: str) -> bool:
        """Whether the chain has the transaction, mined or waiting."""
        return self._rpc.request("eth_getTransactionByHash", transaction_hash) is not None

    def transact(self, data: CallData) -> dict[str, Any]:
        """Send one transaction and wait for its receipt: for commands, which have no outbox.

        Raises:
            ContractRevertError: the contract would revert, or did.
            ChainError: it was not mined in time; it may still be.
        """
        transaction = self._sign_data(data, self.next_nonce())
        self.broadcast(transaction)
        deadline_s, pause_s = time.monotonic() + _MINED_WITHIN_S, _POLL_S
        while (receipt := self._rpc.request("eth_getTransactionReceipt", transaction.hash)) is None:
            if time.monotonic() > deadline_s:
                raise ChainError(
                    f"transaction {transaction.hash} is not mined yet; look for it before you send another"
                )
            time.sleep(pause_s)
            pause_s = min(pause_s + _POLL_S, _LONGEST_POLL_S)
        if receipt["status"] != "0x1":
            raise ContractRevertError(f"transaction {transaction.hash} reverted in its block")
        return dict(receipt)

    def _estimates(self, calls: Iterable[CallData]) -> list[int | ContractRevertError]:
        return self._rpc.estimate_gas({"from": self.sender, **vars(call)} for call in calls)

    def _sign_data(self, data: CallData, nonce: int) -> SignedTransaction:
        (estimate,) = self._estimates([data])
        if isinstance(estimate, ContractRevertError):
            raise estimate
        return self._signed(data, estimate, nonce)

    def _signed(self, data: CallData, gas: int, nonce: int) -> SignedTransaction:
        prices, limit = fetch_gas_prices(self._rpc), self._max_fee_wei
        base_fee_wei = prices.base_fee_wei or 0
        if limit < base_fee_wei:
            raise ChainError(f"the base fee of {base_fee_wei} wei is above the limit of {limit}")
        max_wei = min(_BASE_FEE_MULTIPLE * base_fee_wei + prices.tip_wei, limit)
        fees = Fees(max_wei, min(prices.tip_wei, max_wei))
        fields = {
            "chainId": self._chain_id,
            "nonce": nonce,
            "to": data.to or b"",
            "data": data.data,
            "gas": choose_gas_limit(gas, prices.block_gas_limit),
        }
        if prices.base_fee_wei is None:
            return self._with_signature(fields | {"gasPrice": max_wei}, fees)
        return self._with_signature(
            fields | {"maxFeePerGas": max_wei, "maxPriorityFeePerGas": fees.tip_wei}, fees
        )

    def _with_signature(self, fields: dict[str, Any], fees: Fees) -> SignedTransaction:
        signed = self._account.sign_transaction(fields)
        return SignedTransaction(
            hash="0x" + bytes(signed.hash).hex(),
            raw=bytes(signed.raw_transaction),
            nonce=fields["nonce"],
            fees=fees,
        )
