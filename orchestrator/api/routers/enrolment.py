"""Enrolment: the council invites, a network hands in its statement, the council decides."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path
from pydantic import Field

from contracts.api.base import Integer, ListPage
from contracts.api.enrolment import EnrolmentAnswer, EnrolmentApproval, InviteAnswer
from contracts.messages import Enrolment, NetworkName, Signature
from orchestrator.api.access import Caller, OpenRoute, ServicesOfApp, TokenFirst
from orchestrator.api.bodies import Body, WithoutNull
from orchestrator.api.idempotency import holds_a_secret
from orchestrator.api.paging import Listing, PagingOfRequest
from orchestrator.services.queries import intent_view

router = APIRouter(prefix="/v1/enrolments", tags=["enrolment"], route_class=TokenFirst)
open_router = APIRouter(prefix="/v1/enrolments", tags=["enrolment"], route_class=OpenRoute)
"""For those who have no token yet: the invite in the body is what they show."""

_ENROLMENTS = Listing("enrolments", (int,))

EnrolmentInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the enrolment's number at this hub")]

_HOUR_S = 3600
_MOST_LASTS_S = 30 * 24 * _HOUR_S


class InviteRequest(Body):
    """Whom to invite."""

    network: NetworkName
    group: Annotated[Integer, Field(ge=1, lt=1 << 63)]
    lasts_s: Annotated[Integer, Field(ge=_HOUR_S, le=_MOST_LASTS_S)] = 72 * _HOUR_S


class EnrolmentRequest(Body):
    """A network's statement, and the invite that lets it in."""

    invite: Annotated[str, Field(min_length=1, max_length=200)]
    message: Enrolment
    signature: Signature


class RefusalRequest(Body):
    """Why not."""

    reason: Annotated[str, Field(min_length=1, max_length=500), WithoutNull]


@open_router.post("", operation_id="enrol", status_code=HTTPStatus.CREATED)
def enrol(request: EnrolmentRequest, services: ServicesOfApp) -> EnrolmentAnswer:
    """Hand in a statement that binds a network's keys; the same again changes nothing."""
    record = services.enrolment.enrol(request.invite, request.message, request.signature)
    return EnrolmentAnswer.model_validate(record)


@router.post(
    "/invites",
    operation_id="invite_network",
    status_code=HTTPStatus.CREATED,
    dependencies=[Depends(holds_a_secret)],
)
def invite_network(request: InviteRequest, services: ServicesOfApp, _: Caller) -> InviteAnswer:
    """Make an invite that lets one statement of one network in."""
    record, secret = services.enrolment.invite(request.network, request.group, request.lasts_s)
    return InviteAnswer.of(record, secret=secret)


@router.get("", operation_id="list_enrolments")
def list_enrolments(services: ServicesOfApp, _: Caller, paging: PagingOfRequest) -> ListPage[EnrolmentAnswer]:
    """All enrolments, oldest first."""
    page = services.enrolment.list(paging.after(_ENROLMENTS), paging.limit)
    return _ENROLMENTS.answer(page.shown_as(EnrolmentAnswer.model_validate))


@router.get("/{enrolment}", operation_id="get_enrolment")
def get_enrolment(enrolment: EnrolmentInPath, services: ServicesOfApp, _: Caller) -> EnrolmentAnswer:
    """One enrolment, its statement and signature as they came."""
    return EnrolmentAnswer.model_validate(services.enrolment.get(enrolment))


@router.post("/{enrolment}/approval", operation_id="approve_enrolment", status_code=HTTPStatus.ACCEPTED)
def approve_enrolment(enrolment: EnrolmentInPath, services: ServicesOfApp, _: Caller) -> EnrolmentApproval:
    """Have the node admitted on chain; the worker sends the call."""
    record, intent = services.enrolment.approve(enrolment)
    return EnrolmentApproval(
        enrolment=EnrolmentAnswer.model_validate(record),
        intent=intent_view(intent),
    )


@router.post("/{enrolment}/refusal", operation_id="refuse_enrolment")
def refuse_enrolment(
    enrolment: EnrolmentInPath, request: RefusalRequest, services: ServicesOfApp, _: Caller
) -> EnrolmentAnswer:
    """Say no, and why; the statement is kept."""
    return EnrolmentAnswer.model_validate(services.enrolment.refuse(enrolment, request.reason))
