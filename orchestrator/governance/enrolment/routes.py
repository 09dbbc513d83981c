"""REST endpoints for enrolment: an admin invites, the network applies, and the council admits it."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path
from pydantic import Field

from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage, StrictInteger
from contracts.api.enrolment import (
    EnrolmentDecisionResponse,
    EnrolmentResponse,
    InviteResponse,
    OpenInviteResponse,
)
from contracts.names import DisplayName
from contracts.protocol.messages import Enrolment, Signature
from orchestrator.governance.enrolment.service import EnrolmentService
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal, OpenRoute
from orchestrator.web.bodies import Body, NoNullBytes
from orchestrator.web.idempotency.handler import mark_no_store
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/enrolments", tags=["enrolment"], route_class=AuthenticatedRoute)
open_router = APIRouter(prefix="/v1/enrolments", tags=["enrolment"], route_class=OpenRoute)
"""Needs no API token: the invite in the request body is the credential."""


EnrolmentInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the enrolment's number at this hub")]
InviteInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the invite's number at this hub")]

_HOUR_S = 3600
_MAX_TTL_S = 30 * 24 * _HOUR_S


class InviteRequest(Body):
    """The network to invite, its group, and how long the invite is valid."""

    network: DisplayName
    group: Annotated[StrictInteger, Field(ge=1, lt=1 << 63)]
    ttl_s: Annotated[StrictInteger, Field(ge=_HOUR_S, le=_MAX_TTL_S)] = 72 * _HOUR_S


class EnrolmentRequest(Body):
    """A network's signed enrolment statement and its invite secret."""

    invite: Annotated[str, Field(min_length=1, max_length=200)]
    message: Enrolment
    signature: Signature


class ApprovalRequest(Body):
    """The check number (six groups of five digits) read out by the network, or null to skip the check."""

    check_number: Annotated[str, Field(max_length=100)] | None = None


class RefusalRequest(Body):
    """The reason for refusing an enrolment."""

    reason: Annotated[str, Field(min_length=1, max_length=500), NoNullBytes]


@open_router.post("", status_code=HTTPStatus.CREATED)
def enrol(request: EnrolmentRequest, services: ServicesDep) -> EnrolmentResponse:
    """Submit the signed statement that binds a network to its keys. Idempotent."""
    return services[EnrolmentService].enrol(request.invite, request.message, request.signature)


@router.post("/invites", status_code=HTTPStatus.CREATED, dependencies=[Depends(mark_no_store)])
def invite_network(request: InviteRequest, services: ServicesDep, caller: CurrentPrincipal) -> InviteResponse:
    """Create a single-use invite for a network."""
    return services[EnrolmentService].invite(caller, request.network, request.group, request.ttl_s)


@router.get("/invites")
def list_invites(services: ServicesDep, paging: PagingDep) -> ListPage[OpenInviteResponse]:
    """List the invites that can still be used, oldest first, without their secrets."""
    return paging.respond(services[EnrolmentService].list_invites(paging.after(int), paging.limit))


@router.delete("/invites/{invite}", status_code=HTTPStatus.NO_CONTENT)
def withdraw_invite(invite: InviteInPath, services: ServicesDep) -> None:
    """Withdraw an unused invite, so that nobody can enrol with it."""
    services[EnrolmentService].withdraw_invite(invite)


@router.get("")
def list_enrolments(services: ServicesDep, paging: PagingDep) -> ListPage[EnrolmentResponse]:
    """List all enrolments, oldest first."""
    return paging.respond(services[EnrolmentService].list(paging.after(int), paging.limit))


@router.get("/{enrolment}")
def get_enrolment(enrolment: EnrolmentInPath, services: ServicesDep) -> EnrolmentResponse:
    """Get an enrolment with its original statement and signature."""
    return services[EnrolmentService].get(enrolment)


@router.post("/{enrolment}/approval", status_code=HTTPStatus.ACCEPTED)
def approve_enrolment(
    enrolment: EnrolmentInPath, services: ServicesDep, request: ApprovalRequest | None = None
) -> EnrolmentDecisionResponse:
    """Approve an enrolment, and draft the governance action that admits its node."""
    return services[EnrolmentService].approve(enrolment, None if request is None else request.check_number)


@router.post("/{enrolment}/end", status_code=HTTPStatus.ACCEPTED)
def end_enrolment(enrolment: EnrolmentInPath, services: ServicesDep) -> EnrolmentDecisionResponse:
    """Draft the governance action that dismisses the node. The network can rejoin with a new invite."""
    return services[EnrolmentService].end(enrolment)


@router.post("/{enrolment}/refusal")
def refuse_enrolment(
    enrolment: EnrolmentInPath, request: RefusalRequest, services: ServicesDep
) -> EnrolmentResponse:
    """Refuse a network's request to join the consortium. The signed request is kept."""
    return services[EnrolmentService].refuse(enrolment, request.reason)
