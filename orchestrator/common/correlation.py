"""Which request, or which of the hub's own decisions, the work at hand belongs to.

The id is kept with every intent that the work causes, and stands in every line of the log about either.
"""

import uuid

from structlog.contextvars import bind_contextvars, clear_contextvars, get_contextvars

MAX_ID_LENGTH = 64
_NAME = "correlation_id"


def new_correlation_id() -> str:
    """An id that nothing else has."""
    return uuid.uuid4().hex


def correlation_id() -> str | None:
    """The id of the work at hand; None outside of any."""
    found: str | None = get_contextvars().get(_NAME)
    return found


def set_correlation_id(identifier: str) -> None:
    """What follows in this context (a request's task, say) belongs to ``identifier`` and to nothing else."""
    clear_contextvars()
    bind_contextvars(**{_NAME: identifier})
