"""Enrolment: an admin invites, a network hands in its statement, the council admits it by an order."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path
from pydantic import Field

from contracts.api.base import ListPage, StrictInteger
from contracts.api.enrolment import EnrolmentDecisionResponse, EnrolmentResponse, InviteResponse
from contracts.protocol.messages import Enrolment, NetworkName, Signature
from orchestrator.governance.enrolment.service import EnrolmentService
from orchestrator.web.authorization import AuthenticatedRoute, Caller, OpenRoute
from orchestrator.web.bodies import Body, WithoutNull
from orchestrator.web.idempotency.handler import holds_a_secret
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1/enrolments", tags=["enrolment"], route_class=AuthenticatedRoute)
open_router = APIRouter(prefix="/v1/enrolments", tags=["enrolment"], route_class=OpenRoute)
"""For those who have no token yet: the invite in the body is what they show."""

_ENROLMENTS = Listing("enrolments", (int,))

EnrolmentInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the enrolment's number at this hub")]

_HOUR_S = 3600
_MAX_TTL_S = 30 * 24 * _HOUR_S


class InviteRequest(Body):
    """Whom to invite."""

    network: NetworkName
    group: Annotated[StrictInteger, Field(ge=1, lt=1 << 63)]
    ttl_s: Annotated[StrictInteger, Field(ge=_HOUR_S, le=_MAX_TTL_S)] = 72 * _HOUR_S


class EnrolmentRequest(Body):
    """A network's statement, and the invite that lets it in."""

    invite: Annotated[str, Field(min_length=1, max_length=200)]
    message: Enrolment
    signature: Signature


class ApprovalRequest(Body):
    """The six groups of five digits that the network has read out; null where they were not compared."""

    check_number: Annotated[str, Field(max_length=100)] | None = None


class RefusalRequest(Body):
    """Why not."""

    reason: Annotated[str, Field(min_length=1, max_length=500), WithoutNull]


@open_router.post("", operation_id="enrol", status_code=HTTPStatus.CREATED)
def enrol(request: EnrolmentRequest, services: ServicesOfApp) -> EnrolmentResponse:
    """Hand in a statement that binds a network's keys; the same again changes nothing."""
    return services[EnrolmentService].enrol(request.invite, request.message, request.signature)


@router.post(
    "/invites",
    operation_id="invite_network",
    status_code=HTTPStatus.CREATED,
    dependencies=[Depends(holds_a_secret)],
)
def invite_network(request: InviteRequest, services: ServicesOfApp, caller: Caller) -> InviteResponse:
    """Make an invite that lets one statement of one network in."""
    return services[EnrolmentService].invite(caller, request.network, request.group, request.ttl_s)


@router.get("", operation_id="list_enrolments")
def list_enrolments(
    services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[EnrolmentResponse]:
    """All enrolments, oldest first."""
    return _ENROLMENTS.response(services[EnrolmentService].list(paging.after(_ENROLMENTS), paging.limit))


@router.get("/{enrolment}", operation_id="get_enrolment")
def get_enrolment(enrolment: EnrolmentInPath, services: ServicesOfApp, _: Caller) -> EnrolmentResponse:
    """One enrolment, its statement and signature as they came."""
    return services[EnrolmentService].get(enrolment)


@router.post("/{enrolment}/approval", operation_id="approve_enrolment", status_code=HTTPStatus.ACCEPTED)
def approve_enrolment(
    enrolment: EnrolmentInPath, services: ServicesOfApp, _: Caller, request: ApprovalRequest | None = None
) -> EnrolmentDecisionResponse:
    """Draft the council's order that admits the network's node."""
    return services[EnrolmentService].approve(enrolment, None if request is None else request.check_number)


@router.post("/{enrolment}/end", operation_id="end_enrolment", status_code=HTTPStatus.ACCEPTED)
def end_enrolment(
    enrolment: EnrolmentInPath, services: ServicesOfApp, _: Caller
) -> EnrolmentDecisionResponse:
    """Draft the council's order that dismisses the node; the network may come again with another invite."""
    return services[EnrolmentService].end(enrolment)


@router.post("/{enrolment}/refusal", operation_id="refuse_enrolment")
def refuse_enrolment(
    enrolment: EnrolmentInPath, request: RefusalRequest, services: ServicesOfApp, _: Caller
) -> EnrolmentResponse:
    """Say no, and why; the statement is kept."""
    return services[EnrolmentService].refuse(enrolment, request.reason)
