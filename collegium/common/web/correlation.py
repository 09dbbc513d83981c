"""Correlation ids, which link a request or worker decision to its log lines and outbox entries."""

import uuid

from structlog.contextvars import bind_contextvars, clear_contextvars, get_contextvars

MAX_ID_LENGTH = 64
_NAME = "correlation_id"


def new_correlation_id() -> str:
    """Return a new random correlation id."""
    return uuid.uuid4().hex


def correlation_id() -> str | None:
    """Return the current context's correlation id, or None if it has none."""
    found: str | None = get_contextvars().get(_NAME)
    return found


def set_correlation_id(identifier: str) -> None:
    """Clear the current logging context and bind it to a correlation id."""
    clear_contextvars()
    bind_contextvars(**{_NAME: identifier})
