"""Database table for the causes of absences."""

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Address, Record


class AbsenceNote(Record):
    """Why a drawn node has not completed a phase, as reported by the round coordinator."""

    __tablename__ = "absence_notes"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    phase: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    reason: Mapped[str] = mapped_column(String(40))
    since_unix_s: Mapped[int]
