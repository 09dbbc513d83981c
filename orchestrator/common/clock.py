"""The time; tests have a clock of their own."""

import time
from typing import Protocol

DAY_S = 24 * 3600


class Clock(Protocol):
    """Wall-clock time."""

    def now_unix_s(self) -> int:
        """Seconds since 1970, UTC."""


class SystemClock:
    """This machine's clock."""

    def now_unix_s(self) -> int:
        """Seconds since 1970, UTC."""
        return int(time.time())
