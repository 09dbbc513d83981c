"""REST endpoints for reading and reporting absences."""

from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import Field, field_validator
from sqlalchemy import delete

from contracts.api.absences import AbsenceList, WorkingPhase
from contracts.api.base import NonNegativeInt
from contracts.protocol.absence import AbsenceReason
from contracts.protocol.messages import Address
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.lookups import require_drawn, require_round
from orchestrator.chain.projection.state import RoundState
from orchestrator.database import UnitOfWork
from orchestrator.rounds.absences.responses import build_absences, load_absence_notes
from orchestrator.rounds.absences.tables import AbsenceNote
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body
from orchestrator.web.paths import RoundInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks/{task}/rounds", tags=["rounds"], route_class=AuthenticatedRoute)

_MAX_DRAWN = 256


class AbsenceNoteBody(Body):
    """Why a node has not submitted its message, and since when."""

    node: Address
    reason: AbsenceReason
    since_unix_s: NonNegativeInt


class AbsenceNotes(Body):
    """All absences in one phase, at most one per node."""

    items: Annotated[tuple[AbsenceNoteBody, ...], Field(max_length=_MAX_DRAWN)]

    @field_validator("items")
    @classmethod
    def _one_for_a_node(cls, items: tuple[AbsenceNoteBody, ...]) -> tuple[AbsenceNoteBody, ...]:
        if len({note.node for note in items}) < len(items):
            raise ValueError("two notes are about the same node")
        return items


@router.get("/{round_number}/absences")
def list_absences(
    task: TaskInPath, round_number: RoundInPath, services: ServicesDep, _: Caller
) -> AbsenceList:
    """List the nodes that missed a phase of the round or are currently blocked, with the cause."""
    with services.database.read() as unit:
        return _absent(unit, require_round(unit, task, round_number))


@router.put("/{round_number}/absences/{phase}")
def report_absences(
    task: TaskInPath,
    round_number: RoundInPath,
    phase: Annotated[WorkingPhase, Path(description="the phase that the nodes have not completed")],
    request: AbsenceNotes,
    services: ServicesDep,
    _: Caller,
) -> AbsenceList:
    """Report which nodes have not completed a phase of a round, and why.

    The round coordinator sends this. It replaces the earlier report for that phase.
    """
    number = Phase[phase.upper()].value
    notes = [
        AbsenceNote(task, round_number, number, **note.model_dump(mode="json")) for note in request.items
    ]
    with services.database.write() as unit:
        state = require_round(unit, task, round_number)
        for note in notes:
            require_drawn(state, note.node)
        known = load_absence_notes(unit, task, round_number, round_number)
        if {note.node: note for note in known if note.phase == number} != {note.node: note for note in notes}:
            unit.execute(delete(AbsenceNote).filter_by(task=task, round=round_number, phase=number))
            unit.add_all(notes)
        return _absent(unit, state)


def _absent(unit: UnitOfWork, state: RoundState) -> AbsenceList:
    return AbsenceList(
        items=build_absences(state, load_absence_notes(unit, state.task, state.round, state.round))
    )
