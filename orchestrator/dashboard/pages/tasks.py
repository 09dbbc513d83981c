"""Tasks: what runs, what waits, and what a network is asked for; a task's papers."""

from collections.abc import Sequence
from typing import Annotated, Any

from fastapi import APIRouter, Query
from fastapi.responses import Response

from contracts.api.models import EvaluationResponse
from contracts.api.tasks import TaskResponse
from contracts.audit.evidence import MEDIA_TYPE
from contracts.errors import ProtocolError
from contracts.protocol.governance_actions import Cancel, Pause, Unpause
from contracts.task import TaskSpec
from contracts.task.example import example_parts
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.service import ArtifactService
from orchestrator.common.errors import OrchestratorError
from orchestrator.common.pagination import NEWEST
from orchestrator.dashboard.context import PageContext, PageContextDep, form_route
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.dashboard.pages.council import get_action_path
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.members.status import load_privacy_spent
from orchestrator.governance.members.withdrawals import list_related_withdrawals
from orchestrator.models.queries import EvaluationRepository
from orchestrator.options import AppOptions
from orchestrator.reports.compliance.evidence import EvidenceService
from orchestrator.reports.compliance.processing_record import build_processing_record
from orchestrator.reports.compliance.routes import stream_download
from orchestrator.reports.overview.consortium import Consortium
from orchestrator.rounds.absences.responses import build_absences, load_absence_notes
from orchestrator.rounds.comments.service import CommentRequest, CommentService, load_comments
from orchestrator.rounds.responses import build_round_response
from orchestrator.web.paths import TaskInPath

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)

Before = Annotated[int, Query(ge=2, lt=1 << 63)]
_ROWS = 20


@router.get("/tasks", name="list_tasks")
def show_tasks(
    visit: PageContextDep, stage: Annotated[str, Query(max_length=20)] = "", before: Before = NEWEST
) -> Response:
    """What runs, and what waits."""
    with visit.reading() as whole:
        found = [
            each for each in whole.tasks.values() if each.task < before and stage in ("", whole.stage(each))
        ]
        shown = found[:_ROWS]
        older = shown[-1].task if len(found) > _ROWS else None
        return visit.page(
            "tasks/list",
            whole=whole,
            shown=shown,
            older=older,
            accuracies=load_accuracy_endpoints(whole, shown),
        )


@router.get("/tasks/{task}", name="get_task")
def show_task(task: TaskInPath, visit: PageContextDep, before: Before = NEWEST) -> Response:
    """One task, with its newest rounds or those before a number."""
    with visit.reading() as whole:
        unit, found = whole.unit, whole.task(task)
        last = min(found.rounds_requested, before - 1)
        after = max(0, last - _ROWS)
        states = whole.chain.rounds_after(task, after, last - after)[::-1]
        notes = load_absence_notes(unit, task, after + 1, last)
        return visit.page(
            "tasks/task",
            whole=whole,
            task=found,
            **load_spec_context(visit, found),
            rounds=[
                (build_round_response(unit, each, {}, whole.now_unix_s), build_absences(each, notes))
                for each in states
            ],
            older=after + 1 if after else None,
            curve=load_accuracy_curve(whole, found),
            approvals=whole.chain.approvals(task),
            refusals={each.node: each for each in load_comments(unit, visit.session, [(task, 0)])},
        )


@form_route(router, "/tasks/{task}/pause", "pause_task")
def pause(task: TaskInPath, visit: PageContextDep) -> Response:
    """Draft the order."""
    return _draft_action(visit, Pause(task=task))


@form_route(router, "/tasks/{task}/unpause", "unpause_task")
def unpause(task: TaskInPath, visit: PageContextDep) -> Response:
    """Draft the order."""
    return _draft_action(visit, Unpause(task=task))


@form_route(router, "/tasks/{task}/cancel", "cancel_task")
def cancel(task: TaskInPath, visit: PageContextDep) -> Response:
    """Draft the order."""
    return _draft_action(visit, Cancel(task=task))


@form_route(router, "/tasks/{task}/approval", "decline_task")
def review_task(task: TaskInPath, visit: PageContextDep) -> Response:
    """What a task would do with a network's records. Its own key approves; here it can say no."""
    node = visit.session.node
    assert node is not None, "only operators may"

    def decline() -> str:
        visit.services[CommentService].decline(visit.session, task, node, visit.fields(CommentRequest))
        return f"/tasks/{task}/approval"

    with visit.reading() as whole:
        found, refusals = whole.task(task), load_comments(whole.unit, visit.session, [(task, 0)])
    refusal = next(iter(refusals), None)
    return visit.take(
        "tasks/approval", decline, task=found, refusal=refusal, **load_spec_context(visit, found)
    )


@router.get("/tasks/{task}/record", name="get_processing_record")
def show_record(task: TaskInPath, visit: PageContextDep) -> Response:
    """The record of processing activities, to be printed."""
    store, options = visit.services[ArtifactService].store, visit.services[AppOptions]
    with visit.reading() as whole:
        return visit.page(
            "tasks/record",
            whole=whole,
            task=whole.task(task),
            record=build_processing_record(whole.unit, store, options, task),
            privacy=load_privacy_spent(whole.unit, task),
            withdrawals=list_related_withdrawals(whole.unit, task=task),
        )


@router.get("/tasks/{task}/evidence.zip", name="export_evidence")
def export_evidence(task: TaskInPath, visit: PageContextDep) -> Response:
    """What ``collegium verify --bundle`` checks."""
    pieces = visit.services[EvidenceService].bundle(task)
    return stream_download(visit.request, visit.session, pieces, f"evidence-task-{task}.zip", MEDIA_TYPE)


def load_spec_context(visit: PageContext, task: TaskResponse) -> dict[str, Any]:
    """A task's ``spec`` and the parts of its ``example``. One that was ordered past the hub may have none."""
    spec: TaskSpec | None
    try:
        spec = load_spec(visit.services[ArtifactService].store, task.spec_digest)
    except (OrchestratorError, ProtocolError):
        spec = None
    return {"spec": spec, "example": example_parts(spec.data, spec.example) if spec and spec.example else ()}


def load_accuracy_curve(whole: Consortium, task: TaskResponse) -> dict[int, EvaluationResponse]:
    """By round, the evaluations of a task's own models that can be compared with the newest one's."""
    return whole.unit[EvaluationRepository].curves([task])[task.task]


def load_accuracy_endpoints(
    whole: Consortium, tasks: Sequence[TaskResponse]
) -> dict[int, list[EvaluationResponse]]:
    """By task, the first and the last of its curve."""
    curves = whole.unit[EvaluationRepository].curves(tasks, first_and_last_only=True)
    return {task: list(points.values()) for task, points in curves.items()}


def _draft_action(visit: PageContext, call: Pause | Unpause | Cancel) -> Response:
    with visit.reading() as whole:
        name = whole.task(call.task).name or call.task

    def draft() -> str:
        return get_action_path(visit.services[GovernanceActionService].change_task(call, None).action)

    return visit.ask(call.kind, f"/tasks/{call.task}", draft, name=name)
