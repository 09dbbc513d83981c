"""What the log's lines say of the intents that they are about."""

from collections.abc import Iterator
from contextlib import contextmanager

from structlog.contextvars import bound_contextvars

from orchestrator.outbox.rules import Intent, call_kind


@contextmanager
def about(*intents: Intent) -> Iterator[None]:
    """The log's lines in the block are about one intent or several, and so about what caused them."""
    facts: dict[str, object] = {}
    if len(intents) == 1:
        (intent,) = intents
        facts = {"intent": intent.id, "kind": call_kind(intent.call), "correlation_id": intent.correlation_id}
    elif intents:
        facts = {"intents": [each.id for each in intents]}
        facts["correlation_ids"] = [each.correlation_id for each in intents]
    with bound_contextvars(**facts):
        yield
