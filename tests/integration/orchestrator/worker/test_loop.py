"""The worker loop survives chain outages and a locked database, and stops on request."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from orchestrator.chain.ports import Block
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.worker.idle import IDLE_AFTER_S, IdleSchedule
from orchestrator.worker.loop import Worker
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig

DEADLINE_S = 60.0


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


class Running:
    """A worker in a thread."""

    def __init__(self, worker: Worker) -> None:
        self.stop = threading.Event()
        self.thread = threading.Thread(target=worker.run, args=[self.stop])

    def __enter__(self) -> "Running":
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.join(DEADLINE_S)
        assert not self.thread.is_alive()


def eventually(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


def indexed(rig: Rig) -> int | None:
    with rig.database.read() as unit:
        last = unit[ProjectionRepository].last_block()
    return None if last is None else last.number


def test_worker_follows_the_chain_until_stopped(rig: Rig) -> None:
    with Running(rig.new_worker()):
        rig.chain.mine()
        eventually(lambda: indexed(rig) == 1)
        rig.execute_admission(0)
        eventually(lambda: rig.chain.pool_size == 1)
        rig.chain.mine()
        eventually(lambda: len(rig.get("/v1/nodes")["items"]) == 1)


def test_worker_survives_a_chain_outage(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    rig.chain.mine()
    rig.chain.broken = True
    with Running(rig.new_worker()):
        eventually(lambda: "the node is down" in caplog.text)
        assert indexed(rig) is None
        rig.chain.broken = False
        eventually(lambda: indexed(rig) == 1)


def test_worker_survives_an_unexpected_error(
    rig: Rig, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.chain.mine()
    honest = rig.chain.head

    def broken() -> None:
        raise ZeroDivisionError("surprise")

    monkeypatch.setattr(rig.chain, "head", broken)
    with Running(rig.new_worker()):
        eventually(lambda: "surprise" in caplog.text)
        monkeypatch.setattr(rig.chain, "head", honest)
        eventually(lambda: indexed(rig) == 1)


def test_worker_waits_for_a_locked_database(rig: Rig) -> None:
    rig.chain.mine()
    worker = rig.new_worker()
    called, head = threading.Event(), rig.chain.head

    def noticed() -> Block:
        called.set()
        return head()

    rig.chain.head = noticed  # type: ignore[method-assign]
    held = ExitStack()
    # The database is locked from the first statement on.
    held.enter_context(rig.database.write())[ProjectionRepository].last_block()
    with Running(worker):
        assert called.wait(DEADLINE_S)
        assert indexed(rig) is None
        held.close()
        eventually(lambda: indexed(rig) == 1)


class WaitRecorder(threading.Event):
    """A stop event that records each wait's duration and stops the worker after a number of waits."""

    def __init__(self, max_waits: int) -> None:
        super().__init__()
        self.lengths_s: list[float | None] = []
        self._most = max_waits

    def wait(self, timeout: float | None = None) -> bool:
        """Record the wait and return immediately."""
        self.lengths_s.append(timeout)
        if len(self.lengths_s) == self._most:
            self.set()
        return self.is_set()


def test_worker_polls_sooner_only_after_advancing_a_round(rig: Rig) -> None:
    worker = rig.new_worker()
    assert not worker.run_once()
    rig.start_task()
    hurried = []
    for _ in range(10):
        hurried.append(worker.run_once())
        rig.chain.mine()
    # A round was requested and drawn. Nobody proposes, so the hub has nothing else to send.
    assert any(hurried)
    assert not any(hurried[-3:])


@pytest.mark.parametrize(("hurries", "interval_s"), [(True, 0.01), (False, 7.0)])
def test_worker_sleeps_for_the_poll_interval_unless_a_round_advanced(
    rig: Rig, hurries: bool, interval_s: float
) -> None:
    class Moved(Worker):
        def run_once(self) -> bool:
            """Return the value that the test chose."""
            return hurries

    worker, stop = rig.new_worker(), WaitRecorder(3)
    worker.poll_s = 7.0
    worker.__class__ = Moved
    worker.run(stop)
    assert stop.lengths_s == [interval_s] * 3


def test_idle_worker_skips_iterations_until_its_interval_ends_or_work_arrives(rig: Rig) -> None:
    rig.step()
    now_s, interval_s, head = 0.0, 10 * IDLE_AFTER_S, rig.worker.indexer.reader.head()
    schedule = IdleSchedule(rig.database, lambda: head, interval_s, lambda: now_s)

    def poll_twice() -> list[bool]:
        return [schedule.is_due(), schedule.is_due()]

    assert poll_twice() == [True, False]
    head = replace(head, number=head.number + 1)
    assert poll_twice() == [True, False]
    now_s, head = now_s + IDLE_AFTER_S, replace(head, number=head.number + 1)
    assert poll_twice() == [False, False]
    now_s += interval_s
    assert poll_twice() == [True, False]

    rig.execute_admission(0)
    now_s += interval_s / 2
    assert schedule.is_due()
    rig.worker.run_once()
    for _ in range(2):  # for as long as the call is not mined
        now_s += IDLE_AFTER_S
        assert poll_twice() == [True, True]
