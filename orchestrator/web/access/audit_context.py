"""Who asks for what, as the audit log and the bounds need to know it.

``audit_as`` says who is at work; it travels with the request by a context variable, so that no service can
forget to hand it on. What the worker does by itself is no attempt of anybody and leaves no rows.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from contracts.audit.log import AuditEntry, AuditOutcome
from orchestrator.common.correlation import new_correlation_id

ANONYMOUS, NO_ROLE = "anonymous", "none"

_MAX_TEXT = 200


@dataclass(frozen=True)
class AuditAction:
    """What somebody asks for, as far as it is known when it is recorded."""

    operation: str
    correlation_id: str
    task: int | None = None
    round: int | None = None
    node: str | None = None
    body_digest: str | None = None


@dataclass
class AuditContext:
    """A request or a command at work: who it is by, and why it was refused, are found out on the way.

    ``account`` is whom bounds count: the address, until somebody is known.
    """

    action: Callable[[], AuditAction]
    principal: str = ANONYMOUS
    role: str = NO_ROLE
    reason: str | None = None
    account: str = "here"

    @property
    def is_anonymous(self) -> bool:
        """Whether nobody is known yet. The role tells, not the name: who makes a token names it at will."""
        return self.role == NO_ROLE

    def entry(self, outcome: AuditOutcome, now_unix_s: int) -> AuditEntry:
        """What the log says of it."""
        action = self.action()
        return AuditEntry(
            time_unix_s=now_unix_s,
            principal=self.principal[:_MAX_TEXT],
            role=self.role[:_MAX_TEXT],
            operation=action.operation[:_MAX_TEXT],
            task=action.task,
            round=action.round,
            node=action.node,
            outcome=outcome,
            reason=self.reason if outcome == "refused" else None,
            correlation_id=action.correlation_id[:_MAX_TEXT],
            body_digest=action.body_digest,
        )


def build_local_context(operation: str) -> AuditContext:
    """A command on the hub's own machine, by whoever runs it there."""
    action = AuditAction(operation, new_correlation_id())
    return AuditContext(lambda: action, f"uid {os.geteuid()}", "host")


current_audit_context: ContextVar[AuditContext | None] = ContextVar("audited_attempt", default=None)


@contextmanager
def audit_as(attempt: AuditContext) -> Iterator[AuditContext]:
    """Record what is done within the block as this attempt's."""
    token = current_audit_context.set(attempt)
    try:
        yield attempt
    finally:
        current_audit_context.reset(token)


def identify(principal: str, role: str, account: str | None = None) -> None:
    """Say who the attempt at hand is by; nothing happens where none is."""
    attempt = current_audit_context.get()
    if attempt is not None:
        attempt.principal, attempt.role, attempt.account = principal, role, account or f"{role}:{principal}"


def get_quota_account() -> tuple[str, bool]:
    """Whom bounds count for the attempt at hand, and whether that is somebody known."""
    attempt = current_audit_context.get()
    return ("here", True) if attempt is None else (attempt.account, not attempt.is_anonymous)


def set_refusal_reason(reason: str) -> None:
    """Say why the attempt at hand is refused; nothing happens where none is."""
    attempt = current_audit_context.get()
    if attempt is not None:
        attempt.reason = reason
