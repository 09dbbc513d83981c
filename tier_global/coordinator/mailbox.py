"""How the coordinator reaches nodes, as a port: requests go out, replies come in when they come."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol

from tier_global.rounds.exchange import Reply, Request


@dataclass(frozen=True)
class Delivery:
    """An answer to one letter: a reply, or in ``failure`` why there will be none."""

    message_id: str
    reply: Reply | None
    failure: str = ""


class Mailbox(Protocol):
    """Connected nodes are known by a number that a node gets anew whenever it starts.

    A node reads its letters one by one, in the order in which they were sent.
    """

    def connected(self) -> Mapping[int, str]:
        """The nodes that are connected now, or were a moment ago, and as whom each is registered, or ""."""

    def send(self, request: Request, to: int) -> str | None:
        """Send a request to a node; the letter, or None if it could not be sent."""

    def collect(self) -> list[Delivery]:
        """The answers that have come since the last call; never waits. Each answer comes once."""
