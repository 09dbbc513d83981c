"""Exit codes shared by all `collegium` commands."""

from enum import IntEnum


class ExitCode(IntEnum):
    """Process exit code of a command."""

    OK = 0
    FAILED = 1
    BAD_INPUT = 2
    """Invalid usage, input files or settings."""
    REFUSED = 3
    """A policy, the hub, the chain or the user refused the operation."""
    TIMED_OUT = 4

    # Aliases for `collegium verify`, whose exit code is a verdict.
    WRONG_FACT = 1
    """Verification found a mismatch."""
    NO_VERDICT = 2
    """Verification could not be completed."""
    UNCONFIRMED = 3
    """Verification passed only under a condition that the output names."""
