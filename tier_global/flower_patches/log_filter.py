"""Filter."""

import logging
from collections import Counter

from contracts.sanitize import sanitize_line, truncate_middle

_MAX_LOGGED_CHARACTERS = 1_000
MAX_LOGS_PER_MINUTE = 100
"""Maximum entries per minute from one line of Flower's code."""


class LogRateLimitFilter(logging.Filter):
    """Keeps short, and few, what Flower's log repeats of nodes' and strangers' requests."""

    def __init__(self) -> None:
        super().__init__()
        self._minute = 0
        self._counts = Counter[tuple[str, int]]()

    def filter(self, record: logging.LogRecord) -> bool:
        """Whether the entry is written; it is cut first."""
        record.msg, record.args = (
            sanitize_line(truncate_middle(record.getMessage(), _MAX_LOGGED_CHARACTERS)),
            (),
        )
        minute = int(record.created // 60)
        if minute != self._minute:
            self._minute = minute
            self._counts.clear()
        place = (record.pathname, record.lineno)
        self._counts[place] += 1
        return self._counts[place] <= MAX_LOGS_PER_MINUTE
