"""The order in which a node handles messages: in sequence within a Flower run, and runs concurrently.

A run coordinates one round of one task, so one task's long job delays no other task. The
patched main loop in ``supernode`` fills these queues.

Tests: ``tests/unit/tier_global/flower/patches/test_run_queues.py``.
"""

import logging
import threading
from collections import deque
from collections.abc import Callable

MAX_CONCURRENT_MESSAGES = 16
"""Limit on the messages that a node handles at once. Each occupies a worker process."""
MAX_ACCEPTED_MESSAGES = 128
"""How many messages a node holds, including those that it is handling. Further ones stay at the hub."""

log = logging.getLogger("collegium.node")


class RunQueues:
    """One first-in, first-out queue per Flower run, each served by a thread while it is not empty."""

    def __init__(self) -> None:
        self._queues: dict[int, deque[Callable[[], object]]] = {}
        self._lock = threading.Lock()
        self._accepted = threading.Semaphore(MAX_ACCEPTED_MESSAGES)
        self._running = threading.Semaphore(MAX_CONCURRENT_MESSAGES)

    def submit(self, run_id: int, handle: Callable[[], object]) -> None:
        """Queue the handling of a message. Blocks while ``MAX_ACCEPTED_MESSAGES`` are unfinished.

        Args:
            run_id: The message's Flower run.
            handle: Called after the run's earlier messages. Its exceptions are logged.
        """
        self._accepted.acquire()
        with self._lock:
            if run_id not in self._queues:
                self._queues[run_id] = deque()
                threading.Thread(target=self._serve, args=(run_id,), daemon=True).start()
            self._queues[run_id].append(handle)

    def _serve(self, run_id: int) -> None:
        while (handle := self._take_next(run_id)) is not None:
            try:
                with self._running:
                    handle()
            except Exception:
                # Flower raises arbitrary exceptions on malformed input. The coordinator notices the loss.
                log.exception("a message of Flower run %d was dropped", run_id)
            self._accepted.release()

    def _take_next(self, run_id: int) -> Callable[[], object] | None:
        with self._lock:
            if self._queues[run_id]:
                return self._queues[run_id].popleft()
            del self._queues[run_id]
            return None
