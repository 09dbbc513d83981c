"""Remarks: a network declines a task or explains a fault, an admin upholds a fault."""

from typing import Annotated

from fastapi import APIRouter, Query

from contracts.api.base import ListPage
from contracts.api.comments import CommentResponse
from orchestrator.rounds.comments.service import CommentRequest, CommentService, load_comments
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.paths import NodeInPath, RoundInPath, TaskInPath
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1/tasks/{task}", tags=["comments"], route_class=AuthenticatedRoute)

_FAULT = "/rounds/{round_number}/faults/{node}"
OfRound = Annotated[int, Query(alias="round", ge=0, lt=1 << 32, description="0 for the task itself")]


@router.get("/comments")
def list_comments(
    task: TaskInPath, services: ServicesOfApp, caller: Caller, number: OfRound = 0
) -> ListPage[CommentResponse]:
    """The comments on a task or on one of its rounds, all on one page; an operator sees its network's."""
    with services.database.read() as unit:
        return ListPage(items=tuple(load_comments(unit, caller, [(task, number)])), next_cursor=None)


@router.put("/refusals/{node}")
def decline_task(
    task: TaskInPath, node: NodeInPath, request: CommentRequest, services: ServicesOfApp, caller: Caller
) -> CommentResponse:
    """Say why the operator's own network does not take part. It can still approve later."""
    return services[CommentService].decline(caller, task, node, request)


@router.put(_FAULT + "/explanation")
def explain_fault(
    task: TaskInPath,
    round_number: RoundInPath,
    node: NodeInPath,
    request: CommentRequest,
    services: ServicesOfApp,
    caller: Caller,
) -> CommentResponse:
    """Say what kept the operator's own network."""
    return services[CommentService].comment_on_fault(caller, "explained", (task, round_number, node), request)


@router.put(_FAULT + "/ruling")
def uphold_fault(
    task: TaskInPath,
    round_number: RoundInPath,
    node: NodeInPath,
    request: CommentRequest,
    services: ServicesOfApp,
    caller: Caller,
) -> CommentResponse:
    """Say why a fault stands. To waive its fine is an order of the council."""
    return services[CommentService].comment_on_fault(caller, "upheld", (task, round_number, node), request)
