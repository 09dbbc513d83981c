"""Protection against log injection and oversized log records.

Replaces: the `logging` module's record factory, for the whole process.

Why: NVFlare logs sender and task names verbatim, so a hospital could forge lines in the server's log or fill
it.

Tests: `tests/unit/tier_local/nvflare/patches/test_log_escaping.py`.
"""

import logging
import re
from contextlib import suppress
from typing import Any

MAX_CHARACTERS = 10_000
"""Maximum length of a log message, and separately of its traceback."""

_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029]")


class _EscapedLogRecord(logging.LogRecord):
    """Log record whose continuation lines are indented, so that they cannot pass for new records."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # If a message has "[…]: " in it, NVFlare's formatter applies the arguments twice, and fails.
        with suppress(TypeError, ValueError, KeyError):  # A handler reports a malformed call.
            if self.args:
                self.msg, self.args = super().getMessage(), None
        if self.exc_info:
            self.exc_text = _escape(logging.Formatter().formatException(self.exc_info))

    def getMessage(self) -> str:  # noqa: N802 # the library's
        return _escape(super().getMessage())


def _escape(text: str) -> str:
    return _CONTROLS.sub("?", text[:MAX_CHARACTERS]).replace("\n", "\n  ")


def escape_log_records() -> None:
    """Truncate and escape every log record that this process creates from now on."""
    logging.setLogRecordFactory(_EscapedLogRecord)
