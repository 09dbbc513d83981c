"""The clock as an object, so that code that waits can be tested with simulated time."""

import time

_MAX_BACKWARD_STEP_S = 60


class Clock:
    """A source of time that can also sleep."""

    def now_unix_s(self) -> float:
        """Return the wall-clock time in Unix seconds, as used for deadlines. It can jump."""
        return time.time()

    def monotonic_s(self) -> float:
        """Return monotonic seconds, for measuring durations."""
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        """Block for the given time."""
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
