"""Task pages: list, details, approval, lifecycle actions and compliance reports."""

from collections.abc import Sequence
from functools import partial
from typing import Annotated, Any

from fastapi import Query
from fastapi.responses import Response

from collegium.common.web.errors import ApiError
from collegium.common.web.keyset import NEWEST
from contracts.api.tasks import TaskResponse
from contracts.errors import ProtocolError
from contracts.protocol.governance_actions import Cancel, Pause, WithholdPoints
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from contracts.task.data import example_parts
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.service import ArtifactService
from orchestrator.chain.projection.lookups import require_node, require_task
from orchestrator.chain.projection.state import RoundState
from orchestrator.dashboard.context import PageContext, PageContextDep, PageRouter
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.members.status import load_privacy_spent
from orchestrator.governance.members.withdrawals import list_related_withdrawals
from orchestrator.options import AppOptions
from orchestrator.reports import routes as reports
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.reports.federation import map_task
from orchestrator.reports.learning_curve import load_learning_curve
from orchestrator.reports.overview import find_unsigned_actions
from orchestrator.reports.processing_record import build_processing_record
from orchestrator.reports.progress import load_progress
from orchestrator.rounds.absences import build_absences, load_absence_notes
from orchestrator.rounds.comments import CommentRequest, CommentService
from orchestrator.tasks.lifecycle import end_enrolment_period, list_undecided, load_parts, redact_part
from orchestrator.tasks.responses import build_improvement_responses
from orchestrator.web.paths import NodeInPath, TaskInPath

router = PageRouter()

Before = Annotated[int, Query(ge=2, lt=1 << 63)]
_ROWS = 20


@router.get("/tasks", name="list_tasks")
def show_tasks(
    ctx: PageContextDep, stage: Annotated[str, Query(max_length=20)] = "", before: Before = NEWEST
) -> Response:
    """List tasks, newest first, optionally filtered by stage."""
    with ctx.read_consortium() as consortium:
        found = [
            each
            for each in consortium.tasks.values()
            if each.task < before and stage in ("", consortium.stage(each))
        ]
        shown = found[:_ROWS]
        older = shown[-1].task if len(found) > _ROWS else None
        return ctx.render(
            "tasks/list",
            consortium=consortium,
            displayed=shown,
            older=older,
        )


@router.get("/tasks/{task}", name="get_task")
def show_task(task: TaskInPath, ctx: PageContextDep, before: Before = NEWEST) -> Response:
    """Show a task with its latest rounds, or with the rounds before number `before`."""
    with ctx.read_consortium() as consortium:
        unit, found = consortium.unit, consortium.task(task)
        last = min(found.rounds_requested, before - 1)
        after = max(0, last - _ROWS)
        states = consortium.chain.rounds_after(task, after, last - after)
        notes = load_absence_notes(unit, task, after + 1, last)
        return ctx.render(
            "tasks/task",
            consortium=consortium,
            **load_task_context(ctx, consortium, found, states),
            rounds=states,
            unsigned=[each for each in find_unsigned_actions(consortium) if each.task == task],
            absences={each.round: build_absences(each, notes) for each in states},
            older=after + 1 if after else None,
            improvements={each.round: each for each in build_improvement_responses(require_task(unit, task))},
        )


@router.form("/tasks/{task}/start", "start_task")
def start(task: TaskInPath, ctx: PageContextDep) -> Response:
    """Start the task with the networks that are ready."""

    def perform() -> None:
        with ctx.services.database.write() as unit:
            end_enrolment_period(unit, require_task(unit, task), ctx.services.clock.now_unix_s())

    with ctx.read_consortium() as consortium:
        found = consortium.task(task)
    return ctx.confirm("start", f"/tasks/{task}", perform, name=found.name or task, n=len(found.approved))


@router.form("/tasks/{task}/networks/{node}/withhold", "draft_action")
def withhold(task: TaskInPath, node: NodeInPath, ctx: PageContextDep) -> Response:
    """Draft a governance action that withholds a network's points in the task."""
    return _draft_withholding(ctx, task, node, is_withheld=True)


@router.form("/tasks/{task}/networks/{node}/release", "draft_action")
def release(task: TaskInPath, node: NodeInPath, ctx: PageContextDep) -> Response:
    """Draft a governance action that releases a network's withheld points."""
    return _draft_withholding(ctx, task, node, is_withheld=False)


@router.form("/tasks/{task}/pause", "pause_task")
def pause(task: TaskInPath, ctx: PageContextDep) -> Response:
    """Draft a governance action that pauses the task."""
    return _draft_action(ctx, Pause(task=task))


@router.form("/tasks/{task}/unpause", "unpause_task")
def unpause(task: TaskInPath, ctx: PageContextDep) -> Response:
    """End the hub's own pause, and draft a governance action that ends one on chain."""
    with ctx.read_consortium() as consortium:
        found, is_on_chain = consortium.task(task), require_task(consortium.unit, task).is_paused
    kind = "go_on" if found.quality_alert and not is_on_chain else "unpause"
    perform = partial(ctx.services[GovernanceActionService].unpause_task, task, None)
    return ctx.confirm(kind, f"/tasks/{task}", perform, name=found.name or task)


