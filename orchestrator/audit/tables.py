"""The tables of the audit log, its epochs, counts of refusals, and callers' usage."""

from typing import Any, Literal

from sqlalchemy import BigInteger, String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Address, Base, DigestText, Record

_ShortText = String(200)


class AuditLogRow(Base):
    """A row of the audit log, as ``contracts.audit.log.AuditRow`` has it."""

    __tablename__ = "audit_log"
    is_state = False

    number: Mapped[int] = mapped_column(BigInteger, primary_key=True, autoincrement=False)
    time_unix_s: Mapped[int]
    principal: Mapped[str] = mapped_column(_ShortText, index=True)
    role: Mapped[str] = mapped_column(_ShortText)
    operation: Mapped[str] = mapped_column(_ShortText)
    task: Mapped[int | None] = mapped_column(index=True)
    round: Mapped[int | None]
    node: Mapped[str | None] = mapped_column(Address, index=True)
    outcome: Mapped[str] = mapped_column(String(10))
    reason: Mapped[str | None] = mapped_column(_ShortText)
    correlation_id: Mapped[str] = mapped_column(_ShortText)
    body_digest: Mapped[str | None] = mapped_column(DigestText, index=True)
    # Nothing follows the same row twice, whatever the locks do: the chain cannot fork.
    previous_hash: Mapped[str] = mapped_column(DigestText, unique=True)
    hash: Mapped[str] = mapped_column(DigestText)


class RefusalCount(Record):
    """A kind of refusal, and how many of it followed the one that has a row in the log."""

    __tablename__ = "audit_refusals"
    is_state = False

    kind: Mapped[str] = mapped_column(String(64), primary_key=True)
    account: Mapped[str] = mapped_column("principal", _ShortText, index=True)
    entry: Mapped[dict[str, Any]]
    """What those that follow have in common with the first."""
    more: Mapped[int]
    since_unix_s: Mapped[int] = mapped_column(index=True)


class AuditEpoch(Record):
    """Rows whose Merkle root was given to the outbox."""

    __tablename__ = "audit_epochs"

    first: Mapped[int] = mapped_column("first_row", primary_key=True, autoincrement=False)
    last: Mapped[int] = mapped_column("last_row")
    root: Mapped[str] = mapped_column(DigestText)
    closed_unix_s: Mapped[int]


class AuditCheck(Record):
    """How far the hub's own check of the log has got, as ``AuditStateResponse`` has it; one row."""

    __tablename__ = "audit_check"
    is_state = False
    begun_unix_s: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    checked_rows: Mapped[int] = mapped_column(default=0)
    is_check_complete: Mapped[bool] = mapped_column(default=False)
    lost_rows: Mapped[int] = mapped_column(default=0)
    checked_unix_s: Mapped[int | None] = mapped_column(default=None)
    fault: Mapped[Literal["missing", "changed"] | None] = mapped_column(String(10), default=None)
    fault_row: Mapped[int | None] = mapped_column(default=None)
    known_row: Mapped[int] = mapped_column(default=0)
    known_hash: Mapped[str | None] = mapped_column(DigestText, default=None)
    """Of the newest row that any pass has seen: no later pass finds the log whole without it."""


class UsageRow(Base):
    """What a caller changed and stored in a day."""

    __tablename__ = "daily_usage"
    is_state = False

    account: Mapped[str] = mapped_column(String(250), primary_key=True)
    day: Mapped[int]
    changes: Mapped[int]
    stored_bytes: Mapped[int]
