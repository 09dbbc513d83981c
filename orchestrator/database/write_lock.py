"""Threads of one process that write to one database: each in its turn, and other processes in between.

Whoever waits here has no connection yet: those are few, and who reads needs them.
"""

import threading
import time

from orchestrator.common.errors import DatabaseUnavailableError
from orchestrator.database.engine import LOCK_POLL_S, LOCK_TIMEOUT_S


class WriteLock:
    """Held while a thread writes; a thread that has waited lets another process look first."""

    def __init__(self) -> None:
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        """Wait for the turn. Raises DatabaseUnavailableError."""
        if self._lock.acquire(blocking=False):
            return
        if not self._lock.acquire(timeout=LOCK_TIMEOUT_S):
            raise DatabaseUnavailableError("others write to the database without end")
        # The thread before has just finished: one that went on at once would always be the first.
        time.sleep(LOCK_POLL_S)

    def __exit__(self, *_: object) -> None:
        """Let the next thread write."""
        self._lock.release()
