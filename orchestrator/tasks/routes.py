"""REST endpoints for reading tasks, and for relaying nodes' approvals and revocations."""

from http import HTTPStatus

from fastapi import APIRouter, Response

from collegium.common.web.keyset import Page
from collegium.common.web.pagination import PagingDep
from collegium.common.web.preconditions import entity_tag
from contracts.api.base import ListPage
from contracts.api.ledger import IntentResponse
from contracts.api.lifecycle import TaskStatus
from contracts.api.tasks import ApprovalResponse, ImprovementResponse, TaskResponse
from orchestrator.chain.outbox.rules import build_intent_response
from orchestrator.chain.ports import RelayApproval, RelayRevocation
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.versions import compute_task_version
from orchestrator.rounds.messages.service import MessageService
from orchestrator.tasks.lifecycle import end_enrolment_period, load_status
from orchestrator.tasks.responses import (
    build_improvement_responses,
    build_task_response,
    build_task_responses,
)
from orchestrator.web.access import permissions
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.paths import TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks", tags=["tasks"], route_class=AuthenticatedRoute)


@router.get("")
def list_tasks(services: ServicesDep, paging: PagingDep) -> ListPage[TaskResponse]:
    """List all tasks, by number."""
    with services.database.read() as unit:
        found = unit[ProjectionRepository].tasks(paging.number(), paging.limit + 1)
        views = build_task_responses(unit, found)
    return paging.respond(Page.from_rows(views, paging.limit, lambda view: (view.task,)))


@router.get("/{task}")
def get_task(task: TaskInPath, services: ServicesDep, response: Response) -> TaskResponse:
    """Get a task. Send its `ETag` as `If-Match` to make a change conditional."""
    with services.database.read() as unit:
        view = build_task_response(unit, require_task(unit, task))
    response.headers["ETag"] = entity_tag(compute_task_version(view))
    return view


@router.get("/{task}/lifecycle")
def get_lifecycle(task: TaskInPath, services: ServicesDep, caller: CurrentPrincipal) -> TaskStatus:
    """Get for whom a task waits, why and since when, and each network's and hospital's part in it.

    Operators see only the hospitals of their own network.
    """
    with services.database.read() as unit:
        unit[ProjectionRepository].preload()
        unit[NameRepository].preload()
        return load_status(unit, require_task(unit, task), caller, services.clock.now_unix_s())


@router.post("/{task}/start", status_code=HTTPStatus.NO_CONTENT)
def start_task(task: TaskInPath, services: ServicesDep) -> None:
    """Start a task with the networks that are ready, without waiting for the others to decide. Idempotent.

    The others can join in a later round.
    """
    with services.database.write() as unit:
        end_enrolment_period(unit, require_task(unit, task), services.clock.now_unix_s())


@router.get("/{task}/improvements")
def list_improvements(
    task: TaskInPath, services: ServicesDep, paging: PagingDep
) -> ListPage[ImprovementResponse]:
    """List how much each finalized or rejected round lowered the validation loss, as reported by voters."""
    with services.database.read() as unit:
        found = build_improvement_responses(require_task(unit, task))
    return paging.by_key(found, lambda each: each.round, int)


@router.get("/{task}/approvals")
def list_approvals(task: TaskInPath, services: ServicesDep, paging: PagingDep) -> ListPage[ApprovalResponse]:
    """List a task's current on-chain approvals, by node."""
    with services.database.read() as unit:
        state, names = require_task(unit, task), unit[NameRepository].names()
        newest = unit[ProjectionRepository].approvals(task)
    digest = state.terms.digest
    views = (
        ApprovalResponse.from_source(
            each, name=names.get(each.node), terms_digest=digest, block_number=each.changed_block
        )
        for each in (newest[node] for node in state.approved)
    )
    return paging.by_key(views, lambda view: view.node.lower(), str)


@router.post("/{task}/approvals", status_code=HTTPStatus.ACCEPTED)
def approve_task(
    task: TaskInPath, call: RelayApproval, services: ServicesDep, caller: CurrentPrincipal
) -> IntentResponse:
    """Relay a node's signed approval of a task to the chain."""
    permissions.require_node(caller, call.message.node)
    return build_intent_response(services[MessageService].relay_approval(task, call))


@router.post("/{task}/revocations", status_code=HTTPStatus.ACCEPTED)
def revoke_task(
    task: TaskInPath, call: RelayRevocation, services: ServicesDep, caller: CurrentPrincipal
) -> IntentResponse:
    """Relay a node's signed revocation of its approval, which takes effect from the next round."""
    permissions.require_node(caller, call.message.node)
    return build_intent_response(services[MessageService].relay_approval(task, call))
