"""Concurrent submissions are handled in one batch, and each caller gets its own result."""

import threading
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from collegium.common.web.errors import DatabaseUnavailableError
from orchestrator.common.batcher import Batcher
from tests.support.waiting import DEADLINE_S, until


class BlockingHandler:
    """Squares numbers and rejects negative ones. The first batch blocks until it is released."""

    def __init__(self) -> None:
        self.begun, self.may_go_on = threading.Event(), threading.Event()
        self.groups: list[list[int]] = []

    def __call__(self, items: Sequence[int]) -> list[int | Exception]:
        """Return the squares; raise RuntimeError for 13 and DatabaseUnavailableError for 99."""
        self.groups.append(list(items))
        self.begun.set()
        assert self.may_go_on.wait(DEADLINE_S)
        if 13 in items:
            raise RuntimeError("thirteen")
        if 99 in items:
            raise DatabaseUnavailableError("ninety-nine")
        return [ValueError(str(each)) if each < 0 else each * each for each in items]


def submit_during_first_batch(
    work: BlockingHandler, max_size: int, items: Sequence[int]
) -> list[Future[int]]:
    """Submit 1, then ``items`` while that batch is running; return all outcomes."""
    batcher = Batcher(work, max_size)
    with ThreadPoolExecutor(len(items) + 1) as threads:
        futures = [threads.submit(batcher.submit, 1)]
        assert work.begun.wait(DEADLINE_S)
        for number in items:
            waiting = len(batcher._waiting)
            futures.append(threads.submit(batcher.submit, number))
            until(lambda before=waiting: len(batcher._waiting) > before)  # type: ignore[misc]
        work.may_go_on.set()
    return futures


def test_single_submission_is_handled_immediately() -> None:
    work = BlockingHandler()
    work.may_go_on.set()
    batcher = Batcher(work, 10)
    assert [batcher.submit(number) for number in (2, 3)] == [4, 9]
    assert work.groups == [[2], [3]]


def test_submissions_during_a_batch_share_the_next_batch() -> None:
    work = BlockingHandler()
    futures = submit_during_first_batch(work, 10, [2, 3, 4])
    assert [future.result() for future in futures] == [1, 4, 9, 16]
    assert work.groups == [[1], [2, 3, 4]]


def test_batch_size_is_limited() -> None:
    work = BlockingHandler()
    futures = submit_during_first_batch(work, 2, [2, 3, 4])
    assert [future.result() for future in futures] == [1, 4, 9, 16]
    assert work.groups == [[1], [2, 3], [4]]


def test_rejection_goes_only_to_its_submitter() -> None:
    futures = submit_during_first_batch(BlockingHandler(), 10, [2, -3, 4])
    with pytest.raises(ValueError, match="-3"):
        futures[2].result()
    assert [futures[place].result() for place in (0, 1, 3)] == [1, 4, 16]


def test_failing_item_does_not_fail_the_others() -> None:
    work = BlockingHandler()
    futures = submit_during_first_batch(work, 10, [2, 13, 4])
    with pytest.raises(RuntimeError, match="thirteen"):
        futures[2].result()
    assert [futures[place].result() for place in (0, 1, 3)] == [1, 4, 16]
    assert work.groups == [[1], [2, 13, 4], [2], [13], [4]]


def test_unavailable_database_is_not_retried_per_item() -> None:
    work = BlockingHandler()
    futures = submit_during_first_batch(work, 10, [2, 99, 4])
    for future in futures[1:]:
        with pytest.raises(DatabaseUnavailableError):
            future.result()
    assert work.groups == [[1], [2, 99, 4]]


def test_waiting_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.common.batcher.TIMEOUT_S", 0.01)
    work = BlockingHandler()
    batcher = Batcher(work, 10)
    with ThreadPoolExecutor(1) as threads:
        first = threads.submit(batcher.submit, 1)
        assert work.begun.wait(DEADLINE_S)
        with pytest.raises(DatabaseUnavailableError):
            batcher.submit(2)
        work.may_go_on.set()
        assert first.result(DEADLINE_S) == 1
    # The caller that timed out is dropped, and the next one is served.
    assert batcher.submit(3) == 9
    assert work.groups == [[1], [3]]
