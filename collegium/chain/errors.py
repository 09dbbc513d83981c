"""Why the chain gave no answer. No text here holds more of an endpoint's address than host and port."""


class ChainError(Exception):
    """The chain could not be asked, or answered with something unusable; trying again may help."""


class RpcUnavailableError(ChainError):
    """The endpoint is away, or what it sent is no answer to the request."""


class RpcTimeoutError(RpcUnavailableError):
    """The whole answer did not come in time."""


class RpcRateLimitError(RpcUnavailableError):
    """The provider takes no more requests for now; ``wait_s`` is infinite where nobody knows how long."""

    def __init__(self, message: str, wait_s: float) -> None:
        super().__init__(message)
        self.wait_s = wait_s


class RpcRejectedError(ChainError):
    """The endpoint will not do this request, or its answer is too large; it may do a smaller one."""


class ContractRevertError(ChainError):
    """The contract refuses the call; ``reason`` is the name of its custom error."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the contract refuses the call: {reason}")
        self.reason = reason


class TransactionFailedError(ContractRevertError):
    """A transaction was mined but reverted, and repeating the call does not reveal why."""


class NonceUsedError(ChainError):
    """Another transaction was mined with the same nonce. Sign the call again with the next nonce."""


class InsufficientFundsError(ChainError):
    """The sending account's balance does not cover the transaction's gas."""
