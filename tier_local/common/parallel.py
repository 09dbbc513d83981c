"""Ordered parallel maps that read only a little ahead, so that their inputs and results can be streams."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from typing import TypeVar

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")
_PENDING_PER_WORKER = 2


def map_in_threads(
    function: Callable[[_Item], _Result], items: Iterable[_Item], threads: int
) -> Iterator[_Result]:
    """Like `map`, in several threads, for a function that mostly runs without the GIL.

    The calling thread reads `items`. With one thread, it also runs the function.
    """
    if threads < 2:
        return map(function, items)
    return _map_in_pool(ThreadPoolExecutor(threads), function, items, threads)


def _map_in_pool(
    pool: Executor, function: Callable[[_Item], _Result], items: Iterable[_Item], workers: int
) -> Iterator[_Result]:
    pending = deque[Future[_Result]]()
    try:
        for item in items:
            pending.append(pool.submit(function, item))
            if len(pending) > _PENDING_PER_WORKER * workers:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
    finally:
        pool.shutdown(cancel_futures=True)
