"""The states of a round."""

from enum import IntEnum


class Phase(IntEnum):
    """The states of a round, numbered as in Solidity (``evm/src/Types.sol``)."""

    NONE = 0
    REQUESTED = 1
    TRAINING = 2
    OPENING = 3
    COMMITTING = 4
    REVEALING = 5
    ATTESTING = 6
    FINAL = 7
    REJECTED = 8
    ABORTED = 9

    @property
    def label(self) -> str:
        """The lowercase name used in APIs, logs and reports."""
        return self.name.lower()

    @property
    def closed(self) -> bool:
        """Whether the round is over."""
        return self >= Phase.FINAL
