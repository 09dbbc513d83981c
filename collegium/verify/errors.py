"""Errors that prevent a verdict. A wrong fact is not an error; it is reported in the verdict."""

from collegium.common.chain.errors import ChainError


class VerificationError(Exception):
    """The verification could not be completed. This does not mean that anything is wrong with the task.

    Example:
        ```python
        try:
            verdict = verify_task(rpc_url, "artifacts/", "deployment.json", task=1)
        except VerificationError as error:
            print("no verdict:", error)
        ```
    """


class UnknownTaskError(VerificationError):
    """The chain has no task of that number."""


class ArtifactSourceError(VerificationError):
    """The artifact source cannot be read. A missing artifact does not raise this error."""


class VerificationInputError(VerificationError):
    """An input file or option is unusable."""


class VerificationTimeoutError(VerificationError):
    """The verification exceeded its time limit."""


class IncompleteReadError(ChainError):
    """An endpoint omitted logs at first, and returned them when asked again."""


NO_VERDICT_ERRORS = (VerificationError, ChainError)
"""All errors that end a verification without a verdict."""
