"""Batches what several threads ask for at the same moment: one transaction instead of one for each.

Nobody waits for company. Who comes while nobody is at work does the work alone and at once; who comes
meanwhile waits, and when it is done one of those that wait does the work for all of them.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

from orchestrator.common.errors import DatabaseUnavailableError

TIMEOUT_S = 60.0
"""Work that several share ends by itself: units of work have deadlines of their own, shorter than this."""

Item = TypeVar("Item")
Result = TypeVar("Result")


class _Waiter(Generic[Item, Result]):
    """A thread that waits, for its answer or for its turn to work."""

    def __init__(self, item: Item) -> None:
        self.item = item
        self.ready = threading.Event()
        self.results: list[Result | Exception] = []
        """One, when the work is done."""


class Batcher(Generic[Item, Result]):
    """``work`` takes what was asked and gives as many answers, in order; an error among them is raised to
    whoever asked for that one. It may be called again with a part of what it failed for, so an error that
    it raises must leave nothing done.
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
        """The answer. Raises what the work raises or answers, and DatabaseUnavailableError after a minute."""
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
        """Give up waiting, unless it has just ended. Raises DatabaseUnavailableError."""
        with self._lock:
            if waiter.ready.is_set():
                return
            if waiter in self._waiting:
                self._waiting.remove(waiter)
        raise DatabaseUnavailableError("others write to the database without end")

    def _run_batch(self) -> None:
        """Do what is waiting, this thread's own first, and hand the work on."""
        with self._lock:
            group = [self._waiting.popleft() for _ in range(min(self._limit, len(self._waiting)))]
        try:
            for waiter, result in zip(group, self._run([each.item for each in group]), strict=True):
                waiter.results.append(result)
        finally:
            for waiter in group:
                if not waiter.results:
                    # Only what ends the process gets here.
                    waiter.results.append(DatabaseUnavailableError("the work was broken off"))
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
            # One by one: nobody pays for what another asked.
            return [result for each in item for result in self._run([each])]
