"""REST endpoints for reporting aggregates, and for reading how they compare with the chain's."""

from http import HTTPStatus

from fastapi import APIRouter

from contracts.api.rounds import AggregateChecksResponse
from contracts.digests import Digest
from orchestrator.chain.projection.lookups import require_round, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import build_state_key
from orchestrator.rounds.aggregates.queries import AggregateRepository
from orchestrator.rounds.aggregates.tables import AggregateRecord
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body
from orchestrator.web.paths import RoundInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks/{task}", tags=["rounds"], route_class=AuthenticatedRoute)


class AggregateReport(Body):
    """An aggregate's digest, or zero if there is no valid one, and a hash of what it was computed from."""

    inputs_digest: Digest
    digest: Digest


@router.get("/aggregate-checks")
def get_aggregate_checks(task: TaskInPath, services: ServicesDep, _: Caller) -> AggregateChecksResponse:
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
    task: TaskInPath, round_number: RoundInPath, request: AggregateReport, services: ServicesDep, _: Caller
) -> None:
    """Report the aggregate that the round coordinator computed, replacing an earlier report.

    If the round is or becomes final with another model, the hub halts the task and raises an alert.
    """
    with services.database.write() as unit:
        key = build_state_key(require_round(unit, task, round_number))
        known = unit.get(AggregateRecord, key)
        if known is None or (known.inputs_digest, known.digest) != (request.inputs_digest, request.digest):
            unit.merge(AggregateRecord(key, request.inputs_digest, request.digest, is_announced=False))
