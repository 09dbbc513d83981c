"""Database tables for the worker's lease, and for its alerts, such as expiring certificates or low gas."""

from sqlalchemy import String, Text, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from orchestrator.database.base import Record

ONLY_ROW = 1
"""The primary key of the lease."""
SUBJECTS = ("approvals", "certificates", "coordinator", "disk", "gas", "nodes", "tokens")


class Lease(Record):
    """The single row that holds the lease's owner, fencing token and expiry."""

    __tablename__ = "worker_lease"

    # A factory, because ``merge`` does not see a plain default.
    id: Mapped[int] = mapped_column(
        primary_key=True, autoincrement=False, default_factory=lambda: ONLY_ROW, kw_only=True
    )
    holder: Mapped[str] = mapped_column(String(100))
    fence: Mapped[int]
    expires_unix_s: Mapped[int]


class AlertRecord(Record):
    """The current alert on one subject. It is public through `/readyz`, so it must not contain paths."""

    __tablename__ = "alerts"

    subject: Mapped[str] = mapped_column(Text, primary_key=True)
    message: Mapped[str] = mapped_column(Text)


def load_alerts(unit: Session) -> dict[str, str]:
    """Return the hub's current maintenance alerts, as messages keyed by subject, such as `disk`."""
    return {
        each.subject: each.message for each in unit.scalars(select(AlertRecord).order_by(AlertRecord.subject))
    }
