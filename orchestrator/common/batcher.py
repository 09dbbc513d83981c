"""Group commit: combines concurrent calls from several threads into one batch.

No call waits for a batch to fill. A thread that finds the batcher idle runs at once. Threads that arrive
meanwhile queue up, and one of them then runs the next batch for all.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

from collegium.common.web.errors import DatabaseUnavailableError

TIMEOUT_S = 60.0
"""Longer than the database's own timeouts, so a batch normally ends first."""

Item = TypeVar("Item")
Result = TypeVar("Result")


class _Waiter(Generic[Item, Result]):
    """A thread that waits for its result, or to run the next batch."""

    def __init__(self, item: Item) -> None:
        self.item = item
        self.ready = threading.Event()
        self.results: list[Result | Exception] = []
        """Holds one result once the batch has run."""


class Batcher(Generic[Item, Result]):
    """Runs concurrently submitted items in batches. Thread-safe.

    Args:
        work: Maps items to results, in order. A returned exception is raised in that item's thread. If `work`
            itself raises, it must have had no effect, because the items are then retried one by one.
        max_batch_size: Maximum number of items per call of `work`.
    """

    def __init__(
        self, work: Callable[[Sequence[Item]], Sequence[Result | Exception]], max_batch_size: int
    ) -> None:
        self._work = work
        self._limit = max_batch_size
        self._lock = threading.Lock()
        self._waiting: deque[_Waiter[Item, Result]] = deque()
        self._has_leader = False

    def submit(self, item: Item) -> Result:
        """Process one item and return its result, blocking until its batch has run.

        Concurrent callers' items are processed together, in the thread of one of them. If the item's result
        is an exception, it is raised.

        Raises:
            DatabaseUnavailableError: The item waited for more than a minute.
        """
        waiter: _Waiter[Item, Result] = _Waiter(item)
        with self._lock:
            self._waiting.append(waiter)
            is_leader, self._has_leader = not self._has_leader, True
        if not is_leader and not waiter.ready.wait(TIMEOUT_S):
            self._leave(waiter)
        if not waiter.results:
            self._run_batch()
        (result,) = waiter.results
        if isinstance(result, Exception):
            raise result
        return result

    def _leave(self, waiter: _Waiter[Item, Result]) -> None:
        """Stop waiting and raise a timeout error, unless the wait has just ended."""
        with self._lock:
            if waiter.ready.is_set():
                return
            if waiter in self._waiting:
                self._waiting.remove(waiter)
        raise DatabaseUnavailableError("timed out waiting for other database writers")

    def _run_batch(self) -> None:
        """Run the queued items, starting with this thread's, then wake the next leader."""
        with self._lock:
            group = [self._waiting.popleft() for _ in range(min(self._limit, len(self._waiting)))]
        try:
            for waiter, result in zip(group, self._run([each.item for each in group]), strict=True):
                waiter.results.append(result)
        finally:
            for waiter in group:
                if not waiter.results:
                    # Reached only on exceptions such as KeyboardInterrupt.
                    waiter.results.append(DatabaseUnavailableError("the batch was interrupted"))
            with self._lock:
                for waiter in group:
                    waiter.ready.set()
                self._has_leader = bool(self._waiting)
                if self._waiting:
                    self._waiting[0].ready.set()

    def _run(self, item: Sequence[Item]) -> Sequence[Result | Exception]:
        try:
            return self._work(item)
        except DatabaseUnavailableError as error:
            return [error] * len(item)
        except Exception as error:
            if len(item) == 1:
                return [error]
            # Retry one by one, so that a bad item does not fail the others.
            return [result for each in item for result in self._run([each])]
