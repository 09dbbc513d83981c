"""Drafts of the council's orders that create, pause and end tasks."""

from http import HTTPStatus

from fastapi import APIRouter

from contracts.api.base import Name
from contracts.api.council import GovernanceActionResponse
from contracts.protocol.governance_actions import Cancel, Pause, Unpause
from contracts.protocol.terms import Terms
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body
from orchestrator.web.paths import TaskInPath
from orchestrator.web.preconditions import ExpectedVersions
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1/tasks", tags=["tasks"], route_class=AuthenticatedRoute)


class TaskRequest(Body):
    """A task to create; its spec and initial adapter are stored already."""

    name: Name
    terms: Terms


@router.post("", operation_id="create_task", status_code=HTTPStatus.ACCEPTED)
def create_task(request: TaskRequest, services: ServicesOfApp, _: Caller) -> GovernanceActionResponse:
    """Draft the council's order that creates a task. The same request again changes nothing."""
    return services[GovernanceActionService].create_task(request.name, request.terms)


@router.post("/{task}/pause", operation_id="pause_task", status_code=HTTPStatus.ACCEPTED)
def pause_task(
    task: TaskInPath, services: ServicesOfApp, _: Caller, expected: ExpectedVersions
) -> GovernanceActionResponse:
    """Draft the order to abort the open round, without faults, and open no other."""
    return services[GovernanceActionService].change_task(Pause(task=task), expected)


@router.delete("/{task}/pause", operation_id="unpause_task", status_code=HTTPStatus.ACCEPTED)
def unpause_task(
    task: TaskInPath, services: ServicesOfApp, _: Caller, expected: ExpectedVersions
) -> GovernanceActionResponse:
    """Draft the order to let rounds be requested again."""
    return services[GovernanceActionService].change_task(Unpause(task=task), expected)


@router.post("/{task}/cancellation", operation_id="cancel_task", status_code=HTTPStatus.ACCEPTED)
def cancel_task(
    task: TaskInPath, services: ServicesOfApp, _: Caller, expected: ExpectedVersions
) -> GovernanceActionResponse:
    """Draft the order to end the task, after its open round if there is one."""
    return services[GovernanceActionService].change_task(Cancel(task=task), expected)
