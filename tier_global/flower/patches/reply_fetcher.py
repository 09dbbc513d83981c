"""Downloads nodes' replies from the SuperLink chunk by chunk, with a size limit and without waiting.

Replaces: ``HttpGrid.pull_messages``, using the grid's private ``_runtime_client``.

Why: Flower's method waits for hours for a reply whose chunks never arrive, fails for all replies if one is
malformed, and repeats a chunk in memory as often as the reply lists it. Here a bad reply affects only its
sender.

Tests: ``tests/unit/tier_global/flower/patches/test_reply_fetcher.py``.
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

from collegium.common.system.patching import patch
from tier_global.errors import MalformedMessageError, SetupError
from tier_global.flower.patches.long_polling import set_wait
from tier_global.flower.wire import MAX_MESSAGE_BYTES

ReplyOrError = Message | MalformedMessageError
"""A node's reply, or the reason why it is unusable."""


class ReplySource(Protocol):
    """Access to the replies to a run's messages."""

    def collect(self, request_ids: Collection[str]) -> Mapping[str, ReplyOrError]:
        """Return the replies that are complete now, keyed by request ID. Never waits for a node."""

    def wait(self, request_ids: Collection[str], timeout_s: int) -> None:
        """Block until a node starts to reply to one of the requests, or the timeout. May return earlier."""

    def is_in_transit(self, request_id: str) -> bool:
        """Return whether the node has announced its reply but not finished uploading it."""


@dataclass
class _PartialReply:
    """An announced reply whose chunks are still being downloaded."""

    message: str
    missing: list[str]
    """IDs of the remaining chunks; the last is fetched next."""
    chunks: dict[str, bytes] = field(default_factory=dict)
    received_bytes: int = 0


class ReplyFetcher:
    """``ReplySource`` backed by a SuperLink.

    Args:
        store: Client of the SuperLink's runtime API.
        node: The SuperLink's own node identity, in whose name requests are made.
        run_id: The Flower run.
    """

    def __init__(self, store: RuntimeHttpClient, node: Node, run_id: int) -> None:
        self._store = store
        self._node = node
        self._run_id = run_id
        self._partial: dict[str, _PartialReply] = {}

    @classmethod
    def from_grid(cls, grid: Grid) -> Self:
        """Create a fetcher for nodes' replies to messages sent through ``grid``, Flower's messaging API.

        Raises:
            SetupError: The grid is not connected to a SuperLink.
        """
        if not isinstance(grid, HttpGrid):
            raise SetupError("the coordinator needs a SuperLink and cannot run in Flower's simulation")
        return cls(grid._runtime_client, grid.node, grid.run.run_id)

    @patch(HttpGrid, "pull_messages", "0ddcc977a02a").override
    def collect(self, request_ids: Collection[str]) -> dict[str, ReplyOrError]:
        """Download what has arrived of the nodes' replies, and return the finished ones by request ID.

        Does not wait for nodes. An oversized, malformed or lost reply is returned as a
        ``MalformedMessageError``, not raised. Finished replies are deleted from the SuperLink; incomplete
        ones are continued by the next call.
        """
        done: dict[str, ReplyOrError] = {}
        waiting = set(request_ids) - self._partial.keys()
        try:
            self._take_announced(waiting)
        except httpx.HTTPStatusError:
            # One unknown ID, such as that of a removed node's message, fails the whole call.
            for request_id in waiting:
                try:
                    self._take_announced({request_id})
                except httpx.HTTPStatusError:
                    done[request_id] = MalformedMessageError("the SuperLink no longer knows the message")
        for request_id, reply in list(self._partial.items()):
            try:
                if not self._fetch(reply):
                    continue
                done[request_id] = _inflate(reply)
            except MalformedMessageError as error:
                done[request_id] = error
            except httpx.HTTPStatusError:
                done[request_id] = MalformedMessageError("the SuperLink failed to return the reply")
            del self._partial[request_id]
            self._release(reply)
        return done

    def wait(self, request_ids: Collection[str], timeout_s: int) -> None:
        """Block until a node starts to reply to one of the requests, or the timeout. May return earlier."""
        if self._partial:
            return
        set_wait(self._store, timeout_s)
        try:
            # The next ``collect`` gets the same error, and finds the request that causes it.
            with suppress(httpx.HTTPStatusError):
                self._take_announced(set(request_ids))
        finally:
            set_wait(self._store, 0)

    def is_in_transit(self, request_id: str) -> bool:
        """Return whether a node has started to reply to this request, but the download is incomplete."""
        return request_id in self._partial

    def _release(self, reply: _PartialReply) -> None:
        """Have the SuperLink delete the reply's chunks, including those that never arrived."""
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
        """Download the available chunks; return whether the reply is complete."""
        while reply.missing:
            chunk = self._store.PullObject(
                PullObjectRequest(node=self._node, run_id=self._run_id, object_id=reply.missing[-1])
            )
            if not chunk.object_found:
                raise MalformedMessageError("the reply is incomplete: a chunk was never uploaded")
            if not chunk.object_available:
                return False
            reply.received_bytes += len(chunk.object_content)
            if reply.received_bytes > MAX_MESSAGE_BYTES:
                raise MalformedMessageError(f"the reply has more than {MAX_MESSAGE_BYTES} bytes")
            reply.chunks[reply.missing.pop()] = chunk.object_content
        return True


def _inflate(reply: _PartialReply) -> Message:
    try:
        kinds = {get_object_head_values_from_object_content(chunk)[0] for chunk in reply.chunks.values()}
        if Array.__qualname__ in kinds:
            # An array can list one chunk thousands of times and exhaust memory when assembled.
            raise MalformedMessageError("the reply contains an Array, which is not allowed")
        message = inflate_object_from_contents(reply.message, reply.chunks)
    except MalformedMessageError:
        raise
    except Exception as error:
        # Flower's deserializers raise arbitrary exceptions on malformed input.
        raise MalformedMessageError(f"Flower cannot read the reply ({type(error).__name__})") from None
    if not isinstance(message, Message):
        raise MalformedMessageError("the reply is not a Flower message")
    return message
