"""Helpers that identify intents in log entries."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from structlog.contextvars import bound_contextvars

from orchestrator.chain.outbox.rules import Intent, call_kind


@contextmanager
def log_context(*intents: Intent) -> Iterator[None]:
    """Add these outbox entries' IDs and correlation IDs to everything logged in the `with` block."""
    facts: dict[str, object] = {}
    if len(intents) == 1:
        (intent,) = intents
        facts = {"intent": intent.id, "kind": call_kind(intent.call), "correlation_id": intent.correlation_id}
    elif intents:
        facts = {"intents": [each.id for each in intents]}
        facts["correlation_ids"] = [each.correlation_id for each in intents]
    with bound_contextvars(**facts):
        yield


def describe_intents(intents: Sequence[Intent]) -> str:
    """Describe outbox entries for a log: the first one's ID and idempotency key, and how many follow."""
    more = f" and {len(intents) - 1} more" if len(intents) > 1 else ""
    return f"intent {intents[0].id} ({intents[0].key}){more}"
