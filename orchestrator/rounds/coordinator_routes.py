"""REST endpoints for what a round's coordinator reports: absences and aggregates."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import Field, field_validator
from sqlalchemy import delete

from contracts.api.lifecycle import ABSENCE_CAUSES, DetailedWait, WaitList, WorkingPhase, parse_absence_cause
from contracts.api.rounds import AggregateChecksResponse, VoterMetric
from contracts.digests import Digest
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.lookups import require_drawn, require_round, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import build_state_key
from orchestrator.rounds.absences import load_absence_notes, load_absences
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.rounds.tables import AbsenceNote, AggregateRecord
from orchestrator.web.authorization import AuthenticatedRoute
from orchestrator.web.bodies import Body
from orchestrator.web.paths import RoundInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks/{task}", tags=["rounds"], route_class=AuthenticatedRoute)

_MAX_DRAWN = 256


class AbsenceReport(Body):
    """The waits for the networks that are absent from one phase. Only node, cause and start are stored."""

    items: Annotated[tuple[DetailedWait, ...], Field(max_length=_MAX_DRAWN)]

    @field_validator("items")
    @classmethod
    def _check_items(cls, items: tuple[DetailedWait, ...]) -> tuple[DetailedWait, ...]:
        if any(each.node is None or each.cause not in ABSENCE_CAUSES for each in items):
            raise ValueError(f"each wait needs a node, and one of the causes {', '.join(ABSENCE_CAUSES)}")
        if len({each.node for each in items}) < len(items):
            raise ValueError("two waits are about the same node")
        return items


@router.get("/rounds/{round_number}/absences")
def list_absences(task: TaskInPath, round_number: RoundInPath, services: ServicesDep) -> WaitList:
    """List the nodes that missed a phase of the round or are currently blocked, with the cause."""
    with services.database.read() as unit:
        return WaitList(items=load_absences(unit, require_round(unit, task, round_number)))


@router.put("/rounds/{round_number}/absences/{phase}")
def report_absences(
    task: TaskInPath,
    round_number: RoundInPath,
    phase: Annotated[WorkingPhase, Path(description="the phase that the nodes have not completed")],
    request: AbsenceReport,
    services: ServicesDep,
) -> WaitList:
    """Report which nodes have not completed a phase of a round, and why.

    The round coordinator sends this. It replaces the earlier report for that phase.
    """
    number = Phase[phase.upper()].value
    notes = [
        AbsenceNote(
            task, round_number, number, str(each.node), parse_absence_cause(each.cause), each.since_unix_s
        )
        for each in request.items
    ]
    with services.database.write() as unit:
        state = require_round(unit, task, round_number)
        for note in notes:
            require_drawn(state, note.node)
        known = load_absence_notes(unit, task, round_number, round_number)
        if {note.node: note for note in known if note.phase == number} != {note.node: note for note in notes}:
            unit.execute(delete(AbsenceNote).filter_by(task=task, round=round_number, phase=number))
            unit.add_all(notes)
        return WaitList(items=load_absences(unit, state))


class AggregateReport(Body):
    """An aggregate's digest, or zero if there is no valid one, and a hash of what it was computed from."""

    inputs_digest: Digest
    digest: Digest
    voter_metric: VoterMetric | None = None


@router.get("/aggregate-checks")
def get_aggregate_checks(task: TaskInPath, services: ServicesDep) -> AggregateChecksResponse:
    """Get whether the models on chain are the aggregates that the hub computed."""
    with services.database.read() as unit:
        require_task(unit, task)
        aggregates = unit[AggregateRepository]
        return AggregateChecksResponse(
            forged_round=aggregates.forged_rounds.get(task),
            unchecked_rounds=tuple(aggregates.list_unchecked(unit[ProjectionRepository].final_rounds(task))),
        )


@router.put("/rounds/{round_number}/aggregate", status_code=HTTPStatus.NO_CONTENT)
def report_aggregate(
    task: TaskInPath, round_number: RoundInPath, request: AggregateReport, services: ServicesDep
) -> None:
    """Report the aggregate that the round coordinator computed, replacing an earlier report.

    If the round is or becomes final with another model, the hub halts the task.
    """
    with services.database.write() as unit:
        key = build_state_key(require_round(unit, task, round_number))
        known = unit.get(AggregateRecord, key)
        if known is None or (known.inputs_digest, known.digest) != (request.inputs_digest, request.digest):
            known = unit.merge(AggregateRecord(key, request.inputs_digest, request.digest))
        if request.voter_metric:
            known.voter_metric = request.voter_metric.model_dump()
