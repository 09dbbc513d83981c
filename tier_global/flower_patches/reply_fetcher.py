"""Fetches the nodes' answers from Flower's store, piece by piece, each within one bound.

Flower's own ``pull_messages`` waits for hours for an answer whose pieces do not come, raises for all answers
where one makes no sense, and repeats a piece as often as the answer says. Here a bad answer harms its sender.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol, Self

import httpx
from flwr.app import Array, Message
from flwr.proto.message_pb2 import ConfirmMessageReceivedRequest, PullObjectRequest
from flwr.proto.node_pb2 import Node
from flwr.proto.runtime_pb2 import PullAppMessagesRequest
from flwr.serverapp import Grid
from flwr.supercore.inflatable.inflatable_object import (
    get_object_head_values_from_object_content,
    iterate_object_tree,
)
from flwr.supercore.inflatable.inflatable_utils import inflate_object_from_contents
from flwr.supercore.runtime import RuntimeHttpClient
from flwr.superlink.grid import HttpGrid

from tier_global.errors import MalformedMessageError, SetupError
from tier_global.flower.wire import MAX_MESSAGE_BYTES

ReplyOrError = Message | MalformedMessageError
"""What a node said, or why it cannot be taken."""


class ReplySource(Protocol):
    """The answers to a run's messages, which are known by their ids."""

    def collect(self, request_ids: Collection[str]) -> Mapping[str, ReplyOrError]:
        """Those to some messages that are complete now, by the message; never waits for a node."""

    def is_in_transit(self, request_id: str) -> bool:
        """Whether the node has begun to send its answer."""


@dataclass
class _PartialReply:
    """An answer that a node has announced: its pieces, of which some are here."""

    message: str
    missing: list[str]
    """The last one is asked for next."""
    chunks: dict[str, bytes] = field(default_factory=dict)
    received_bytes: int = 0


class ReplyFetcher:
    """The answers that a SuperLink holds."""

    def __init__(self, store: RuntimeHttpClient, node: Node, run_id: int) -> None:
        """``node`` is the SuperLink's own, in whose name ``store`` is asked."""
        self._store = store
        self._node = node
        self._run_id = run_id
        self._partial: dict[str, _PartialReply] = {}

    @classmethod
    def from_grid(cls, grid: Grid) -> Self:
        """Those to the messages that are sent through ``grid``.

        Raises:
            SetupError: it is none of a SuperLink.
        """
        if not isinstance(grid, HttpGrid):
            raise SetupError("the coordinator runs at a SuperLink, not in a simulation")
        return cls(grid._runtime_client, grid.node, grid.run.run_id)

    def collect(self, request_ids: Collection[str]) -> dict[str, ReplyOrError]:
        done: dict[str, ReplyOrError] = {}
        waiting = set(request_ids) - self._partial.keys()
        try:
            self._take_announced(waiting)
        except httpx.HTTPStatusError:
            # The store fails for all where it does not know one, whose node was removed for example.
            for request_id in waiting:
                try:
                    self._take_announced({request_id})
                except httpx.HTTPStatusError:
                    done[request_id] = MalformedMessageError("Flower does not know the message any more")
        for request_id, reply in list(self._partial.items()):
            try:
                if not self._fetch(reply):
                    continue
                done[request_id] = _inflate(reply)
            except MalformedMessageError as error:
                done[request_id] = error
            except httpx.HTTPStatusError:
                done[request_id] = MalformedMessageError("Flower does not give the answer out")
            del self._partial[request_id]
            self._release(reply)
        return done

    def is_in_transit(self, request_id: str) -> bool:
        return request_id in self._partial

    def _release(self, reply: _PartialReply) -> None:
        """Have the store remove the pieces, those too that have not come."""
        received = ConfirmMessageReceivedRequest(
            node=self._node, run_id=self._run_id, message_object_id=reply.message
        )
        with suppress(httpx.HTTPStatusError):
            self._store.ConfirmMessageReceived(received)

    def _take_announced(self, waiting: Collection[str]) -> None:
        if not waiting:
            return
        announced = self._store.PullMessages(PullAppMessagesRequest(message_ids=waiting))
        for message, tree in zip(announced.messages_list, announced.message_object_trees, strict=True):
            request_id = message.metadata.reply_to_message_id
            if request_id in waiting:
                chunks = list(dict.fromkeys(part.object_id for part in iterate_object_tree(tree)))
                self._partial[request_id] = _PartialReply(message.metadata.message_id, chunks)

    def _fetch(self, reply: _PartialReply) -> bool:
        """Fetch the pieces that are there; whether that was all."""
        while reply.missing:
            chunk = self._store.PullObject(
                PullObjectRequest(node=self._node, run_id=self._run_id, object_id=reply.missing[-1])
            )
            if not chunk.object_found:
                raise MalformedMessageError("the node has announced an answer, and not sent the whole of it")
            if not chunk.object_available:
                return False
            reply.received_bytes += len(chunk.object_content)
            if reply.received_bytes > MAX_MESSAGE_BYTES:
                raise MalformedMessageError(f"the answer has more than {MAX_MESSAGE_BYTES} bytes")
            reply.chunks[reply.missing.pop()] = chunk.object_content
        return True


def _inflate(reply: _PartialReply) -> Message:
    try:
        kinds = {get_object_head_values_from_object_content(chunk)[0] for chunk in reply.chunks.values()}
        if Array.__qualname__ in kinds:
            # It lists its pieces, one of them perhaps ten thousand times.
            raise MalformedMessageError("the answer holds an array")
        message = inflate_object_from_contents(reply.message, reply.chunks)
    except MalformedMessageError:
        raise
    except Exception as error:
        # Flower's readers raise whatever they come upon.
        raise MalformedMessageError(f"Flower cannot read the answer ({type(error).__name__})") from None
    if not isinstance(message, Message):
        raise MalformedMessageError("the answer is no message")
    return message
