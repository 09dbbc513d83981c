"""Why a verification could not be carried out; a wrong fact is not an error but a verdict."""

from collegium.chain.errors import ChainError


class VerificationError(Exception):
    """The verification did not reach a verdict."""


class UnknownTaskError(VerificationError):
    """The chain has no task of that number."""


class ArtifactSourceError(VerificationError):
    """The artifact source cannot be read; an artifact that is merely missing is not this error."""


class InvalidInputError(VerificationError):
    """A file or an option that the verification was given cannot be used."""


class VerificationTimeoutError(VerificationError):
    """The verification took longer than it was allowed to."""


NO_VERDICT_ERRORS = (VerificationError, ChainError)
"""All that keeps a verification from its verdict."""
