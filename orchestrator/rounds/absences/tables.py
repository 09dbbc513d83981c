"""The table of notes of who did not answer."""

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Address, Record


class AbsenceNote(Record):
    """What kept a drawn node in a phase of a round, and since when, as the coordinator saw it."""

    __tablename__ = "absence_notes"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    phase: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    reason: Mapped[str] = mapped_column(String(40))
    since_unix_s: Mapped[int]
