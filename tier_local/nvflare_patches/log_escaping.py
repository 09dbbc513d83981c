"""Entries of a log that stay what they are, whoever's words are in them.

NVFlare logs what a message says of its sender and its task: a hospital could write lines of its own into the
log of its network's server, or fill it.
"""

import logging
import re
from typing import Any

MAX_CHARACTERS = 10_000
"""Of an entry, and of the trace of an error in it."""

_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029]")


class _EscapedLogRecord(logging.LogRecord):
    """One whose further lines do not look like entries."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if self.exc_info:
            self.exc_text = _escape(logging.Formatter().formatException(self.exc_info))

    def getMessage(self) -> str:  # noqa: N802 # the library's
        return _escape(super().getMessage())


def _escape(text: str) -> str:
    return _CONTROLS.sub("?", text[:MAX_CHARACTERS]).replace("\n", "\n  ")


def escape_log_records() -> None:
    """Log so from now on, in this process."""
    logging.setLogRecordFactory(_EscapedLogRecord)