@router.form("/tasks/{task}/cancel", "cancel_task")
def cancel(task: TaskInPath, ctx: PageContextDep) -> Response:
    """Draft a governance action that cancels the task."""
    return _draft_action(ctx, Cancel(task=task))


@router.form("/tasks/{task}/approval", "decline_task")
def review_task(task: TaskInPath, ctx: PageContextDep) -> Response:
    """Show a network's operator a task, with a form to decline it. Approving is done in the CLI."""
    node = ctx.session.node
    assert node is not None, "this operation is restricted to operators"

    def decline() -> str:
        ctx.services[CommentService].add(
            ctx.session, "declined", (task, 0, node), ctx.parse_form(CommentRequest)
        )
        return f"/tasks/{task}/approval"

    with ctx.read_consortium() as consortium:
        found = consortium.task(task)
        parts = load_parts(consortium.unit, require_task(consortium.unit, task))
        seats = consortium.count_requested_seats(found)
    own = next((redact_part(each, ctx.session) for each in parts if each.node == node), None)
    return ctx.handle_form(
        "tasks/approval", decline, task=found, own=own, seats=seats, **load_spec_context(ctx, found)
    )


@router.get("/tasks/{task}/processing-record", name="get_processing_record")
def show_processing_record(task: TaskInPath, ctx: PageContextDep) -> Response:
    """Show the printable record of processing activities (GDPR Article 30)."""
    store, options = ctx.services[ArtifactService].store, ctx.services[AppOptions]
    with ctx.read_consortium() as consortium:
        return ctx.render(
            "tasks/processing_record",
            consortium=consortium,
            task=consortium.task(task),
            record=build_processing_record(consortium.unit, store, options, task),
            privacy=load_privacy_spent(consortium.unit, task),
            withdrawals=list_related_withdrawals(consortium.unit, task=task),
        )


@router.get("/tasks/{task}/evidence.zip", name="export_evidence")
def export_evidence(task: TaskInPath, ctx: PageContextDep) -> Response:
    """Download the evidence bundle for `collegium verify --bundle`."""
    return reports.export_evidence(task, ctx.request, ctx.services, ctx.session)


def load_task_context(
    ctx: PageContext, consortium: ConsortiumView, task: TaskResponse, rounds: Sequence[RoundState]
) -> dict[str, Any]:
    """Load the template variables of a task's map, learning curve and points.

    Args:
        ctx: The request.
        consortium: The hub's state.
        task: The task.
        rounds: Its latest rounds, in ascending order.
    """
    unit, values = consortium.unit, load_spec_context(ctx, task)
    state, spec = require_task(unit, task.task), values["spec"]
    parts = load_parts(unit, state)
    visible = [redact_part(each, ctx.session) for each in parts]
    statuses = consortium.load_statuses(ctx.session)
    on_patients = spec is None or spec.votes_on_patients
    progress = load_progress(unit, rounds, consortium.now_unix_s) if rounds else []
    return values | {
        "task": task,
        "parts": visible,
        "is_enrolling": bool(list_undecided(unit, state, consortium.now_unix_s, parts)),
        "networks": map_task(consortium, statuses, task, visible, votes_on_patients=on_patients),
        "progress": {each.node: each for each in progress},
        "curve": load_learning_curve(unit, state, spec),
        "last_closed": next((each for each in rounds if each.round == task.rounds_closed), None),
    }


def load_spec_context(ctx: PageContext, task: TaskResponse | Terms) -> dict[str, Any]:
    """Load a task's spec and its example record, as the template variables `spec` and `example`.

    `spec` is None if the hub lacks a valid spec, as for a task that was created directly on chain.
    """
    spec: TaskSpec | None
    try:
        spec = load_spec(ctx.services[ArtifactService].store, task.spec_digest)
    except (ApiError, ProtocolError):
        spec = None
    return {"spec": spec, "example": example_parts(spec.data, spec.example) if spec and spec.example else ()}


def _draft_withholding(ctx: PageContext, task: int, node: str, *, is_withheld: bool) -> Response:
    with ctx.read_consortium() as consortium:
        require_task(consortium.unit, task)
        group, name = require_node(consortium.unit, node).group, consortium.name(node)

    def draft() -> object:
        call = ctx.parse_form(WithholdPoints, task=task, group=group, is_withheld=is_withheld)
        return ctx.services[GovernanceActionService].draft_action(call)

    return ctx.confirm("withhold" if is_withheld else "release", f"/tasks/{task}", draft, name=name)


def _draft_action(ctx: PageContext, call: Pause | Cancel) -> Response:
    with ctx.read_consortium() as consortium:
        name = consortium.task(call.task).name or call.task
    actions = ctx.services[GovernanceActionService]
    return ctx.confirm(call.kind, f"/tasks/{call.task}", lambda: actions.change_task(call, None), name=name)
