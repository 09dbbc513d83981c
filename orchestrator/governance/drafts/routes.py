"""Drafts of tasks, and the base models that are offered for them."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Path

from contracts.api.base import ListPage
from contracts.api.council import GovernanceActionResponse
from contracts.api.drafts import DraftPreview, OfferResponse, TaskDraft
from contracts.digests import Digest
from orchestrator.common.pages import Page
from orchestrator.governance.drafts.service import DraftService
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.paths import TaskInPath
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1", tags=["tasks"], route_class=AuthenticatedRoute)

OfferInPath = Annotated[Digest, Path(description="the digest of the template's spec")]
_OFFERS = Listing("offers", (str,))


@router.get("/offers")
def list_offers(services: ServicesOfApp, _: Caller, paging: PagingOfRequest) -> ListPage[OfferResponse]:
    """The base models that a draft can choose from, by digest."""
    with services.records.read() as unit:
        offers = unit[SpecRepository].offers()
    return _OFFERS.answer(
        Page.within(offers, paging.after(_OFFERS), paging.limit, lambda each: (each.offer,))
    )


@router.put("/offers/{digest}")
def put_offer(digest: OfferInPath, services: ServicesOfApp, _: Caller) -> OfferResponse:
    """Offer a stored spec and its first adapter as a template. Both are kept while the offer stands."""
    return services[DraftService].offer(digest)


@router.delete("/offers/{digest}", status_code=HTTPStatus.NO_CONTENT)
def withdraw_offer(digest: OfferInPath, services: ServicesOfApp, _: Caller) -> None:
    """Take an offer off the list."""
    services[DraftService].withdraw(digest)


@router.post("/drafts/preview")
def preview_draft(draft: TaskDraft, services: ServicesOfApp, _: Caller) -> DraftPreview:
    """The spec and terms that a draft gives, and its first fault with the field's name. Nothing is stored."""
    return services[DraftService].preview(draft)


@router.post("/drafts", status_code=HTTPStatus.ACCEPTED, responses={507: {}})
def draft_task(draft: TaskDraft, services: ServicesOfApp, _: Caller) -> GovernanceActionResponse:
    """Store a draft's spec, and draft the council's order that creates the task."""
    return services[DraftService].create(draft)


@router.get("/tasks/{task}/draft")
def get_task_draft(task: TaskInPath, services: ServicesOfApp, _: Caller) -> TaskDraft:
    """A draft that trains a task again. To go on from one of its models, add ``start_from``."""
    return services[DraftService].of_task(task)
