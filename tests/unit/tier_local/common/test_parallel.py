"""The parallel maps keep the order, read only a little ahead, and leave no process behind."""

import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import count, islice
from typing import Any

import pytest

from tier_local.common import parallel
from tier_local.common.errors import JobFailedError
from tier_local.common.parallel import map_in_forks, map_in_threads

Map = Callable[[Callable[[Any], Any], Iterable[Any]], Iterator[Any]]
MAPS = [partial(map_in_threads, threads=3), map_in_forks]


@pytest.fixture(autouse=True)
def three_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parallel, "count_cores", lambda: 3)


@pytest.mark.parametrize("apply", MAPS)
def test_an_endless_input_is_mapped_in_order(apply: Map) -> None:
    assert list(islice(apply(lambda each: -each, numbers := count()), 2000)) == list(range(0, -2000, -1))
    assert next(numbers) < 2500
    assert not multiprocessing.active_children()


@pytest.mark.parametrize("apply", MAPS)
def test_an_error_reaches_the_caller(apply: Map) -> None:
    with pytest.raises(ZeroDivisionError):
        list(apply(lambda each: 1 / (each - 900), range(1000)))
    assert not multiprocessing.active_children()


def test_only_a_long_input_that_can_be_pickled_goes_to_forks() -> None:
    def find_processes(items: Iterable[object]) -> set[int]:
        return set(map_in_forks(lambda _: os.getpid(), items))

    assert find_processes(range(500)) == find_processes([threading.Lock()] * 1000) == {os.getpid()}
    assert len(find_processes(range(1000))) > 1


def test_a_killed_fork_fails_the_work() -> None:
    def die(number: int) -> None:
        if number == 900:
            assert multiprocessing.parent_process() is not None
            os.kill(os.getpid(), signal.SIGKILL)

    with pytest.raises(JobFailedError):
        list(map_in_forks(die, range(1000)))


def test_a_fork_that_is_killed_while_it_writes_fails_the_work() -> None:
    def items() -> Iterator[int]:
        yield from range(500 + 32)
        # The first fork's results exceed a pipe's buffer, and nobody reads them yet.
        (fork,) = multiprocessing.active_children()
        time.sleep(0.2)
        fork.kill()
        yield from range(200)

    with pytest.raises(JobFailedError):
        list(map_in_forks(lambda _: os.urandom(50_000), items()))
