"""Parsing of rate limits such as `600/minute`."""

import re
from dataclasses import dataclass

_SECONDS = {"second": 1, "minute": 60, "hour": 3600, "day": 86_400}
_WRITTEN = re.compile(r"([1-9][0-9]{0,11})/(second|minute|hour|day)")


@dataclass(frozen=True)
class Rate:
    """A rate of `amount` requests per `window_s` seconds."""

    amount: int
    window_s: int

    @classmethod
    def parse(cls, text: str) -> "Rate":
        """Parse a rate such as `600/minute`, or raise `ValueError`."""
        written = _WRITTEN.fullmatch(text)
        if written is None:
            raise ValueError(
                f"{text!r} is not a rate limit; write one like 600/minute, per second, minute, hour or day"
            )
        return cls(int(written[1]), _SECONDS[written[2]])

    def share(self, processes: int) -> "Rate":
        """Divide the rate among processes. Raises `ValueError` if that leaves less than one request each."""
        if self.amount < processes:
            raise ValueError(f"{self.amount} is less than one for each of {processes} processes")
        return Rate(self.amount // processes, self.window_s)
