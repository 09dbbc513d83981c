"""How often something may happen."""

import re
from dataclasses import dataclass

_SECONDS = {"second": 1, "minute": 60, "hour": 3600, "day": 86_400}
_WRITTEN = re.compile(r"([1-9][0-9]{0,11})/(second|minute|hour|day)")


@dataclass(frozen=True)
class Rate:
    """``amount`` within each ``window_s``."""

    amount: int
    window_s: int

    @classmethod
    def parse(cls, text: str) -> "Rate":
        """``600/minute``. Raises ValueError."""
        written = _WRITTEN.fullmatch(text)
        if written is None:
            raise ValueError(
                f"{text!r} is no limit; write one like 600/minute, by second, minute, hour or day"
            )
        return cls(int(written[1]), _SECONDS[written[2]])

    def share(self, processes: int) -> "Rate":
        """What one of several processes allows. Raises ValueError when there is less than one for each."""
        if self.amount < processes:
            raise ValueError(f"{self.amount} is less than one for each of {processes} processes")
        return Rate(self.amount // processes, self.window_s)
