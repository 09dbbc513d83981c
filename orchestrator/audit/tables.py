"""Database tables for the audit log's epochs and integrity check, and for daily usage."""

from typing import Literal

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import Base, DataclassTable, DigestText


class AuditEpoch(DataclassTable):
    """A range of rows whose Merkle root has been queued for the chain."""

    __tablename__ = "audit_epochs"

    first: Mapped[int] = mapped_column("first_row", primary_key=True, autoincrement=False)
    last: Mapped[int] = mapped_column("last_row")
    root: Mapped[str] = mapped_column(DigestText)
    closed_unix_s: Mapped[int]


class AuditCheckProgress(DataclassTable):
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
