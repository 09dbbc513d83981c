"""In-process rate limiting."""

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Callable

from collegium.common.web.addresses import normalize_address
from collegium.common.web.errors import TooManyRequestsError

AUTH_FAILURE_BURST = 60
"""Failed authentications per address before responses are delayed."""
AUTH_FAILURE_INTERVAL_S = 0.1
MAX_AUTH_FAILURE_DELAY_S = 2.0
"""Caps the delay for an honest client with an expired token that shares an attacker's address."""
MAX_KEYS = 20_000
"""Clients can invent keys, so the least recently used ones are evicted."""


class RateLimiter:
    """Per-key rate limiter (GCRA). Thread-safe; counts within one process.

    Args:
        burst: Requests allowed without delay.
        interval_s: Seconds between requests after the burst.
        max_keys: Maximum number of keys to track.
        now_s: Monotonic clock.
    """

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
        """Each key's theoretical arrival time."""
        self._lock = threading.Lock()

    def take(self, key: str, max_wait_s: float = 0.0, cost: int = 1) -> float:
        """Count a request and return the number of seconds that it must wait.

        Args:
            key: The client to count against.
            max_wait_s: Longest acceptable wait. If the result is larger, the request was not counted and must
                be rejected.
            cost: Number of requests that this one counts as.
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

    def require(self, key: str, cost: int = 1) -> None:
        """Count a request, or raise `TooManyRequestsError` if it would have to wait."""
        if (wait_s := self.take(key, cost=cost)) > 0:
            raise TooManyRequestsError("too many requests; wait before the next one", math.ceil(wait_s))

    def __len__(self) -> int:
        """Return the number of tracked keys."""
        return len(self._due_s)


class AuthFailureLimiter:
    """Delays the responses to an address that sends many invalid tokens, which cost work.

    It never locks an address out: 256 random bits cannot be guessed, and honest clients may share it.
    """

    def __init__(self, interval_s: float = AUTH_FAILURE_INTERVAL_S) -> None:
        self._failures = RateLimiter(AUTH_FAILURE_BURST, interval_s)

    def delay_s(self, address: str) -> float:
        """Count a failed authentication from an address, and return how long to delay the response."""
        wait_s = self._failures.take(normalize_address(address), MAX_AUTH_FAILURE_DELAY_S)
        return min(MAX_AUTH_FAILURE_DELAY_S, wait_s)
