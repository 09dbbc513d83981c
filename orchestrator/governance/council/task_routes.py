"""REST endpoints that draft governance actions to create, pause, resume and cancel tasks."""

from http import HTTPStatus

from fastapi import APIRouter

from collegium.web.preconditions import ExpectedVersions
from contracts.api.base import Name
from contracts.api.council import GovernanceActionResponse
from contracts.protocol.governance_actions import Cancel, Pause, Unpause
from contracts.protocol.terms import Terms
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body
from orchestrator.web.paths import TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks", tags=["tasks"], route_class=AuthenticatedRoute)


class TaskRequest(Body):
    """A task to create. Its spec and initial adapter must already be uploaded."""

    name: Name
    terms: Terms


@router.post("", status_code=HTTPStatus.ACCEPTED)
def create_task(request: TaskRequest, services: ServicesDep, _: Caller) -> GovernanceActionResponse:
    """Draft the governance action that creates a task. Idempotent."""
    return services[GovernanceActionService].create_task(request.name, request.terms)


@router.post("/{task}/pause", status_code=HTTPStatus.ACCEPTED)
def pause_task(
    task: TaskInPath, services: ServicesDep, _: Caller, expected: ExpectedVersions
) -> GovernanceActionResponse:
    """Draft the governance action that pauses a task.

    Pausing aborts the task's open round, without recording a failure against any node.
    """
    return services[GovernanceActionService].change_task(Pause(task=task), expected)


@router.delete("/{task}/pause", status_code=HTTPStatus.ACCEPTED)
def unpause_task(
    task: TaskInPath, services: ServicesDep, _: Caller, expected: ExpectedVersions
) -> GovernanceActionResponse:
    """Draft the action that resumes a paused task."""
    return services[GovernanceActionService].change_task(Unpause(task=task), expected)


@router.post("/{task}/cancellation", status_code=HTTPStatus.ACCEPTED)
def cancel_task(
    task: TaskInPath, services: ServicesDep, _: Caller, expected: ExpectedVersions
) -> GovernanceActionResponse:
    """Draft the action that cancels a task. An open round is finished first."""
    return services[GovernanceActionService].change_task(Cancel(task=task), expected)
