"""Time as a port, so that rounds can be tested without waiting."""

import time
from typing import Protocol

_MAX_BACKWARD_STEP_S = 60


class Clock(Protocol):
    """Tells the time and passes it."""

    def now_unix_s(self) -> float:
        """Seconds since 1970, as deadlines are given; somebody may set them."""

    def monotonic_s(self) -> float:
        """Seconds that nobody sets, to measure how long something takes."""

    def sleep(self, seconds: float) -> None:
        """Let time pass."""


class SystemClock:
    """The machine's clock."""

    def now_unix_s(self) -> float:
        return time.time()

    def monotonic_s(self) -> float:
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)


def has_elapsed(wait_s: float, started_unix_s: float, now_unix_s: float) -> bool:
    """Return whether a wait that is measured by the wall clock is over.

    It also counts as over if the clock was set back by more than a minute, so that nobody waits for the clock
    to catch up.

    Args:
        wait_s: The length of the wait.
        started_unix_s: When it began.
        now_unix_s: The current time.
    """
    return not -_MAX_BACKWARD_STEP_S <= now_unix_s - started_unix_s < wait_s
