"""Retries with exponential backoff, built on tenacity.

``call_with_retry`` and ``build_retrying`` block between attempts. Loops that must keep running use
``Backoff`` or ``backoff_delay_s``, which only compute the delays.
"""

import math
from collections import Counter
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

from tenacity import (
    RetryCallState,
    Retrying,
    retry_if_exception,
    stop_after_attempt,
    stop_before_delay,
    stop_never,
    wait_exponential,
)

from collegium.common.system.clock import Clock, has_elapsed

INITIAL_RETRY_DELAY_S = 0.25
MAX_RETRY_DELAY_S = 5.0

INITIAL_BACKOFF_S = 5.0
MAX_BACKOFF_S = 60.0
BACKOFF_RESET_S = 600.0
"""``Backoff`` returns to the initial delay when a key has not failed for this long after its last delay."""

Result = TypeVar("Result")
Key = TypeVar("Key", bound=Hashable)


def call_with_retry(operation: Callable[[], Result], retry_on: type[Exception], timeout_s: float) -> Result:
    """Call ``operation`` until it succeeds, with exponential backoff between attempts.

    Args:
        operation: The function to call. It is always called at least once.
        retry_on: The exception type that causes a retry. Other exceptions propagate at once.
        timeout_s: No attempt starts later than this after the first. The last error is then raised.
    """
    return build_retrying(lambda error: isinstance(error, retry_on), timeout_s=timeout_s)(operation)


def build_retrying(
    should_retry: Callable[[BaseException], bool],
    *,
    timeout_s: float = math.inf,
    max_attempts: int | None = None,
    initial_s: float = INITIAL_RETRY_DELAY_S,
    max_s: float = MAX_RETRY_DELAY_S,
) -> Retrying:
    """Return a tenacity controller that backs off exponentially and re-raises the last error.

    Args:
        should_retry: Returns whether an exception is transient.
        timeout_s: No attempt starts later than this after the first.
        max_attempts: The total number of attempts, or None for no limit.
        initial_s: The first delay. Each further delay is twice as long.
        max_s: The longest delay.
    """
    attempt_limit = stop_never if max_attempts is None else stop_after_attempt(max_attempts)
    return Retrying(
        retry=retry_if_exception(should_retry),
        wait=wait_exponential(multiplier=initial_s, max=max_s),
        stop=stop_before_delay(timeout_s) | attempt_limit,
        reraise=True,
    )


def backoff_delay_s(
    failures: int, initial_s: float = INITIAL_RETRY_DELAY_S, max_s: float = MAX_RETRY_DELAY_S
) -> float:
    """Return the exponential backoff delay after a number of consecutive failures.

    Args:
        failures: The number of failures so far, at least 1.
        initial_s: The delay after the first failure.
        max_s: The longest delay.
    """
    state = RetryCallState(Retrying(), None, (), {})
    state.attempt_number = failures
    return wait_exponential(multiplier=initial_s, max=max_s)(state)


class Backoff(Generic[Key]):
    """Non-blocking exponential backoff per key, so that a failing peer is not overloaded with retries.

    Args:
        clock: The source of time.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._failures: Counter[Key] = Counter()
        self._delays: dict[Key, tuple[float, float]] = {}
        """The start time and the length in seconds of each key's last delay."""

    def record_failure(self, key: Key, max_s: float = MAX_BACKOFF_S) -> None:
        """Record a failure of ``key`` and start its next delay, which doubles each time up to ``max_s``.

        The delay never exceeds ``MAX_BACKOFF_S``, and starts small again after ``BACKOFF_RESET_S`` without a
        failure. This method does not sleep; ask ``is_ready``.
        """
        now_unix_s = self._clock.now_unix_s()
        if now_unix_s > sum(self._delays.get(key, (now_unix_s,))) + BACKOFF_RESET_S:
            del self._failures[key]
        self._failures[key] += 1
        delay_s = backoff_delay_s(self._failures[key], INITIAL_BACKOFF_S, min(max_s, MAX_BACKOFF_S))
        self._delays[key] = now_unix_s, delay_s

    def is_ready(self, key: Key) -> bool:
        """Return whether ``key`` may be tried now: it has never failed, or its delay has elapsed."""
        started_unix_s, delay_s = self._delays.get(key, (0.0, 0.0))
        return has_elapsed(delay_s, started_unix_s, self._clock.now_unix_s())
