"""Notes of who did not answer, in a table."""

from collections.abc import Sequence

from sqlalchemy import String, delete, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from contracts.absence import AbsenceReason
from contracts.phase import Phase
from orchestrator.database.models import Address, Base
from orchestrator.domain.absences import AbsenceNote


class AbsenceNoteRow(Base):
    """A note: what kept a node in a phase of a round."""

    __tablename__ = "absence_notes"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    phase: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    reason: Mapped[str] = mapped_column(String(40))
    since_unix_s: Mapped[int]


class AbsenceRepository:
    """Notes by round and phase."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def of_round(self, task: int, round_number: int) -> dict[Phase, tuple[AbsenceNote, ...]]:
        """All notes of a round, by node."""
        return self.of_rounds(task, round_number, round_number).get(round_number, {})

    def of_rounds(self, task: int, first: int, last: int) -> dict[int, dict[Phase, tuple[AbsenceNote, ...]]]:
        """The same for each round from ``first`` to ``last`` that has notes."""
        rows = self._session.scalars(
            select(AbsenceNoteRow)
            .where(AbsenceNoteRow.task == task, AbsenceNoteRow.round.between(first, last))
            .order_by(AbsenceNoteRow.phase, AbsenceNoteRow.node)
        )
        by_round: dict[int, dict[Phase, tuple[AbsenceNote, ...]]] = {}
        for row in rows:
            notes = by_round.setdefault(row.round, {})
            note = AbsenceNote(row.node, AbsenceReason(row.reason), row.since_unix_s)
            notes[Phase(row.phase)] = (*notes.get(Phase(row.phase), ()), note)
        return by_round

    def replace(self, task: int, round_number: int, phase: Phase, notes: Sequence[AbsenceNote]) -> None:
        """Have these notes of a phase, and no others."""
        self._session.execute(
            delete(AbsenceNoteRow).where(
                AbsenceNoteRow.task == task,
                AbsenceNoteRow.round == round_number,
                AbsenceNoteRow.phase == int(phase),
            )
        )
        self._session.add_all(
            AbsenceNoteRow(
                task=task,
                round=round_number,
                phase=int(phase),
                node=note.node,
                reason=note.reason.value,
                since_unix_s=note.since_unix_s,
            )
            for note in notes
        )
        self._session.flush()
