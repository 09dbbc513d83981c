"""REST endpoints for dashboard sessions and sign-in links."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path

from collegium.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.identity import SessionResponse, TicketResponse
from orchestrator.identity.sessions import SessionService
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.idempotency.handler import mark_no_store
from orchestrator.web.services import ServicesDep

router = APIRouter(tags=["sessions"], route_class=AuthenticatedRoute)


SessionInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the session's number, as listed")]


@router.get("/v1/sessions")
def list_sessions(services: ServicesDep, paging: PagingDep) -> ListPage[SessionResponse]:
    """List the open dashboard sessions."""
    return paging.respond(services[SessionService].list(paging.after(int), paging.limit))


@router.delete("/v1/sessions/{session}", status_code=HTTPStatus.NO_CONTENT)
def end_session(session: SessionInPath, services: ServicesDep) -> None:
    """Sign a browser out at once, and revoke the credentials that were created in its session."""
    services[SessionService].end(session)


@router.post("/dashboard/tickets", status_code=HTTPStatus.CREATED, dependencies=[Depends(mark_no_store)])
def create_ticket(services: ServicesDep, caller: Caller) -> TicketResponse:
    """Create a single-use link that signs a browser in to the dashboard, with the caller's permissions."""
    return services[SessionService].create_link(caller)
