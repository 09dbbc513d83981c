"""The task page, its panels and its live stream."""

from typing import Annotated, Literal

from fastapi import APIRouter, Header, Path, Query, Request
from fastapi.responses import HTMLResponse, RedirectResponse, Response

from orchestrator.closing_stream import ClosingStream
from orchestrator.dashboard import pages
from orchestrator.dashboard.build import task_page
from orchestrator.dashboard.html_route import COOKIE, HtmlRoute, problem_page
from orchestrator.dashboard.live import panel_stream
from orchestrator.dashboard.setting import DashboardSetting
from orchestrator.dashboard.sign_in import Session, Setting
from orchestrator.dashboard.view import TaskPage

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)

PanelName = Literal["header", "decisions", "accuracy", "nodes", "rounds", "rewards", "events"]
TaskNumber = Annotated[int, Path(ge=1, lt=1 << 63)]
Before = Annotated[int | None, Query(ge=2, lt=1 << 63)]


@router.get("/")
def show_first_page(session: Session, setting: Setting) -> Response:
    """The newest task, or a page that waits for one."""
    tasks = setting.queries.tasks()
    numbers = [task.task for task in tasks if task.task is not None]
    if numbers:
        return RedirectResponse(f"/tasks/{max(numbers)}", 303)
    return HTMLResponse(pages.render("no_tasks.html", tasks=tasks, signed_in_as=session.name, place="tasks"))


@router.get("/tasks/{task}")
def show_task(task: TaskNumber, session: Session, setting: Setting, before: Before = None) -> Response:
    """A task's page."""
    missing = pages.missing_vendor_files()
    if missing:
        return problem_page(
            503,
            "The dashboard is not installed",
            f"Browser libraries are missing ({', '.join(missing)}): run npm ci in orchestrator/dashboard.",
        )
    page = _page(setting, task, before)
    query = "" if before is None else f"?before={before}"
    return HTMLResponse(
        pages.render(
            "task.html",
            page=page,
            tasks=[each for each in setting.queries.tasks() if each.task is not None],
            query=query,
            signed_in_as=session.name,
            place="tasks",
        )
    )


@router.get("/tasks/{task}/panels/{panel}")
def show_panel(
    task: TaskNumber, panel: PanelName, _: Session, setting: Setting, before: Before = None
) -> Response:
    """One panel of a task's page."""
    page = _page(setting, task, before)
    return HTMLResponse(pages.render(f"panel_{panel}.html", panel=getattr(page, panel)))


@router.get("/tasks/{task}/stream")
async def follow_task(
    request: Request,
    task: TaskNumber,
    session: Session,
    setting: Setting,
    after: Annotated[int, Query(ge=0, lt=1 << 63)] = 0,
    last_event_id: Annotated[int | None, Header(ge=0, lt=1 << 63)] = None,
) -> Response:
    """Server-sent events that name the panels which have changed."""
    secret = request.cookies.get(COOKIE)

    def still_allowed() -> bool:
        return setting.sessions.holder_of(secret) is not None

    setting.feed.require_room(session)
    start = after if last_event_id is None else max(after, last_event_id)
    lines = panel_stream(setting.feed.follow(start, session), still_allowed, task)
    return ClosingStream(lines, {"X-Accel-Buffering": "no"}, "text/event-stream")


def _page(setting: DashboardSetting, task: int, before: int | None) -> TaskPage:
    return task_page(setting.task_facts.read(task), before)
