"""Threads, concurrency limits and retries for a node's background work."""

import logging
import queue
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import NoReturn

from collegium.common.hub_errors import HubError
from collegium.common.system.clock import Clock
from collegium.common.system.retry import backoff_delay_s
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from tier_global.errors import InnerJobError, TierGlobalError

EXPECTED_ERRORS = (HubError, TierGlobalError, ProtocolError, OSError)
StartThread = Callable[[str, Callable[[], None]], None]
"""The signature of `Threads.start`."""

log = logging.getLogger("collegium.node")


def describe_error(error: Exception) -> str:
    """Return an error's text for the node's own log."""
    return sanitize_excerpt(error.detail if isinstance(error, InnerJobError) else str(error))


class Threads:
    """Named daemon threads, of which any can end the process by failing."""

    def __init__(self) -> None:
        self._threads: dict[str, threading.Thread] = {}
        self._errors = queue.SimpleQueue[BaseException]()

    def start(self, name: str, work: Callable[[], None]) -> None:
        """Run `work` in a new thread, unless one with this name is still running."""

        def run() -> None:
            try:
                work()
            except BaseException as error:  # `raise_first_error` raises it.
                self._errors.put(error)

        if name not in self._threads or not self._threads[name].is_alive():
            self._threads[name] = threading.Thread(target=run, name=name, daemon=True)
            self._threads[name].start()

    def raise_first_error(self) -> NoReturn:
        """Wait until a thread fails, and raise its exception."""
        raise self._errors.get()


class JobSlots:
    """Limits the background jobs to three, because the network's server runs four and rounds need one.

    Only two of them may be slow ones, so that a dry run never waits for a GPU or a count.
    """

    def __init__(self) -> None:
        self._all, self._slow = threading.Semaphore(3), threading.Semaphore(2)

    @contextmanager
    def take(self, *, is_slow: bool) -> Iterator[None]:
        """Wait for a free slot, and hold it during the block."""
        with self._slow if is_slow else nullcontext(), self._all:
            yield


class Retries:
    """Runs pieces of work, each with an exponential backoff of its own.

    Args:
        clock: The time source.
        first_backoff_s: The delay after a first failure.
        max_backoff_s: The longest delay.
    """

    def __init__(self, clock: Clock, first_backoff_s: float, max_backoff_s: float) -> None:
        self._clock, self._backoff_s = clock, (first_backoff_s, max_backoff_s)
        self._failures = Counter[str]()
        self._retry_at_s: dict[str, float] = {}

    def attempt(self, what: str, work: Callable[[], object]) -> bool:
        """Run `work` unless it is backing off, and return whether it succeeded. Logs `EXPECTED_ERRORS`.

        Args:
            what: Identifies the work, and completes "could not" in the log.
            work: The function to call.
        """
        if what in self._failures and self._clock.monotonic_s() < self._retry_at_s[what]:
            return False
        try:
            work()
        except EXPECTED_ERRORS as error:
            log.warning("could not %s: %s", what, describe_error(error))
            self._failures[what] += 1
            backoff_s = backoff_delay_s(self._failures[what], *self._backoff_s)
            self._retry_at_s[what] = self._clock.monotonic_s() + backoff_s
            return False
        del self._failures[what]
        return True
