"""OpenTelemetry spans that are no-ops, and import nothing, until a tracer is set."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

Attribute = str | int | Sequence[str] | Sequence[int]


_tracer: "Tracer | None" = None


def set_tracer(tracer: "Tracer | None") -> None:
    """Set this process's tracer; None turns tracing off."""
    global _tracer
    _tracer = tracer


def span(name: str, attributes: Mapping[str, Attribute]) -> AbstractContextManager[object]:
    """Trace the enclosed block as a span, if tracing is on."""
    return nullcontext() if _tracer is None else _tracer.start_as_current_span(name, attributes=attributes)
