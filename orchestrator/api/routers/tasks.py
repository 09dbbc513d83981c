"""Tasks: what is fine-tuned, on what terms, which nodes approve, and whether it goes on."""

from http import HTTPStatus
from typing import Self

from fastapi import APIRouter, Response
from pydantic import ConfigDict, model_validator

from contracts.api.base import Amount, ListPage, Name
from contracts.api.ledger import IntentAnswer
from contracts.api.models import EvaluationAnswer
from contracts.api.tasks import ApprovalAnswer, TaskAnswer, TaskOrderAnswer, TaskTerms
from contracts.digests import Digest
from contracts.messages import Address, Approval, Revocation, Signature
from contracts.task_config import TaskConfig
from orchestrator.api.access import Caller, ServicesOfApp, TokenFirst
from orchestrator.api.bodies import Body
from orchestrator.api.paging import Listing, PagingOfRequest
from orchestrator.api.preconditions import ExpectedVersions, entity_tag
from orchestrator.api.routers.paths import TaskInPath
from orchestrator.domain import permissions
from orchestrator.domain.chain import RelayApproval, RelayRevocation
from orchestrator.domain.versions import version_of_task
from orchestrator.services.queries import intent_view

router = APIRouter(prefix="/v1/tasks", tags=["tasks"], route_class=TokenFirst)

_TASKS = Listing("tasks", (int, int, str))


class TermsBody(TaskTerms):
    """The chain's TaskConfig, and no other field."""

    model_config = ConfigDict(extra="forbid")


class TaskOrderRequest(Body):
    """A task to create and fund; its spec and genesis adapter are stored already."""

    spec_digest: Digest
    name: Name
    config: TermsBody
    pool: Amount

    @model_validator(mode="after")
    def _one_spec(self) -> Self:
        if self.config.spec_digest != self.spec_digest:
            raise ValueError("spec_digest and config.spec_digest differ")
        return self


class ApprovalRequest(Body):
    """A signed approval."""

    message: Approval
    signature: Signature


class RevocationRequest(Body):
    """A signed revocation of an approval."""

    message: Revocation
    signature: Signature


class RefundRequest(Body):
    """Whose part of an ended task's pool is to be paid."""

    funder: Address


@router.get("", operation_id="list_tasks")
def list_tasks(services: ServicesOfApp, _: Caller, paging: PagingOfRequest) -> ListPage[TaskAnswer]:
    """All tasks: those on chain by number, then those ordered."""
    return _TASKS.answer(services.listings.tasks(paging.after(_TASKS), paging.limit))


@router.post("", operation_id="create_task", status_code=HTTPStatus.ACCEPTED)
def create_task(request: TaskOrderRequest, services: ServicesOfApp, _: Caller) -> TaskOrderAnswer:
    """Create and fund a task on chain; the worker sends the calls. The same request again changes nothing."""
    ordered = services.tasks.create(request.name, TaskConfig(**dict(request.config)), request.pool)
    return TaskOrderAnswer.model_validate(ordered)


@router.get("/{task}", operation_id="get_task")
def get_task(task: TaskInPath, services: ServicesOfApp, _: Caller, response: Response) -> TaskAnswer:
    """One task. Its ``ETag`` is what ``If-Match`` of an edit takes."""
    view = services.queries.task(task)
    response.headers["ETag"] = entity_tag(version_of_task(view))
    return view


@router.get("/{task}/evaluations", operation_id="list_task_evaluations")
def list_task_evaluations(
    task: TaskInPath, services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[EvaluationAnswer]:
    """A task's evaluations, by round and name."""
    listing = Listing(f"evaluations of {task}", (int, str))
    page = services.listings.evaluations(task, paging.after(listing), paging.limit)
    return listing.answer(page.shown_as(EvaluationAnswer.model_validate))


@router.get("/{task}/approvals", operation_id="list_approvals")
def list_approvals(
    task: TaskInPath, services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[ApprovalAnswer]:
    """The approvals of a task that stand on chain, by node."""
    listing = Listing(f"approvals of {task}", (str,))
    return listing.answer(services.queries.approvals(task, paging.after(listing), paging.limit))


@router.post("/{task}/approvals", operation_id="approve_task", status_code=HTTPStatus.ACCEPTED)
def approve_task(
    task: TaskInPath, request: ApprovalRequest, services: ServicesOfApp, caller: Caller
) -> IntentAnswer:
    """Relay a node's approval; what it signs is proof enough, whoever hands it in."""
    permissions.require_node(caller, request.message.node)
    intent = services.messages.relay_of_task(task, RelayApproval(request.message, request.signature))
    return intent_view(intent)


@router.post("/{task}/revocations", operation_id="revoke_task", status_code=HTTPStatus.ACCEPTED)
def revoke_task(
    task: TaskInPath, request: RevocationRequest, services: ServicesOfApp, caller: Caller
) -> IntentAnswer:
    """Relay a node's revocation of its approval, from the next round on."""
    permissions.require_node(caller, request.message.node)
    intent = services.messages.relay_of_task(task, RelayRevocation(request.message, request.signature))
    return intent_view(intent)


@router.post("/{task}/pause", operation_id="pause_task", status_code=HTTPStatus.ACCEPTED)
def pause_task(
    task: TaskInPath, services: ServicesOfApp, _: Caller, expected: ExpectedVersions
) -> IntentAnswer:
    """Abort the open round, without faults, and open no other until the pause is lifted."""
    return intent_view(services.council.pause(task, expected))


@router.delete("/{task}/pause", operation_id="unpause_task", status_code=HTTPStatus.ACCEPTED)
def unpause_task(
    task: TaskInPath, services: ServicesOfApp, _: Caller, expected: ExpectedVersions
) -> IntentAnswer:
    """Let rounds be requested again."""
    return intent_view(services.council.unpause(task, expected))


@router.post("/{task}/cancellation", operation_id="cancel_task", status_code=HTTPStatus.ACCEPTED)
def cancel_task(
    task: TaskInPath, services: ServicesOfApp, _: Caller, expected: ExpectedVersions
) -> IntentAnswer:
    """End the task, after its open round if there is one; what is left of the pool can then be refunded."""
    return intent_view(services.council.cancel(task, expected))


@router.post("/{task}/refunds", operation_id="refund_task", status_code=HTTPStatus.ACCEPTED)
def refund_task(
    task: TaskInPath, request: RefundRequest, services: ServicesOfApp, _: Caller, expected: ExpectedVersions
) -> IntentAnswer:
    """Pay a funder its part of what an ended task left in its pool."""
    return intent_view(services.council.refund(task, request.funder, expected))
