"""REST endpoints for the points and faults of closed rounds."""

from functools import partial
from operator import attrgetter

from fastapi import APIRouter

from collegium.web.keyset import Page
from collegium.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.ledger import FaultResponse, PointsResponse
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.rounds.responses import build_fault_response
from orchestrator.web.authorization import AuthenticatedRoute
from orchestrator.web.paths import NodeInQuery, TaskInQuery
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1", tags=["ledger"], route_class=AuthenticatedRoute)
_sort_key = attrgetter("task", "round", "node")


@router.get("/points")
def list_points(
    services: ServicesDep, paging: PagingDep, task: TaskInQuery = None, node: NodeInQuery = None
) -> ListPage[PointsResponse]:
    """List the reward points for training and voting by task, round and node, in thousandths of a point."""
    with services.database.read() as unit:
        found = unit[ProjectionRepository].results(
            "points", paging.after(int, int, str) or (), paging.limit + 1, task, node
        )
    return paging.respond(Page.from_rows(found, paging.limit, _sort_key).map(PointsResponse.from_source))


@router.get("/faults")
def list_faults(
    services: ServicesDep, paging: PagingDep, task: TaskInQuery = None, node: NodeInQuery = None
) -> ListPage[FaultResponse]:
    """List faults and their fines by task, round and node.

    A fault is a node's failure in a round: a missing message, an unrevealed vote or a broken file.
    """
    with services.database.read() as unit:
        found = unit[ProjectionRepository].results(
            "fault", paging.after(int, int, str) or (), paging.limit + 1, task, node
        )
        return paging.respond(
            Page.from_rows(found, paging.limit, _sort_key).map(partial(build_fault_response, unit))
        )
