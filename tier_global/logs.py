"""Logging for nodes and coordinators: sanitized lines on stdout, which Flower forwards."""

import logging
import sys
from types import TracebackType

from contracts.sanitize import sanitize_line, truncate_middle


def configure_logging() -> None:
    """Send the ``collegium`` logger's entries to stdout only, at level INFO. Safe to call repeatedly.

    Entries are truncated and stripped of control characters, to prevent log injection.
    """
    logger = logging.getLogger("collegium")
    if not logger.handlers:
        handler = logging.StreamHandler(sys.stdout)
        handler.setFormatter(SanitizingFormatter("%(asctime)s %(name)s: %(message)s"))
        logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    logger.propagate = False


class SanitizingFormatter(logging.Formatter):
    """Formatter that truncates entries and prevents log injection.

    Control characters are replaced and tracebacks are indented, so untrusted text cannot start a line.
    """

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802
        """Format the entry's first line, truncated and without control characters."""
        record.message = sanitize_line(truncate_middle(record.message))
        return super().formatMessage(record)

    def formatException(  # noqa: N802
        self,
        ei: tuple[type[BaseException], BaseException, TracebackType | None] | tuple[None, None, None],
    ) -> str:
        """Format a traceback, truncated and with every line indented."""
        lines = truncate_middle(super().formatException(ei)).splitlines()
        return "\n".join(f"  {sanitize_line(line)}" for line in lines)
