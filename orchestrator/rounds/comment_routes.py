"""REST endpoints for comments on tasks and faults."""

from typing import Annotated

from fastapi import APIRouter, Query

from contracts.api.base import ListPage
from contracts.api.rounds import CommentResponse
from orchestrator.rounds.comments import CommentRequest, CommentService, load_comments
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.paths import NodeInPath, RoundInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks/{task}", tags=["comments"], route_class=AuthenticatedRoute)

_FAULT = "/rounds/{round_number}/faults/{node}"
OfRound = Annotated[int, Query(alias="round", ge=0, lt=1 << 32, description="0 for the task itself")]


@router.get("/comments")
def list_comments(
    task: TaskInPath, services: ServicesDep, caller: CurrentPrincipal, number: OfRound = 0
) -> ListPage[CommentResponse]:
    """List the comments on a task or one of its rounds. Operators see only their own network's."""
    with services.database.read() as unit:
        return ListPage(items=tuple(load_comments(unit, caller, [(task, number)])), next_cursor=None)


@router.put("/refusals/{node}")
def decline_task(
    task: TaskInPath,
    node: NodeInPath,
    request: CommentRequest,
    services: ServicesDep,
    caller: CurrentPrincipal,
) -> CommentResponse:
    """Record why the operator's own network declines a task. It can still approve later."""
    return services[CommentService].add(caller, "declined", (task, 0, node), request)


@router.put(_FAULT + "/explanation")
def explain_fault(
    task: TaskInPath,
    round_number: RoundInPath,
    node: NodeInPath,
    request: CommentRequest,
    services: ServicesDep,
    caller: CurrentPrincipal,
) -> CommentResponse:
    """Add a comment that explains a fault of the operator's own network, such as a missed deadline."""
    return services[CommentService].add(caller, "explained", (task, round_number, node), request)


@router.put(_FAULT + "/ruling")
def uphold_fault(
    task: TaskInPath,
    round_number: RoundInPath,
    node: NodeInPath,
    request: CommentRequest,
    services: ServicesDep,
    caller: CurrentPrincipal,
) -> CommentResponse:
    """Record why a node's fault in a round, such as a missed deadline, is not excused.

    Waiving its fine instead takes a governance action.
    """
    return services[CommentService].add(caller, "upheld", (task, round_number, node), request)
