"""Why a verification could not be carried out; a wrong fact is not an error but a verdict."""

from collegium.chain.errors import ChainError


class CannotVerify(Exception):
    """The verification did not reach a verdict."""


class TaskUnknown(CannotVerify):
    """The chain has no task of that number."""


class ArtifactSourceFailed(CannotVerify):
    """The artifact source cannot be read; an artifact that is merely missing is not this error."""


class BadInput(CannotVerify):
    """A file or an option that the verification was given cannot be used."""


class TimedOut(CannotVerify):
    """The verification took longer than it was allowed to."""


NO_VERDICT = (CannotVerify, ChainError)
"""All that keeps a verification from its verdict."""
