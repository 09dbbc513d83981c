"""Ordered parallel maps that read only a little ahead, so that their inputs and results can be streams."""

import gc
import multiprocessing
import os
import pickle
import signal
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from multiprocessing.connection import Connection
from typing import Any, TypeVar

from collegium.common.system.processes import die_with_parent
from tier_local.common.errors import JobFailedError

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")
_PENDING_PER_WORKER = 2
_BATCH_ITEMS = 32
_UNFORKED_ITEMS = 500
"""So few are done before a pool would pay off."""
_MAX_FORKS = 32
"""One process cannot feed more, and each needs memory."""


def count_cores() -> int:
    """Count the cores that this process may use. As for `nproc`, `OMP_NUM_THREADS` can lower the number."""
    cores, limit = len(os.sched_getaffinity(0)), os.environ.get("OMP_NUM_THREADS", "")
    return min(cores, int(limit) or cores) if limit.isdecimal() else cores


def map_in_threads(
    function: Callable[[_Item], _Result], items: Iterable[_Item], threads: int
) -> Iterator[_Result]:
    """Like `map`, in several threads, for a function that mostly runs without the GIL.

    The calling thread reads `items`. With one thread, it also runs the function.
    """
    if threads < 2:
        return map(function, items)
    pool = ThreadPoolExecutor(threads)
    return _collect(pool, (pool.submit(function, item) for item in items), threads)


def map_in_forks(function: Callable[[_Item], _Result], items: Iterable[_Item]) -> Iterator[_Result]:
    """Like `map`, on all cores. The first items, and any that cannot be pickled, stay in this process.

    The forks inherit `function`, and share the memory of what it has loaded, such as a tokenizer. It must
    have no side effects, and use no open file, connection or GPU. Its results and errors are pickled.

    Raises:
        JobFailedError: A fork was killed.
    """
    yield from map(function, islice(items := iter(items), _UNFORKED_ITEMS))
    workers = min(count_cores(), _MAX_FORKS)
    # A DataLoader's worker, for example, may have no children.
    if workers < 2 or multiprocessing.current_process().daemon:
        yield from map(function, items)
        return
    if not (first := list(islice(items, _BATCH_ITEMS))):
        return
    forks, pending = list[_Fork](), deque[Callable[[], list[_Result]]]()
    try:
        for number, batch in enumerate(chain([first], iter(lambda: list(islice(items, _BATCH_ITEMS)), []))):
            if len(forks) < workers:
                forks.append(_Fork(function))
            # A fork's last batch is collected first, or both sides could wait for room in a pipe.
            results = pending.popleft()() if len(pending) == workers else []
            pending.append(forks[number % workers].submit(batch) or partial(_map_batch, function, batch))
            yield from results
        while pending:
            yield from pending.popleft()()
    finally:
        for fork in forks:
            fork.close()


class _Fork:
    """A process that maps one batch at a time.

    It has a pipe of its own, so its death is an end of file. `ProcessPoolExecutor` would wait forever for the
    rest of a result that was being written.
    """

    def __init__(self, function: Callable[[Any], Any]) -> None:
        context = multiprocessing.get_context("fork")
        self._pipe, other_end = context.Pipe()
        self._process = context.Process(target=_serve, args=(function, other_end, os.getpid()), daemon=True)
        self._process.start()
        other_end.close()

    def submit(self, batch: list[Any]) -> Callable[[], list[Any]] | None:
        """Send a batch, and return a function that waits for its results; None if it cannot be pickled."""
        try:
            pickled = pickle.dumps(batch)
        except (pickle.PicklingError, TypeError, AttributeError, RecursionError):
            return None
        with suppress(ConnectionError):
            self._pipe.send_bytes(pickled)
        return self._receive

    def close(self) -> None:
        """End the process."""
        self._process.kill()
        self._process.join()
        self._pipe.close()

    def _receive(self) -> list[Any]:
        try:
            outcome: list[Any] | Exception = self._pipe.recv()
        except (EOFError, OSError) as error:
            raise JobFailedError(
                "a worker process was killed, perhaps for lack of memory; set OMP_NUM_THREADS to use fewer"
            ) from error
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def _collect(pool: Executor, futures: Iterable[Future[_Result]], workers: int) -> Iterator[_Result]:
    """Yield the results of lazily submitted work in order, and then shut the pool down."""
    pending = deque[Future[_Result]]()
    try:
        for future in futures:
            pending.append(future)
            if len(pending) > _PENDING_PER_WORKER * workers:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
    finally:
        pool.shutdown(cancel_futures=True)


def _serve(function: Callable[[Any], Any], pipe: Connection, parent: int) -> None:
    die_with_parent(parent, signal.SIGKILL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    # A collection would write to every inherited object, and so copy its page.
    gc.freeze()
    # The libraries' thread pools do not survive a fork.
    os.environ["TOKENIZERS_PARALLELISM"] = "false"
    if (torch := sys.modules.get("torch")) is not None:
        torch.set_num_threads(1)
    while True:
        batch = pipe.recv()
        try:
            pipe.send(_map_batch(function, batch))
        except Exception as error:  # The parent raises it.
            pipe.send(error)


def _map_batch(function: Callable[[_Item], _Result], batch: list[_Item]) -> list[_Result]:
    return list(map(function, batch))
