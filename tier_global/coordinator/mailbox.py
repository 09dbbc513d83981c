"""The interface through which the coordinator exchanges asynchronous messages with nodes."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol

from tier_global.rounds.exchange import RoundReply, RoundRequest


@dataclass(frozen=True)
class RequestOutcome:
    """The outcome of one request: a ``reply``, or a ``failure`` that says why there is none."""

    message_id: str
    reply: RoundReply | None
    failure: str = ""


class Mailbox(Protocol):
    """Asynchronous transport to the nodes.

    A *connection* is a number (Flower's node ID) that a node gets anew whenever it starts. Each node
    processes this mailbox's messages one at a time, in the order in which they were sent.
    """

    def connected(self) -> Mapping[int, str]:
        """Return the chain address that each connected node is registered under, by Flower node ID.

        Includes nodes that disconnected very recently. The address is "" if none is registered.
        """

    def send(self, request: RoundRequest, to: int) -> str | None:
        """Send a request to the node with Flower node ID ``to``; return its message ID, or None.

        None means that sending failed.
        """

    def collect(self) -> list[RequestOutcome]:
        """Return the nodes' replies and the failed requests since the last call, without blocking."""

    def wait(self, timeout_s: int) -> None:
        """Block until a node starts to reply, or for ``timeout_s`` seconds. May return earlier."""
