"""A task's page, its panels and its live stream; the ledger."""

from typing import Annotated

from fastapi import APIRouter, Header, Path, Query, Request
from fastapi.responses import HTMLResponse, RedirectResponse, Response

from contracts.api.ledger import IntentStatus
from orchestrator.dashboard import pages
from orchestrator.dashboard.html_route import COOKIE, HtmlRoute, problem_page
from orchestrator.dashboard.live import Panel, panel_stream
from orchestrator.dashboard.queries import HubQueries, TaskQueries
from orchestrator.dashboard.sign_in import Session
from orchestrator.events.feed import EventFeed
from orchestrator.identity.sessions import SessionService
from orchestrator.web.closing_stream import ClosingStream
from orchestrator.web.services import ServicesOfApp

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)

TaskNumber = Annotated[int, Path(ge=1, lt=1 << 63)]
Before = Annotated[int | None, Query(ge=2, lt=1 << 63)]


@router.get("/")
def show_first_page(session: Session, services: ServicesOfApp) -> Response:
    """The newest task, or a page that waits for one."""
    with services.records.read() as unit:
        hub = HubQueries(unit, services.clock)
        if hub.tasks:
            return RedirectResponse(f"/tasks/{max(hub.tasks)}", 303)
        return HTMLResponse(pages.render("no_tasks.html", hub=hub, signed_in_as=session.name))


@router.get("/tasks/{task}")
def show_task(task: TaskNumber, session: Session, services: ServicesOfApp, before: Before = None) -> Response:
    """A task's page."""
    missing = pages.missing_vendor_files()
    if missing:
        return problem_page(
            503,
            "The dashboard is not installed",
            f"Browser libraries are missing ({', '.join(missing)}): run npm ci in orchestrator/dashboard.",
        )
    with services.records.read() as unit:
        hub = TaskQueries(unit, services.clock, task)
        return HTMLResponse(pages.render("task.html", hub=hub, before=before, signed_in_as=session.name))


@router.get("/tasks/{task}/panels/{panel}")
def show_panel(
    task: TaskNumber, panel: Panel, _: Session, services: ServicesOfApp, before: Before = None
) -> Response:
    """One panel of a task's page."""
    with services.records.read() as unit:
        hub = TaskQueries(unit, services.clock, task)
        return HTMLResponse(pages.render(f"panel_{panel}.html", hub=hub, before=before))


@router.get("/tasks/{task}/stream")
async def follow_task(
    request: Request,
    task: TaskNumber,
    session: Session,
    services: ServicesOfApp,
    after: Annotated[int, Query(ge=0, lt=1 << 63)] = 0,
    last_event_id: Annotated[int | None, Header(ge=0, lt=1 << 63)] = None,
) -> Response:
    """Server-sent events that name the panels which have changed."""
    secret = request.cookies.get(COOKIE)

    def still_allowed() -> bool:
        return services[SessionService].holder_of(secret) is not None

    services[EventFeed].require_room(session)
    start = after if last_event_id is None else max(after, last_event_id)
    lines = panel_stream(services[EventFeed].follow(start, session), still_allowed, task)
    return ClosingStream(lines, {"X-Accel-Buffering": "no"}, "text/event-stream")


@router.get("/ledger")
def show_ledger(
    session: Session, services: ServicesOfApp, before: Before = None, status: IntentStatus | None = None
) -> Response:
    """The orders that wait, the newest faults, and the hub's transactions."""
    with services.records.read() as unit:
        values = {"hub": HubQueries(unit, services.clock), "before": before, "status": status}
        return HTMLResponse(pages.render("ledger.html", **values, signed_in_as=session.name))
