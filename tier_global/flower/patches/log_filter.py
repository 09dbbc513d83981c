"""Rate limit and sanitizing for the SuperLink's log.

Replaces: nothing; it is added as a filter to the ``flwr`` logger.

Why: Flower logs text from requests unchanged, so any client could fill the disk or forge log lines.

Tests: ``tests/unit/tier_global/flower/patches/test_superlink.py``.
"""

import logging
from collections import Counter

from contracts.sanitize import sanitize_line, truncate_middle

_MAX_LOGGED_CHARACTERS = 1_000
MAX_LOGS_PER_MINUTE = 100
"""Maximum entries per minute from one line of Flower's code."""


class LogRateLimitFilter(logging.Filter):
    """Truncates log entries and limits how many each source line emits per minute."""

    def __init__(self) -> None:
        super().__init__()
        self._minute = 0
        self._counts = Counter[tuple[str, int]]()

    def filter(self, record: logging.LogRecord) -> bool:
        """Truncate and sanitize a log record in place; return False if its source line logs too often."""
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
