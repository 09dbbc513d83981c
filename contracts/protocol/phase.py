"""The states of a round."""

from collections.abc import Callable, Collection, Sequence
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

    def list_awaited(
        self,
        proposers: Sequence[str],
        voters: Sequence[str],
        list_senders: Callable[["Phase"], Collection[str]],
    ) -> tuple[str, ...]:
        """Return the nodes that still owe their message for this phase, in draw order.

        Args:
            proposers: The round's proposers, in draw order.
            voters: Its voters, in draw order.
            list_senders: Returns the nodes whose message for a phase from Training to Attesting is on chain.
        """
        if not Phase.TRAINING <= self <= Phase.ATTESTING:
            return ()
        drawn = proposers if self <= Phase.OPENING else voters
        # Only a node that sealed can open, and only one that committed can reveal.
        asked = list_senders(Phase(self - 1)) if self in (Phase.OPENING, Phase.REVEALING) else drawn
        owing = set(asked).difference(list_senders(self))
        return tuple(node for node in drawn if node in owing)
