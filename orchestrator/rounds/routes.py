"""REST endpoints for rounds, their training reports, artifact grants, points and faults."""

from http import HTTPStatus
from typing import Literal

from fastapi import APIRouter, Depends, Response

from collegium.common.web.keyset import Page
from collegium.common.web.media_types import json_response
from collegium.common.web.pagination import Paging, PagingDep
from contracts.api.base import ListPage
from contracts.api.ledger import FaultResponse, PointsResponse
from contracts.api.models import ReportResponse
from contracts.api.rounds import GrantResponse, RoundResponse
from contracts.protocol.messages import Address
from orchestrator.artifacts.service import ArtifactService
from orchestrator.chain.projection.lookups import require_round, require_task
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import ResultState
from orchestrator.database import UnitOfWork
from orchestrator.rounds.reports import compute_weight_shares, read_report
from orchestrator.rounds.responses import build_fault_response, build_round_responses
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.bodies import Body
from orchestrator.web.idempotency.handler import mark_no_store
from orchestrator.web.paths import NodeInQuery, RoundInPath, TaskInPath, TaskInQuery
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks/{task}/rounds", tags=["rounds"], route_class=AuthenticatedRoute)
ledger_router = APIRouter(prefix="/v1", tags=["ledger"], route_class=AuthenticatedRoute)

MAX_ROUNDS = 20
"""Maximum page size: a large round has hundreds of seats and a thousand scores."""


@router.get("")
def list_rounds(task: TaskInPath, services: ServicesDep, paging: PagingDep) -> ListPage[RoundResponse]:
    """List a task's rounds, by number."""
    limit = min(paging.limit, MAX_ROUNDS)
    with services.database.read() as unit:
        found = unit[ProjectionRepository].rounds_after(task, paging.number(), limit + 1)
        require_task(unit, task)
        page = Page.from_rows(found, limit, lambda state: (state.round,))
        return paging.respond(Page(build_round_responses(unit, page.items, services.clock), page.next_key))


@router.get("/{round_number}", response_model=RoundResponse)
def get_round(task: TaskInPath, round_number: RoundInPath, services: ServicesDep) -> Response:
    """Get a round."""
    with services.database.read() as unit:
        (response,) = build_round_responses(unit, [require_round(unit, task, round_number)], services.clock)
    return json_response(response, HTTPStatus.OK)


@router.get("/{round_number}/reports")
def list_reports(
    task: TaskInPath, round_number: RoundInPath, services: ServicesDep, paging: PagingDep
) -> ListPage[ReportResponse]:
    """List the training reports of the proposals that have been revealed in a round, by node address."""
    with services.database.read() as unit:
        state, names = require_round(unit, task, round_number), unit[NameRepository].names()
        spec_digest = require_task(unit, task).terms.spec_digest
    store = services[ArtifactService].store
    shares = compute_weight_shares(store, spec_digest, state)
    found = (
        ReportResponse.from_source(
            each,
            node_name=names.get(each.node),
            report=read_report(store, each.report_digest),
            weight_share=shares.get(each.node),
        )
        for each in state.proposals
    )
    return paging.by_key(found, lambda report: report.node.lower(), str)


class GrantCreateRequest(Body):
    """The node to create a grant for."""

    node: Address


@router.post("/{round_number}/grants", status_code=HTTPStatus.CREATED, dependencies=[Depends(mark_no_store)])
def create_grant(
    task: TaskInPath,
    round_number: RoundInPath,
    request: GrantCreateRequest,
    services: ServicesDep,
    caller: CurrentPrincipal,
) -> GrantResponse:
    """Create an API token with which a round's proposer or voter transfers that round's artifacts.

    Any such token that the node already has for this task is revoked.
    """
    return services[ArtifactService].grants.create(task, round_number, request.node, caller)


@ledger_router.get("/points")
def list_points(
    services: ServicesDep, paging: PagingDep, task: TaskInQuery = None, node: NodeInQuery = None
) -> ListPage[PointsResponse]:
    """List the reward points for training and voting by task, round and node, in thousandths of a point."""
    with services.database.read() as unit:
        return paging.respond(
            _load_results(unit, "points", paging, task, node).map(PointsResponse.from_source)
        )


@ledger_router.get("/faults")
def list_faults(
    services: ServicesDep, paging: PagingDep, task: TaskInQuery = None, node: NodeInQuery = None
) -> ListPage[FaultResponse]:
    """List faults and their fines by task, round and node.

    A fault is a node's failure in a round: a missing message, an unrevealed vote or a broken file.
    """
    with services.database.read() as unit:
        page = _load_results(unit, "fault", paging, task, node)
        return paging.respond(page.map(lambda result: build_fault_response(unit, result)))


def _load_results(
    unit: UnitOfWork, having: Literal["points", "fault"], paging: Paging, task: int | None, node: str | None
) -> Page[ResultState]:
    after = paging.after(int, int, str) or ()
    found = unit[ProjectionRepository].results(having, after, paging.limit + 1, task, node)
    return Page.from_rows(found, paging.limit, lambda each: (each.task, each.round, each.node))
