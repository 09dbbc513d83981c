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

from tier_global.errors import MalformedExchange, SetupError
from tier_global.flower.wire import MAX_MESSAGE_BYTES

Answer = Message | MalformedExchange
"""What a node said, or why it cannot be taken."""


class Answers(Protocol):
    """The answers to a run's messages, which are known by their ids."""

    def collect(self, questions: Collection[str]) -> Mapping[str, Answer]:
        """Those to some messages that are complete now, by the message; never waits for a node."""

    def is_coming(self, question: str) -> bool:
        """Whether the node has begun to send its answer."""


@dataclass
class _Coming:
    """An answer that a node has announced: its pieces, of which some are here."""

    message: str
    missing: list[str]
    """The last one is asked for next."""
    pieces: dict[str, bytes] = field(default_factory=dict)
    received_bytes: int = 0


class FlowerAnswers:
    """The answers that a SuperLink holds."""

    def __init__(self, store: RuntimeHttpClient, node: Node, run_id: int) -> None:
        """``node`` is the SuperLink's own, in whose name ``store`` is asked."""
        self._store = store
        self._node = node
        self._run_id = run_id
        self._coming: dict[str, _Coming] = {}

    @classmethod
    def of(cls, grid: Grid) -> Self:
        """Those to the messages that are sent through ``grid``.

        Raises:
            SetupError: it is none of a SuperLink.
        """
        if not isinstance(grid, HttpGrid):
            raise SetupError("the coordinator runs at a SuperLink, not in a simulation")
        return cls(grid._runtime_client, grid.node, grid.run.run_id)

    def collect(self, questions: Collection[str]) -> dict[str, Answer]:
        done: dict[str, Answer] = {}
        waiting = set(questions) - self._coming.keys()
        try:
            self._take_announced(waiting)
        except httpx.HTTPStatusError:
            # The store fails for all where it does not know one, whose node was removed for example.
            for question in waiting:
                try:
                    self._take_announced({question})
                except httpx.HTTPStatusError:
                    done[question] = MalformedExchange("Flower does not know the message any more")
        for question, answer in list(self._coming.items()):
            try:
                if not self._fetch(answer):
                    continue
                done[question] = _inflated(answer)
            except MalformedExchange as error:
                done[question] = error
            except httpx.HTTPStatusError:
                done[question] = MalformedExchange("Flower does not give the answer out")
            del self._coming[question]
            self._forget(answer)
        return done

    def is_coming(self, question: str) -> bool:
        return question in self._coming

    def _forget(self, answer: _Coming) -> None:
        """Have the store remove the pieces, those too that have not come."""
        received = ConfirmMessageReceivedRequest(
            node=self._node, run_id=self._run_id, message_object_id=answer.message
        )
        with suppress(httpx.HTTPStatusError):
            self._store.ConfirmMessageReceived(received)

    def _take_announced(self, waiting: Collection[str]) -> None:
        if not waiting:
            return
        announced = self._store.PullMessages(PullAppMessagesRequest(message_ids=waiting))
        for message, tree in zip(announced.messages_list, announced.message_object_trees, strict=True):
            question = message.metadata.reply_to_message_id
            if question in waiting:
                pieces = list(dict.fromkeys(part.object_id for part in iterate_object_tree(tree)))
                self._coming[question] = _Coming(message.metadata.message_id, pieces)

    def _fetch(self, answer: _Coming) -> bool:
        """Fetch the pieces that are there; whether that was all."""
        while answer.missing:
            piece = self._store.PullObject(
                PullObjectRequest(node=self._node, run_id=self._run_id, object_id=answer.missing[-1])
            )
            if not piece.object_found:
                raise MalformedExchange("the node has announced an answer, and not sent the whole of it")
            if not piece.object_available:
                return False
            answer.received_bytes += len(piece.object_content)
            if answer.received_bytes > MAX_MESSAGE_BYTES:
                raise MalformedExchange(f"the answer has more than {MAX_MESSAGE_BYTES} bytes")
            answer.pieces[answer.missing.pop()] = piece.object_content
        return True


def _inflated(answer: _Coming) -> Message:
    try:
        kinds = {get_object_head_values_from_object_content(piece)[0] for piece in answer.pieces.values()}
        if Array.__qualname__ in kinds:
            # It lists its pieces, one of them perhaps ten thousand times.
            raise MalformedExchange("the answer holds an array")
        message = inflate_object_from_contents(answer.message, answer.pieces)
    except MalformedExchange:
        raise
    except Exception as error:
        # Flower's readers raise whatever they come upon.
        raise MalformedExchange(f"Flower cannot read the answer ({type(error).__name__})") from None
    if not isinstance(message, Message):
        raise MalformedExchange("the answer is no message")
    return message
