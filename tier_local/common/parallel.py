"""Ordered parallel maps that read only a little ahead, so that their inputs and results can be streams."""

import gc
import multiprocessing
import os
import pickle
import signal
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future, ProcessPoolExecutor, ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from itertools import chain, islice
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

_forked_function: Callable[[Any], Any]
"""Set only in a fork of `map_in_forks`."""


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
    context = multiprocessing.get_context("fork")
    pool = ProcessPoolExecutor(workers, context, _start_fork, (function, os.getpid()))

    def submit(batch: list[_Item]) -> Future[list[_Result]]:
        try:
            pickled = pickle.dumps(batch)
        except (pickle.PicklingError, TypeError, AttributeError, RecursionError):
            future = Future[list[_Result]]()
            future.set_result(list(map(function, batch)))
            return future
        return pool.submit(_run_batch, pickled)

    batches = chain([first], iter(lambda: list(islice(items, _BATCH_ITEMS)), []))
    try:
        for results in _collect(pool, map(submit, batches), workers):
            yield from results
    except BrokenProcessPool as error:
        raise JobFailedError(
            "a worker process was killed, perhaps for lack of memory; set OMP_NUM_THREADS to use fewer"
        ) from error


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


def _start_fork(function: Callable[[Any], Any], parent: int) -> None:
    global _forked_function
    _forked_function = function
    die_with_parent(parent, signal.SIGKILL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    # A collection would write to every inherited object, and so copy its page.
    gc.freeze()
    # The libraries' thread pools do not survive a fork.
    os.environ["TOKENIZERS_PARALLELISM"] = "false"
    if (torch := sys.modules.get("torch")) is not None:
        torch.set_num_threads(1)


def _run_batch(pickled: bytes) -> list[Any]:
    return list(map(_forked_function, pickle.loads(pickled)))  # noqa: S301 # from the parent process
