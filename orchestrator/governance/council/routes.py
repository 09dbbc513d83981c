"""REST endpoints for drafting, signing and submitting governance actions."""

import json
from http import HTTPStatus
from typing import Annotated, Any, Literal

from fastapi import APIRouter, Path, Query, Response
from pydantic import Field, TypeAdapter, field_validator

from collegium.common.web.pagination import PagingDep
from collegium.common.web.preconditions import ExpectedVersions
from contracts.api.base import ListPage
from contracts.api.council import CouncilResponse, GovernanceActionResponse
from contracts.digests import Digest
from contracts.names import DisplayName
from contracts.protocol.governance_actions import (
    Cancel,
    GovernanceActionFile,
    GovernanceCall,
    MemberSignature,
    Pause,
)
from contracts.protocol.messages import Address
from contracts.protocol.terms import Terms
from orchestrator.governance.council.service import GovernanceActionService, load_actions
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.bodies import Body
from orchestrator.web.paths import TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1", tags=["council"], route_class=AuthenticatedRoute)
task_router = APIRouter(prefix="/v1/tasks", tags=["tasks"], route_class=AuthenticatedRoute)

ActionInPath = Annotated[Digest, Path(description="the action's EIP-712 digest")]
StatusInQuery = Annotated[Literal["waiting"] | None, Query(description="only those that lack signatures")]
_CallByKind = Annotated[GovernanceCall, Field(discriminator="kind")]


class ActionSignatureRequest(Body):
    """A council member's signature of an action: ECDSA, or a contract wallet's (ERC-1271)."""

    member: Address
    signature: MemberSignature


class ActionDraftRequest(Body):
    """The contract call that the council should authorise."""

    call: _CallByKind

    @field_validator("call", mode="before")
    @classmethod
    def _converts_nothing(cls, given: object) -> GovernanceCall:
        # Calls accept strings for numbers and booleans because of the CLI. JSON input must be exact.
        return TypeAdapter[GovernanceCall](_CallByKind).validate_json(json.dumps(given), strict=True)


@router.get("/council")
def get_council(services: ServicesDep) -> CouncilResponse:
    """Get the council's members and signature threshold."""
    return services[GovernanceActionService].council()


@router.get("/governance-actions")
def list_actions(
    services: ServicesDep, paging: PagingDep, status: StatusInQuery = None
) -> ListPage[GovernanceActionResponse]:
    """List governance actions, newest first."""
    with services.database.read() as unit:
        return paging.respond(load_actions(unit, services.clock, paging.after(int), paging.limit, status))


@router.post("/governance-actions", status_code=HTTPStatus.ACCEPTED)
def submit_action(
    file: GovernanceActionFile, services: ServicesDep, caller: CurrentPrincipal
) -> GovernanceActionResponse:
    """Submit a governance action file and merge its signatures. Only an admin may submit an unsigned one."""
    return services[GovernanceActionService].submit(file, is_admin=caller.role == "admin")


@router.post("/governance-action-drafts", status_code=HTTPStatus.ACCEPTED, responses={404: {}})
def draft_action(request: ActionDraftRequest, services: ServicesDep) -> GovernanceActionResponse:
    """Draft a governance action of any kind, for example to waive a fine. Idempotent."""
    return services[GovernanceActionService].draft_action(request.call)


@router.get("/governance-actions/{digest}")
def get_action(digest: ActionInPath, services: ServicesDep) -> GovernanceActionResponse:
    """Get a governance action with its signatures."""
    return services[GovernanceActionService].get(digest)


@router.get("/governance-actions/{digest}/spec")
def get_action_spec(digest: ActionInPath, services: ServicesDep) -> dict[str, Any]:
    """Get the spec of the task that an action creates. Compare its digest with the one in the terms."""
    spec: dict[str, Any] = json.loads(services[GovernanceActionService].load_spec(digest).canonical_bytes())
    return spec


@router.delete("/governance-actions/{digest}", status_code=HTTPStatus.NO_CONTENT)
def discard_action(digest: ActionInPath, services: ServicesDep) -> None:
    """Delete a governance action from the hub. Copies of its signatures stay valid until it expires."""
    services[GovernanceActionService].discard(digest)


@router.post("/governance-actions/{digest}/signatures", status_code=HTTPStatus.ACCEPTED)
def sign_action(
    digest: ActionInPath, request: ActionSignatureRequest, services: ServicesDep
) -> GovernanceActionResponse:
    """Add a council member's signature. Any authenticated client may submit it."""
    return services[GovernanceActionService].sign(digest, request.member, request.signature)


class TaskRequest(Body):
    """A task to create. Its spec and initial adapter must already be uploaded."""

    name: DisplayName
    terms: Terms


@task_router.post("", status_code=HTTPStatus.ACCEPTED)
def create_task(request: TaskRequest, services: ServicesDep) -> GovernanceActionResponse:
    """Draft the governance action that creates a task. Idempotent."""
    return services[GovernanceActionService].create_task(request.name, request.terms)


@task_router.post("/{task}/pause", status_code=HTTPStatus.ACCEPTED)
def pause_task(
    task: TaskInPath, services: ServicesDep, expected: ExpectedVersions
) -> GovernanceActionResponse:
    """Draft the governance action that pauses a task.

    Pausing aborts the task's open round, without recording a failure against any node.
    """
    return services[GovernanceActionService].change_task(Pause(task=task), expected)


@task_router.delete(
    "/{task}/pause",
    status_code=HTTPStatus.ACCEPTED,
    response_model=GovernanceActionResponse,
    responses={HTTPStatus.NO_CONTENT.value: {"description": "The hub's own pause has ended."}},
)
def unpause_task(
    task: TaskInPath, services: ServicesDep, expected: ExpectedVersions
) -> GovernanceActionResponse | Response:
    """Draft the action that resumes a paused task.

    If only its `quality_alert` has paused the task, it goes on at once, and the response has no content.
    """
    action = services[GovernanceActionService].unpause_task(task, expected)
    return action or Response(status_code=HTTPStatus.NO_CONTENT)


@task_router.post("/{task}/cancellation", status_code=HTTPStatus.ACCEPTED)
def cancel_task(
    task: TaskInPath, services: ServicesDep, expected: ExpectedVersions
) -> GovernanceActionResponse:
    """Draft the action that cancels a task. An open round is finished first."""
    return services[GovernanceActionService].change_task(Cancel(task=task), expected)
