"""The table of what the hub's admin should know."""

from sqlalchemy import Text, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from orchestrator.database.base import Record

SUBJECTS = ("approvals", "certificates", "coordinator", "disk", "gas", "nodes", "tokens")


class Notice(Record):
    """What is wrong with a subject, or soon will be. Anybody may read it, so it names no file."""

    __tablename__ = "notices"

    subject: Mapped[str] = mapped_column(Text, primary_key=True)
    sentence: Mapped[str] = mapped_column(Text)


def notices(unit: Session) -> dict[str, str]:
    """The sentences by subject."""
    return {each.subject: each.sentence for each in unit.scalars(select(Notice).order_by(Notice.subject))}
