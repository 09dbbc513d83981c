"""REST endpoints for searching and checking the audit log."""

from http import HTTPStatus
from typing import Annotated, Literal

from fastapi import APIRouter, Query

from collegium.common.web.pagination import PagingDep
from contracts.api.audit import AuditStateResponse
from contracts.api.base import ListPage
from contracts.audit.log import AuditRow
from contracts.protocol.messages import Address
from orchestrator.audit.queries import AuditFilter
from orchestrator.audit.self_check import AuditSelfCheck
from orchestrator.audit.service import search_log
from orchestrator.web.authorization import AuthenticatedRoute
from orchestrator.web.bodies import NoNullBytes
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/audit", tags=["audit"], route_class=AuthenticatedRoute)

Text = Annotated[
    Annotated[str, NoNullBytes] | None,
    Query(min_length=1, max_length=200, description="exact match"),
]
_TaskFilter = Annotated[int | None, Query(ge=1, lt=1 << 53, description="only rows about this task")]
_NodeFilter = Annotated[Address | None, Query(description="only rows about this node")]
Time = Annotated[int | None, Query(ge=0, lt=1 << 53, description="Unix seconds; until is exclusive")]
SearchText = Annotated[
    Annotated[str, NoNullBytes] | None,
    Query(min_length=1, max_length=200, description="in principal, operation or reason; or a correlation id"),
]
Order = Annotated[Literal["oldest", "newest"], Query(description="which rows come first")]
_OutcomeFilter = Annotated[Literal["done", "refused"] | None, Query(description="filter by outcome")]


@router.get("")
def list_audit_rows(
    services: ServicesDep,
    paging: PagingDep,
    principal: Text = None,
    operation: Text = None,
    outcome: _OutcomeFilter = None,
    task: _TaskFilter = None,
    node: _NodeFilter = None,
    role: Text = None,
    since: Time = None,
    until: Time = None,
    text: SearchText = None,
    first: Order = "oldest",
) -> ListPage[AuditRow]:
    """Search the audit log. A page may be short or empty even though more pages follow."""
    filters = AuditFilter(
        principal, role, operation, outcome, task, node, since, until, text, is_newest_first=first == "newest"
    )
    with services.database.read() as unit:
        return paging.respond(search_log(unit, paging.after(int), paging.limit, filters))


@router.get("/state")
def get_audit_state(services: ServicesDep) -> AuditStateResponse:
    """Get the result of the hub's own check of its audit log for tampering.

    For an independent check against the chain, run `collegium audit verify`.
    """
    return services[AuditSelfCheck].state()


@router.post("/checks", status_code=HTTPStatus.ACCEPTED)
def verify_audit_log(services: ServicesDep) -> AuditStateResponse:
    """Restart the hub's check of its audit log for tampering, from the first row."""
    return services[AuditSelfCheck].restart()
