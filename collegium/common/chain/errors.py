"""Errors of chain access. Their messages show at most an endpoint's host and port, never its API key."""


class ChainError(Exception):
    """A chain request failed or returned unusable data. Retrying may help.

    Example:
        ```python
        try:
            verdict = verify_task(rpc_url, "artifacts/", "deployment.json", task=1)
        except ChainError as error:
            print("try another RPC endpoint:", error)
        ```
    """


class RpcUnavailableError(ChainError):
    """The endpoint is unreachable, or its response is not a valid JSON-RPC response."""


class RpcTimeoutError(RpcUnavailableError):
    """The complete response did not arrive in time."""


class RpcRateLimitError(RpcUnavailableError):
    """The provider's rate limit or quota is exceeded. ``wait_s`` is infinite if the reset time is unknown."""

    def __init__(self, message: str, wait_s: float) -> None:
        super().__init__(message)
        self.wait_s = wait_s


class RpcRejectedError(ChainError):
    """The endpoint rejected the request, or the response is too large. A smaller request may succeed."""


class RpcMissingDataError(ChainError):
    """The endpoint lacks a block, its logs or its state, because it is pruned or lags behind."""


class ContractRevertError(ChainError):
    """A contract call reverted. ``reason`` is the name of its custom error, if that is known."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the contract rejects the call: {reason}")
        self.reason = reason


class TransactionFailedError(ContractRevertError):
    """A transaction was mined but reverted, and repeating the call does not reveal why."""


class NonceUsedError(ChainError):
    """Another transaction was mined with the same nonce. Sign the call again with the next nonce."""


class InsufficientFundsError(ChainError):
    """The sending account's balance does not cover the transaction's gas."""
