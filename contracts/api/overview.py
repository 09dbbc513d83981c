"""What waits for a decision, and what is degraded; in codes and figures, for pages in any language."""

from typing import Literal

from contracts.api.base import ResponseModel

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
"""The last three wait for a network's operator, the others for the admin."""
ProblemKind = Literal[
    "chain",
    "endpoint",
    "audit",
    "maintenance",
    "late",
    "coordinator",
    "webhook",
    "silent",
    "site",
    "certificate",
]


class Alert(ResponseModel):
    """One thing that needs attention.

    ``number`` is that of the enrolment, withdrawal or webhook; of ``approvals`` the seats that lack, of an
    ``order`` the signatures, of ``audit`` the row. ``subject`` is a name, or an order's digest. ``detail`` is
    an problem, an order's kind, or an English sentence of the hub.
    """

    kind: DecisionKind | ProblemKind
    task: int | None = None
    round: int | None = None
    node: str | None = None
    number: int | None = None
    subject: str | None = None
    detail: str | None = None
    since_unix_s: int | None = None
    until_unix_s: int | None = None


class OverviewResponse(ResponseModel):
    """As the caller may see it. Of the decisions, what ends first comes first; of the problems, the worst."""

    decisions: tuple[Alert, ...]
    problems: tuple[Alert, ...]
