"""The caller and operation of the current request, for the audit log and for quotas.

The context travels in a context variable, so no service can forget to pass it on. The worker's own activity
has no context and is not audited.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any

from collegium.common.web.correlation import new_correlation_id
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.audit.log import AuditEntry, AuditOutcome

ANONYMOUS, NO_ROLE = "anonymous", "none"

_MAX_TEXT = 200


@dataclass(frozen=True)
class AuditAction:
    """The operation that a caller requested, and its subjects."""

    operation: str
    correlation_id: str
    task: int | None = None
    round: int | None = None
    node: str | None = None
    body_digest: str | None = None


@dataclass
class AuditContext:
    """A request or command in progress. Its caller and refusal reason are filled in as they become known.

    `account` is the key for quotas: the client's address until the caller is authenticated.
    """

    action: Callable[[], AuditAction]
    principal: str = ANONYMOUS
    role: str = NO_ROLE
    reason: str | None = None
    account: str = "here"
    subject: str | None = None
    details: dict[str, Any] = field(default_factory=dict)
    """Values of `action` that only the service knows."""

    @property
    def is_anonymous(self) -> bool:
        """Whether the caller is unauthenticated. Checks the role, since a token can be given any name."""
        return self.role == NO_ROLE

    def entry(self, outcome: AuditOutcome, now_unix_s: int) -> AuditEntry:
        """Build the audit log entry for this request."""
        action = replace(self.action(), **self.details)
        return AuditEntry(
            time_unix_s=now_unix_s,
            principal=self.principal[:_MAX_TEXT],
            role=self.role[:_MAX_TEXT],
            operation=action.operation[:_MAX_TEXT],
            task=action.task,
            round=action.round,
            node=action.node,
            outcome=outcome,
            reason=self.reason if outcome == "refused" else self.subject,
            correlation_id=action.correlation_id[:_MAX_TEXT],
            body_digest=action.body_digest,
        )


def build_local_context(operation: str) -> AuditContext:
    """Build the caller and operation to record in the audit log for a command on the API's own machine.

    The caller is the current Unix user, with the role `host`.
    """
    action = AuditAction(operation, new_correlation_id())
    return AuditContext(lambda: action, f"uid {os.geteuid()}", "host")


current_audit_context: ContextVar[AuditContext | None] = ContextVar("audited_attempt", default=None)


@contextmanager
def audit_as(attempt: AuditContext) -> Iterator[AuditContext]:
    """Attribute the block's changes, in the audit log, to the caller and operation in `attempt`."""
    token = current_audit_context.set(attempt)
    try:
        yield attempt
    finally:
        current_audit_context.reset(token)


def set_audit_caller(principal: str, role: str, account: str | None = None) -> None:
    """Record the current request's authenticated caller for the audit log; do nothing outside a request.

    Args:
        principal: The caller's name.
        role: The caller's role.
        account: The name under which its usage limits are counted; defaults to `role:principal`.
    """
    attempt = current_audit_context.get()
    if attempt is not None:
        attempt.principal, attempt.role, attempt.account = principal, role, account or f"{role}:{principal}"


def set_audit_subject(name: str | None, **details: object) -> None:
    """Record what the current request changes; do nothing outside a request.

    Args:
        name: The name of the user, token, network or task, if it has one.
        **details: Fields of `AuditAction` to replace. None or too large a number changes nothing.
    """
    if (attempt := current_audit_context.get()) is not None:
        attempt.subject = name[:_MAX_TEXT] if name else attempt.subject
        attempt.details |= {key: value for key, value in details.items() if _can_record(value)}


def _can_record(value: object) -> bool:
    return abs(value) <= MAX_SAFE_INTEGER if isinstance(value, int) else value is not None


def get_quota_account() -> tuple[str, bool]:
    """Return the name under which the current caller's usage limits are counted, and if it is authenticated.

    For an unauthenticated client, the name is its IP address. Outside a request or command, the result is
    `("here", True)`.
    """
    attempt = current_audit_context.get()
    return ("here", True) if attempt is None else (attempt.account, not attempt.is_anonymous)


def set_refusal_reason(reason: str) -> None:
    """Record for the audit log why the current request was refused; do nothing outside a request."""
    attempt = current_audit_context.get()
    if attempt is not None:
        attempt.reason = reason
