"""The audit log's epochs and the words for what is searched in it; its format is ``contracts.audit``."""

from dataclasses import dataclass

from contracts.audit import AuditOutcome


@dataclass(frozen=True)
class AuditFilter:
    """Which rows are looked for; None means any."""

    principal: str | None = None
    operation: str | None = None
    outcome: AuditOutcome | None = None
    task: int | None = None
    node: str | None = None


ANY_ROW = AuditFilter()


@dataclass(frozen=True)
class AuditEpoch:
    """Rows that are anchored together, from the first to the last, and their Merkle root."""

    first: int
    last: int
    root: str
    closed_unix_s: int
