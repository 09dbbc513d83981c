"""The transaction sender of hub, nodes and commands: estimates, prices, signs and broadcasts."""

from collections.abc import Iterable
from typing import Any

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import (
    ChainError,
    ContractRevertError,
    InsufficientFundsError,
    NonceUsedError,
    TransactionFailedError,
)
from collegium.common.chain.fees import GasPrices, fetch_gas_prices
from collegium.common.chain.safe_web3 import Account, open_web3, reprice_transaction
from collegium.common.chain.transactions import (
    DEFAULT_MAX_FEE_WEI,
    MAX_TRANSACTION_GAS,
    CallData,
    FeeEstimate,
    Fees,
    SignedTransaction,
)
from collegium.common.chain.values import parse_object
from collegium.common.system.retry import build_retrying

RECEIPT_TIMEOUT_S = 180.0
_GAS_MARGIN_PERCENT = 150
"""Gas limit as a percentage of the estimate: earlier transactions may change how much work a call does."""
_BASE_FEE_MULTIPLE = 2
"""The base fee may double before the transaction is priced out."""
_MAX_TOTAL_FEE_WEI = 10**18
"""By default, Geth's RPC refuses a transaction whose gas limit times its maximum fee is higher."""
_INITIAL_POLL_S = 0.02
_MAX_POLL_S = 0.5


