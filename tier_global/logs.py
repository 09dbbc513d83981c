"""Where the node and the coordinator say what they do: lines on stdout, which Flower passes on."""

import logging
import sys
from types import TracebackType

from contracts.sanitize import sanitize_line, truncate_middle


def configure_logging() -> None:
    """Print our own log. Flower's logger and those of the libraries keep their own settings."""
    logger = logging.getLogger("collegium")
    if not logger.handlers:
        handler = logging.StreamHandler(sys.stdout)
        handler.setFormatter(SanitizingFormatter("%(asctime)s %(name)s: %(message)s"))
        logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    logger.propagate = False


class SanitizingFormatter(logging.Formatter):
    """Entries of a bounded length. Nobody's words begin a line: tracebacks are indented."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802
        """The entry's first line."""
        record.message = sanitize_line(truncate_middle(record.message))
        return super().formatMessage(record)

    def formatException(  # noqa: N802
        self,
        ei: tuple[type[BaseException], BaseException, TracebackType | None] | tuple[None, None, None],
    ) -> str:
        """The lines of a traceback, with the exception's own words at its end."""
        lines = truncate_middle(super().formatException(ei)).splitlines()
        return "\n".join(f"  {sanitize_line(line)}" for line in lines)
