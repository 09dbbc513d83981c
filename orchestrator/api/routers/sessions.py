"""Who is signed in at the dashboard: links that open a session, the open ones, and their end."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path

from contracts.api.base import ListPage
from contracts.api.identity import SessionAnswer, TicketAnswer
from orchestrator.api.access import Caller, ServicesOfApp, TokenFirst
from orchestrator.api.idempotency import holds_a_secret
from orchestrator.api.paging import Listing, PagingOfRequest
from orchestrator.services.sessions import TICKET_S

router = APIRouter(tags=["sessions"], route_class=TokenFirst)

_SESSIONS = Listing("sessions", (int,))

SessionInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the session's number, as listed")]


@router.get("/v1/sessions", operation_id="list_sessions")
def list_sessions(services: ServicesOfApp, _: Caller, paging: PagingOfRequest) -> ListPage[SessionAnswer]:
    """The browsers that are signed in, by number; a session that a token opened names it."""
    page = services.sessions.list(paging.after(_SESSIONS), paging.limit)
    return _SESSIONS.answer(page.shown_as(SessionAnswer.model_validate))


@router.delete("/v1/sessions/{session}", operation_id="end_session", status_code=HTTPStatus.NO_CONTENT)
def end_session(session: SessionInPath, services: ServicesOfApp, _: Caller) -> None:
    """Sign a browser out at once."""
    services.sessions.end(session)


@router.post(
    "/dashboard/tickets",
    operation_id="createDashboardTicket",
    status_code=HTTPStatus.CREATED,
    dependencies=[Depends(holds_a_secret)],
)
def create_ticket(services: ServicesOfApp, caller: Caller) -> TicketAnswer:
    """Make a single-use link that signs a browser in to the dashboard."""
    return TicketAnswer(url=f"/login?ticket={services.sessions.issue_ticket(caller)}", lasts_s=TICKET_S)