def choose_gas_limit(estimate: int, block_gas_limit: int) -> int:
    """Add a margin to a gas estimate, as far as the limits of a transaction and of a block allow."""
    # An estimate above the limit of a transaction shows that the chain has no such limit.
    limit = MAX_TRANSACTION_GAS if estimate <= MAX_TRANSACTION_GAS else block_gas_limit
    return min(estimate * _GAS_MARGIN_PERCENT // 100, limit, block_gas_limit)


class TransactionSender:
    """Signs and sends the transactions of one account. Every method may raise ``ChainError``.

    Args:
        rpc: The connection to the chain.
        chain_id: The chain that transactions are signed for.
        private_key: The account's key as a hex string. It never leaves this process.
        max_fee_wei: The most that a transaction offers per unit of gas, or None for no limit.
    """

    def __init__(
        self, rpc: Rpc, chain_id: int, private_key: str, max_fee_wei: int | None = DEFAULT_MAX_FEE_WEI
    ) -> None:
        self._rpc = rpc
        self._eth = open_web3(rpc).eth
        self._chain_id = chain_id
        self._max_fee_wei = max_fee_wei
        self._account = Account.from_key(private_key)
        self.sender = str(self._account.address)

    def next_nonce(self) -> int:
        """Return the account's next nonce, counting only mined transactions."""
        return self._eth.get_transaction_count(self._account.address, "latest")

    def nonce_at(self, block_number: int) -> int:
        """Return the account's next nonce as of the end of a block."""
        return self._eth.get_transaction_count(self._account.address, block_number)

    def estimate_fees(self) -> FeeEstimate:
        """Fetch the chain's current base fee and suggested priority fee, in wei per gas."""
        prices = fetch_gas_prices(self._rpc)
        return FeeEstimate(prices.base_fee_wei or 0, prices.tip_wei)

    def sign_replacement(self, transaction: SignedTransaction, fees: Fees) -> SignedTransaction:
        """Sign, without sending, a replacement for a pending transaction: same nonce, new fees.

        Its gas limit is lowered if that of a block has fallen below it.
        """
        fields = reprice_transaction(transaction.raw, fees.max_wei, fees.tip_wei)
        gas = min(fields["gas"], fetch_gas_prices(self._rpc).block_gas_limit)
        return self._sign_fields(fields | {"gas": gas}, fees)

    def broadcast(self, transaction: SignedTransaction) -> None:
        """Send a signed transaction to the chain. Sending it twice is harmless.

        Clients word "already known" in many ways, so after an error the chain's state decides what happened.

        Raises:
            NonceUsedError: It can never be mined, because another transaction used its nonce.
        """
        try:
            self._eth.send_raw_transaction(transaction.raw)
        except ContractRevertError:
            # Some clients execute on arrival. The transaction is mined, and its receipt shows the failure.
            return
        except ChainError as error:
            if self.has_transaction(transaction.hash):
                return
            if self.next_nonce() > transaction.nonce:
                message = f"another transaction took nonce {transaction.nonce} of {self.sender}"
                raise NonceUsedError(message) from error
            raise

    def has_transaction(self, transaction_hash: str) -> bool:
        """Return whether the chain has the transaction, mined or pending."""
        return self._rpc.request("eth_getTransactionByHash", transaction_hash) is not None

    def transact(
        self, data: CallData, *, after_pending: bool = False, timeout_s: float = RECEIPT_TIMEOUT_S
    ) -> dict[str, Any]:
        """Estimate, sign and send one transaction, and wait until it is mined.

        Nothing is stored, and the fee is never raised, so this suits one-off commands rather than services.

        Args:
            data: The call or contract creation.
            after_pending: Queue behind the account's pending transactions. By default the transaction
                competes with them for a nonce, so a command that is run again cannot pay twice.
            timeout_s: How long to wait for the receipt.

        Returns:
            The receipt as JSON-RPC returns it.

        Raises:
            InsufficientFundsError: The account cannot pay for the gas.
            ContractRevertError: The call would revert, or it reverted when mined.
            ChainError: It was not mined in time. It may still be mined later.
        """
        address = self._account.address
        nonce = self._eth.get_transaction_count(address, "pending" if after_pending else "latest")
        fields, fees = self._build_fields(data, self._estimate(data), nonce)
        if self._eth.get_balance(address, "latest") < (cost_wei := fields["gas"] * fees.max_wei):
            raise InsufficientFundsError(f"{address} needs {cost_wei} wei for gas; fund the account")
        transaction = self._sign_fields(fields, fees)
        self.broadcast(transaction)
        receipt = self._wait_for_receipt(transaction.hash, timeout_s) | {"transactionHash": transaction.hash}
        if receipt.get("status") != "0x1":
            # A receipt holds no revert reason. Running the call again raises it.
            self._estimate(data)
            raise TransactionFailedError(f"transaction {transaction.hash} reverted in its block")
        return receipt

    def _wait_for_receipt(self, transaction_hash: str, timeout_s: float) -> dict[str, Any]:
        def fetch() -> dict[str, Any]:
            return parse_object(self._rpc.request("eth_getTransactionReceipt", transaction_hash), "receipt")

        retrying = build_retrying(
            lambda error: isinstance(error, ChainError),
            timeout_s=timeout_s,
            initial_s=_INITIAL_POLL_S,
            max_s=_MAX_POLL_S,
        )
        try:
            return retrying(fetch)
        except ChainError as error:
            raise ChainError(
                f"transaction {transaction_hash} was sent but is not mined yet; "
                "check its status before you send another"
            ) from error

    def _estimate_all(self, calls: Iterable[CallData]) -> list[int | ContractRevertError]:
        return self._rpc.estimate_gas({"from": self.sender, **vars(call)} for call in calls)

    def _estimate(self, data: CallData) -> int:
        (estimate,) = self._estimate_all([data])
        if isinstance(estimate, ContractRevertError):
            raise estimate
        return estimate

    def _build_fields(
        self, data: CallData, gas: int, nonce: int, prices: GasPrices | None = None
    ) -> tuple[dict[str, Any], Fees]:
        prices, limit = prices or fetch_gas_prices(self._rpc), self._max_fee_wei
        base_fee_wei, gas = prices.base_fee_wei or 0, choose_gas_limit(gas, prices.block_gas_limit)
        max_wei = _BASE_FEE_MULTIPLE * base_fee_wei + prices.tip_wei
        # If even the current price exceeds Geth's limit, only an endpoint without it can help.
        if gas * (base_fee_wei + prices.tip_wei) <= _MAX_TOTAL_FEE_WEI < gas * max_wei:
            max_wei = _MAX_TOTAL_FEE_WEI // gas
        if limit is not None:
            if limit < base_fee_wei:
                raise ChainError(f"the base fee of {base_fee_wei} wei is above the limit of {limit}")
            max_wei = min(max_wei, limit)
        fees = Fees(max_wei, min(prices.tip_wei, max_wei))
        fields = {
            "chainId": self._chain_id,
            "nonce": nonce,
            "to": data.to or b"",
            "data": data.data,
            "gas": gas,
        }
        if prices.base_fee_wei is None:
            return fields | {"gasPrice": max_wei}, fees
        return fields | {"maxFeePerGas": max_wei, "maxPriorityFeePerGas": fees.tip_wei}, fees

    def _sign_fields(self, fields: dict[str, Any], fees: Fees) -> SignedTransaction:
        signed = self._account.sign_transaction(fields)
        return SignedTransaction(
            hash="0x" + bytes(signed.hash).hex(),
            raw=bytes(signed.raw_transaction),
            nonce=fields["nonce"],
            fees=fees,
        )
