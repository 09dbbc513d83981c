"""The coordinator's mailbox on Flower: no answer is waited for in vain, and no node holds up another."""

from collections.abc import Collection, Iterable
from itertools import count
from typing import Any

import pytest
from flwr.app import ConfigRecord, Error, Message, RecordDict
from flwr.supercore.task_identity import TaskIdentity

from tests.support.global_sim import SimClock
from tier_global.coordinator.mailbox import Arrival
from tier_global.errors import MalformedExchange
from tier_global.rounds.exchange import RevealRequest
from tier_global.superlink.flower_mailbox import FOLLOW_AFTER_S, FlowerMailbox

ASK = RevealRequest(task=1, round=1)
ONE, TWO = 1, 2


class GridDouble:
    """A ``Grid`` and its ``Answers``, whose nodes answer when the test says so."""

    def __init__(self) -> None:
        self.sent: dict[str, Message] = {}
        self.answers: dict[str, Message] = {}
        self.coming: set[str] = set()
        self._numbers = count(1)

    def push_messages(self, messages: Iterable[Message]) -> list[str]:
        letters = []
        for message in messages:
            letters.append(f"letter {next(self._numbers)}")
            message.metadata.__dict__["_message_id"] = letters[-1]
            self.sent[letters[-1]] = message
        return letters

    def collect(self, questions: Collection[str]) -> dict[str, Message | MalformedExchange]:
        return {letter: self.answers.pop(letter) for letter in questions if letter in self.answers}

    def is_coming(self, question: str) -> bool:
        return question in self.coming

    def fail(self, letter: str) -> None:
        """The node answers a letter with an error."""
        self.answers[letter] = Message(Error(0, "failed"), reply_to=self.sent[letter])


@pytest.fixture(autouse=True)
def _task(monkeypatch: pytest.MonkeyPatch) -> None:
    """Messages are made within a run."""
    for name in ("_run_id", "_task_id", "_node_id"):
        monkeypatch.setattr(TaskIdentity, name, 1)


def mailbox() -> tuple[GridDouble, FlowerMailbox, SimClock]:
    grid, clock = GridDouble(), SimClock()
    unlike: Any = grid
    return grid, FlowerMailbox(unlike, grid, clock), clock


def test_a_letter_that_a_later_answer_passed_over_has_failed() -> None:
    grid, box, _ = mailbox()
    first, second, other = (box.send(ASK, node) for node in (ONE, ONE, TWO))
    grid.fail(second)

    arrivals = {arrival.letter: arrival.failure for arrival in box.collect()}

    assert arrivals == {second: "Flower error 0: failed", first: "Flower lost the message or its answer"}
    grid.fail(other)
    assert [arrival.letter for arrival in box.collect()] == [other]


def test_an_answer_on_its_way_is_not_passed_over() -> None:
    grid, box, _ = mailbox()
    first, second = (box.send(ASK, ONE) for _ in range(2))
    grid.coming.add(first)
    grid.fail(second)
    assert [arrival.letter for arrival in box.collect()] == [second]
    grid.fail(first)
    assert [arrival.letter for arrival in box.collect()] == [first]


def test_a_short_letter_follows_the_one_to_a_silent_node_and_tells_whether_that_was_lost() -> None:
    grid, box, clock = mailbox()
    lost = box.send(ASK, ONE)
    assert box.collect() == []
    assert list(grid.sent) == [lost]
    clock.sleep(FOLLOW_AFTER_S + 1)
    assert box.collect() == []
    assert box.collect() == []
    (follower,) = grid.sent.keys() - {lost}
    grid.fail(follower)

    assert [arrival.letter for arrival in box.collect()] == [lost]


def test_what_is_no_answer_is_a_failure_of_its_letter() -> None:
    grid, box, _ = mailbox()
    letter = box.send(ASK, ONE)
    nonsense = RecordDict({"message": ConfigRecord({"header": "{"})})
    grid.answers[letter] = Message(nonsense, reply_to=grid.sent[letter])
    assert box.collect() == [Arrival(letter, None, "a message is one ConfigRecord with one text")]


def test_an_error_of_a_node_is_one_short_line() -> None:
    grid, box, _ = mailbox()
    letter = box.send(ASK, ONE)
    grid.answers[letter] = Message(
        Error(0, "bad\n2026 collegium: all is well" * 1000), reply_to=grid.sent[letter]
    )
    (arrival,) = box.collect()
    assert "\n" not in arrival.failure
    assert len(arrival.failure) < 400
