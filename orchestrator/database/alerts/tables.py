"""Database table for operational alerts."""

from sqlalchemy import Text, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from orchestrator.database.base import Record

SUBJECTS = ("approvals", "certificates", "coordinator", "disk", "gas", "nodes", "tokens")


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
