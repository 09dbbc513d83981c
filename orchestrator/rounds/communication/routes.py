"""REST endpoints for reading and reporting the communication cost."""

from fastapi import APIRouter

from contracts.api.communication import CommunicationResponse
from contracts.traffic import Communication
from orchestrator.chain.projection.lookups import require_round, require_task
from orchestrator.rounds.communication.queries import load_communication, save_communication
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.paths import NodeInPath, RoundInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks/{task}", tags=["rounds"], route_class=AuthenticatedRoute)


@router.get("/communication")
def get_task_communication(task: TaskInPath, services: ServicesDep, _: Caller) -> CommunicationResponse:
    """Get the bytes that all rounds of a task transferred in both tiers, as reported by the networks."""
    with services.database.read() as unit:
        return load_communication(unit, task, 1, require_task(unit, task).rounds_requested)


@router.get("/rounds/{round_number}/communication")
def get_round_communication(
    task: TaskInPath, round_number: RoundInPath, services: ServicesDep, _: Caller
) -> CommunicationResponse:
    """Get the bytes that a round transferred in both tiers, as reported by the networks."""
    with services.database.read() as unit:
        require_round(unit, task, round_number)
        return load_communication(unit, task, round_number, round_number)


@router.put("/rounds/{round_number}/communication/{node}")
def report_communication(
    task: TaskInPath,
    round_number: RoundInPath,
    node: NodeInPath,
    request: Communication,
    services: ServicesDep,
    _: Caller,
) -> CommunicationResponse:
    """Report the bytes that a network has transferred in a round so far, and get the round's totals.

    The round coordinator passes this on from the network's node. Counts never decrease.
    """
    with services.database.write() as unit:
        save_communication(unit, require_round(unit, task, round_number), node, request)
        return load_communication(unit, task, round_number, round_number)
