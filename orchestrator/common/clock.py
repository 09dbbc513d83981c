"""The clock interface, which tests replace."""

import time
from typing import Protocol


class WallClock(Protocol):
    """Source of wall-clock time."""

    def now_unix_s(self) -> int:
        """Return the current Unix time in seconds."""


class SystemClock:
    """The system's wall clock."""

    def now_unix_s(self) -> int:
        """Return the current Unix time in seconds."""
        return int(time.time())
