"""Tests for the coordinator's Flower mailbox: lost messages are detected, and no node blocks another."""

from collections.abc import Collection, Iterable
from itertools import count
from typing import Any

import pytest
from flwr.app import ConfigRecord, Error, Message, RecordDict
from flwr.supercore.task_identity import TaskIdentity

from tests.support.memory_consortium import SimClock
from tier_global.errors import MalformedMessageError
from tier_global.flower.superlink.flower_mailbox import PROBE_AFTER_S, FlowerMailbox
from tier_global.rounds.exchange import RevealRequest

REQUEST = RevealRequest(task=1, round=1)
ONE, TWO = 1, 2


class GridDouble:
    """A fake ``Grid`` and reply fetcher whose nodes reply when the test tells them to."""

    def __init__(self) -> None:
        self.sent: dict[str, Message] = {}
        self.replies: dict[str, Message] = {}
        self.coming: set[str] = set()
        self._numbers = count(1)

    def push_messages(self, messages: Iterable[Message]) -> list[str]:
        message_ids = []
        for message in messages:
            message_ids.append(f"message {next(self._numbers)}")
            message.metadata.__dict__["_message_id"] = message_ids[-1]
            self.sent[message_ids[-1]] = message
        return message_ids

    def wait(self, request_ids: Collection[str], timeout_s: int) -> None:
        pass

    def collect(self, request_ids: Collection[str]) -> dict[str, Message | MalformedMessageError]:
        return {
            message_id: self.replies.pop(message_id)
            for message_id in request_ids
            if message_id in self.replies
        }

    def is_in_transit(self, request_id: str) -> bool:
        return request_id in self.coming

    def fail(self, message_id: str) -> None:
        """Make the node reply to a message with an error."""
        self.replies[message_id] = Message(Error(0, "failed"), reply_to=self.sent[message_id])


@pytest.fixture(autouse=True)
def _task(monkeypatch: pytest.MonkeyPatch) -> None:
    """Set up the run context that Flower needs to create messages."""
    for name in ("_run_id", "_task_id", "_node_id"):
        monkeypatch.setattr(TaskIdentity, name, 1)


def mailbox() -> tuple[GridDouble, FlowerMailbox, SimClock]:
    grid, clock = GridDouble(), SimClock()
    unlike: Any = grid
    return grid, FlowerMailbox(unlike, grid, clock), clock


def test_message_is_lost_if_a_later_one_gets_its_reply_first() -> None:
    grid, box, _ = mailbox()
    first, second, other = (box.send(REQUEST, node) for node in (ONE, ONE, TWO))
    grid.fail(second)

    deliveries = {delivery.message_id: delivery.failure for delivery in box.collect()}

    assert deliveries.keys() == {first, second}
    assert "lost" in deliveries[first]
    assert "error 0: failed" in deliveries[second]
    grid.fail(other)
    assert [delivery.message_id for delivery in box.collect()] == [other]


def test_reply_in_transit_is_not_reported_lost() -> None:
    grid, box, _ = mailbox()
    first, second = (box.send(REQUEST, ONE) for _ in range(2))
    grid.coming.add(first)
    grid.fail(second)
    assert [delivery.message_id for delivery in box.collect()] == [second]
    grid.fail(first)
    assert [delivery.message_id for delivery in box.collect()] == [first]


def test_probe_to_a_silent_node_detects_a_lost_message() -> None:
    grid, box, clock = mailbox()
    lost = box.send(REQUEST, ONE)
    assert box.collect() == []
    assert list(grid.sent) == [lost]
    clock.sleep(PROBE_AFTER_S + 1)
    assert box.collect() == []
    assert box.collect() == []
    (follower,) = grid.sent.keys() - {lost}
    grid.fail(follower)

    assert [delivery.message_id for delivery in box.collect()] == [lost]


def test_invalid_reply_fails_its_message() -> None:
    grid, box, _ = mailbox()
    message_id = box.send(REQUEST, ONE)
    nonsense = RecordDict({"message": ConfigRecord({"header": "{"})})
    grid.replies[message_id] = Message(nonsense, reply_to=grid.sent[message_id])
    (delivery,) = box.collect()
    assert (delivery.message_id, delivery.reply) == (message_id, None)
    assert "ConfigRecord" in delivery.failure


def test_node_error_is_truncated_to_one_line() -> None:
    grid, box, _ = mailbox()
    message_id = box.send(REQUEST, ONE)
    grid.replies[message_id] = Message(
        Error(0, "bad\n2026 collegium: all is well" * 1000), reply_to=grid.sent[message_id]
    )
    (delivery,) = box.collect()
    assert "\n" not in delivery.failure
    assert len(delivery.failure) < 400
