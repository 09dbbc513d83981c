"""Structured logging to stderr: JSON lines, or readable text in development.

Our modules and all libraries log through one pipeline. Each line has the time, level, logger, event and
correlation id. As a second line of defence, anything that looks like a secret is redacted.
"""

import logging
import sys
from typing import TextIO

import structlog
from structlog.typing import EventDict, Processor, ProcessorReturnValue, WrappedLogger

from collegium.common.system.redaction import redact_secrets
from contracts.sanitize import truncate_middle

_CHATTY = ("httpx", "httpcore", "urllib3", "alembic")
"""Libraries that log every request at INFO level."""


def configure_logs(development: bool) -> None:
    """Replace the root logger's handlers with one that redacts secrets and writes to stderr.

    Logs at level INFO, as text if `development` and otherwise as JSON. Python warnings are logged too, and
    verbose libraries are limited to WARNING.
    """
    root = logging.getLogger()
    root.handlers[:] = [log_handler(development, sys.stderr)]
    root.setLevel(logging.INFO)
    for name in _CHATTY:
        logging.getLogger(name).setLevel(logging.WARNING)
    logging.captureWarnings(True)


def log_handler(development: bool, stream: TextIO) -> logging.Handler:
    """Create the logging handler that formats and redacts lines, and writes them to `stream`."""
    handler = logging.StreamHandler(stream)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[
                structlog.contextvars.merge_contextvars,
                structlog.stdlib.add_log_level,
                structlog.stdlib.add_logger_name,
                structlog.stdlib.ExtraAdder(),
                structlog.processors.TimeStamper(fmt="iso", utc=True, key="time"),
            ],
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                *_renderers(development, stream),
                _without_secrets,
            ],
        )
    )
    return handler


def _renderers(development: bool, stream: TextIO) -> list[Processor]:
    if development:
        plain = structlog.dev.plain_traceback
        return [
            _truncate_values,
            structlog.dev.ConsoleRenderer(
                colors=stream.isatty(), timestamp_key="time", exception_formatter=plain
            ),
        ]
    return [
        structlog.processors.format_exc_info,
        _truncate_values,
        structlog.processors.JSONRenderer(ensure_ascii=False),
    ]


def _truncate_values(_: WrappedLogger, __: str, line: EventDict) -> EventDict:
    """Shorten long values, because an error message may quote a client's entire input."""
    return {name: truncate_middle(value) if isinstance(value, str) else value for name, value in line.items()}


def _without_secrets(_: WrappedLogger, __: str, line: EventDict) -> ProcessorReturnValue:
    """Redact secrets in the rendered line. Must be the last processor."""
    return redact_secrets(str(line))
