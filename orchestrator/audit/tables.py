"""Database tables for the audit log, its epochs, refusal counts and daily usage."""

from typing import Any, Literal

from sqlalchemy import BigInteger, String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Address, Base, DigestText, Record

_ShortText = String(200)


class AuditLogRow(Base):
    """A stored `contracts.audit.log.AuditRow`."""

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
    # Unique, so that the hash chain cannot fork even if locking fails.
    previous_hash: Mapped[str] = mapped_column(DigestText, unique=True)
    hash: Mapped[str] = mapped_column(DigestText)


class RefusalCount(Record):
    """The number of repeats of one kind of refusal since its audit row."""

    __tablename__ = "audit_refusals"
    is_state = False

    kind: Mapped[str] = mapped_column(String(64), primary_key=True)
    account: Mapped[str] = mapped_column("principal", _ShortText, index=True)
    entry: Mapped[dict[str, Any]]
    """The fields that all refusals of this kind share."""
    more: Mapped[int]
    since_unix_s: Mapped[int] = mapped_column(index=True)


class AuditEpoch(Record):
    """A range of rows whose Merkle root has been queued for the chain."""

    __tablename__ = "audit_epochs"

    first: Mapped[int] = mapped_column("first_row", primary_key=True, autoincrement=False)
    last: Mapped[int] = mapped_column("last_row")
    root: Mapped[str] = mapped_column(DigestText)
    closed_unix_s: Mapped[int]


class AuditCheck(Record):
    """The single row that holds the progress of the integrity check. See `AuditStateResponse`."""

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
    """Hash of the newest row that any pass has seen, so that a later pass notices truncation."""


class UsageRow(Base):
    """An account's changes and uploaded bytes on one day."""

    __tablename__ = "daily_usage"
    is_state = False

    account: Mapped[str] = mapped_column(String(250), primary_key=True)
    day: Mapped[int]
    changes: Mapped[int]
    stored_bytes: Mapped[int]
