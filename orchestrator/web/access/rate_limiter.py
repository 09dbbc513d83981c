"""In-process rate limiting."""

import threading
import time
from collections import OrderedDict
from collections.abc import Callable

MAX_KEYS = 20_000
"""Keys may be invented (addresses, names). Who has not come for the longest time is forgotten first."""


class RateLimiter:
    """Per-key rate limiter (GCRA). Thread-safe; counts within one process."""

    def __init__(
        self,
        burst: int,
        interval_s: float,
        max_keys: int = MAX_KEYS,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._allowance_s = (burst - 1) * interval_s
        self._interval_s = interval_s
        self._max_keys = max_keys
        self._now_s = now_s
        self._due_s: OrderedDict[str, float] = OrderedDict()
        """When all that a key was let through would have been, had it made every pause."""
        self._lock = threading.Lock()

    def take(self, key: str, max_wait_s: float = 0.0, cost: int = 1) -> float:
        """How long whoever has the key must wait before going on.

        Longer than allowed: it may not go on, and nothing was counted.
        """
        now_s = self._now_s()
        with self._lock:
            due_s = max(self._due_s.get(key, now_s), now_s)
            wait_s = max(0.0, due_s - now_s - self._allowance_s)
            if wait_s <= max_wait_s:
                self._due_s[key] = due_s + cost * self._interval_s
                self._due_s.move_to_end(key)
                if len(self._due_s) > self._max_keys:
                    self._due_s.popitem(last=False)
        return wait_s

    def __len__(self) -> int:
        """How many keys are known."""
        return len(self._due_s)
