"""What waits for a decision, and what is degraded; in codes and figures, for pages in any language."""

from typing import Literal

from contracts.api.base import Answer

DecisionKind = Literal[
    "action", "enrolment", "fine", "withdrawal", "approvals", "paused", "asked", "own_fine", "own_certificate"
]
"""The last three wait for a network's operator, the others for the admin."""
TroubleKind = Literal[
    "chain", "endpoint", "audit", "notice", "late", "coordinator", "webhook", "silent", "site", "certificate"
]


class Concern(Answer):
    """One thing that needs attention.

    ``number`` is that of the enrolment, withdrawal or webhook; of ``approvals`` the seats that lack, of an
    ``order`` the signatures, of ``audit`` the row. ``subject`` is a name, or an order's digest. ``detail`` is
    an ailment, an order's kind, or an English sentence of the hub.
    """

    kind: DecisionKind | TroubleKind
    task: int | None = None
    round: int | None = None
    node: str | None = None
    number: int | None = None
    subject: str | None = None
    detail: str | None = None
    since_unix_s: int | None = None
    until_unix_s: int | None = None


class OverviewResponse(Answer):
    """As the caller may see it. Of the decisions, what ends first comes first; of the troubles, the worst."""

    decisions: tuple[Concern, ...]
    troubles: tuple[Concern, ...]
