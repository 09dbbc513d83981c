"""Keeps what the conductor notes of nodes that do not answer, and shows who did not take part in a round."""

from collections.abc import Sequence
from dataclasses import dataclass

from contracts.phase import Phase
from orchestrator.database import Records, Unit
from orchestrator.domain.absences import Absence, AbsenceNote, absences
from orchestrator.domain.errors import NotDrawn, NotFound
from orchestrator.domain.state import RoundState


@dataclass(frozen=True)
class AbsenceService:
    """Notes of a round are at most one for each drawn node and phase."""

    records: Records

    def of_round(self, task: int, round_number: int) -> tuple[Absence, ...]:
        """Who did not take part in a round, by phase. Raises NotFound."""
        with self.records.read() as unit:
            return absences(_round(unit, task, round_number), unit.absences.of_round(task, round_number))

    def note(
        self, task: int, round_number: int, phase: Phase, notes: Sequence[AbsenceNote]
    ) -> tuple[Absence, ...]:
        """Replace the notes of a phase; who did not take part in the round.

        Raises:
            NotFound: there is no such round. NotDrawn: a node has no seat in it.
        """
        with self.records.write() as unit:
            state = _round(unit, task, round_number)
            for note in notes:
                if note.node not in state.drawn:
                    raise NotDrawn(f"{note.node} is not drawn in round {round_number} of task {task}")
            known = unit.absences.of_round(task, round_number)
            if {note.node: note for note in known.get(phase, ())} != {note.node: note for note in notes}:
                unit.absences.replace(task, round_number, phase, notes)
            return absences(state, unit.absences.of_round(task, round_number))


def _round(unit: Unit, task: int, round_number: int) -> RoundState:
    state = unit.projection.round(task, round_number)
    if state is None:
        raise NotFound(f"task {task} has no round {round_number}")
    return state
