"""Spans around what takes time; nothing happens, and nothing is imported, until a process sets a tracer."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

Attribute = str | int | Sequence[str] | Sequence[int]


_tracer: "Tracer | None" = None


def set_tracer(tracer: "Tracer | None") -> None:
    """Where this process's spans go from now on."""
    global _tracer
    _tracer = tracer


@contextmanager
def span(name: str, attributes: Mapping[str, Attribute]) -> Iterator[None]:
    """The block as a span."""
    if _tracer is None:
        yield
        return
    with _tracer.start_as_current_span(name, attributes=attributes):
        yield
