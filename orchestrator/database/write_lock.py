"""In-process lock that queues a process's writers before they take a database connection.

Waiting writers would otherwise exhaust the connection pool that readers need.
"""

import threading
import time

from orchestrator.common.errors import DatabaseUnavailableError
from orchestrator.database.engine import LOCK_POLL_S, LOCK_TIMEOUT_S


class WriteLock:
    """Held while a thread writes. After waiting, a thread yields briefly to writers in other processes."""

    def __init__(self) -> None:
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        """Acquire the lock, or raise `DatabaseUnavailableError` on timeout."""
        if self._lock.acquire(blocking=False):
            return
        if not self._lock.acquire(timeout=LOCK_TIMEOUT_S):
            raise DatabaseUnavailableError("timed out waiting for other database writers")
        # Without this delay, this process would always win the database's lock again.
        time.sleep(LOCK_POLL_S)

    def __exit__(self, *_: object) -> None:
        """Release the lock."""
        self._lock.release()
