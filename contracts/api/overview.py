"""Schemas for pending decisions and operational problems, as language-neutral codes."""

from typing import Literal

from contracts.api.base import ResponseModel
from contracts.api.lifecycle import Party

DecisionKind = Literal[
    "action",
    "enrolment",
    "fine",
    "withdrawal",
    "approvals",
    "paused",
    "approval_requested",
    "own_fine",
    "own_certificate",
]
"""The last three are decided by a network's operator, the others by the admin."""
ProblemKind = Literal[
    "forged",
    "chain",
    "endpoint",
    "audit",
    "maintenance",
    "stalled",
    "coordinator",
    "silent",
    "site",
    "certificate",
]


class Alert(ResponseModel):
    """A pending decision or an operational problem.

    `number` depends on `kind`: the id of the enrolment or withdrawal; the missing seats for
    `approvals`; the missing signatures for `action`; the row for `audit`. `subject` is a name or a governance
    action's digest. `detail` is a site's problem code, an action's kind, or an English message. For
    `stalled`, it is the cause of the task's oldest obstacle, and `party` is whom the task waits for.
    """

    kind: DecisionKind | ProblemKind
    task: int | None = None
    round: int | None = None
    node: str | None = None
    party: Party | None = None
    number: int | None = None
    subject: str | None = None
    detail: str | None = None
    since_unix_s: int | None = None
    until_unix_s: int | None = None


class OverviewResponse(ResponseModel):
    """The alerts visible to the caller. Decisions are sorted by deadline, problems by severity."""

    decisions: tuple[Alert, ...]
    problems: tuple[Alert, ...]
