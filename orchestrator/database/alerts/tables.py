"""The table of what the hub's admin should know."""

from sqlalchemy import Text, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from orchestrator.database.base import Record

SUBJECTS = ("approvals", "certificates", "coordinator", "disk", "gas", "nodes", "tokens")


class AlertRecord(Record):
    """What is wrong with a subject, or soon will be. Anybody may read it, so it names no file."""

    __tablename__ = "alerts"

    subject: Mapped[str] = mapped_column(Text, primary_key=True)
    message: Mapped[str] = mapped_column(Text)


def load_alerts(unit: Session) -> dict[str, str]:
    """The sentences by subject."""
    return {
        each.subject: each.message for each in unit.scalars(select(AlertRecord).order_by(AlertRecord.subject))
    }
