"""The council, and its orders: they wait here for signatures, and go to the chain with enough."""

import json
from http import HTTPStatus
from typing import Annotated, Literal

from fastapi import APIRouter, Path, Query
from pydantic import Field, TypeAdapter, field_validator

from contracts.api.base import ListPage
from contracts.api.council import CouncilResponse, OrderResponse
from contracts.digests import Digest
from contracts.protocol.governance_actions import Action, MemberSignature, OrderFile
from contracts.protocol.messages import Address
from orchestrator.governance.council.service import OrderService, orders_of_unit
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1", tags=["council"], route_class=AuthenticatedRoute)

OrderInPath = Annotated[Digest, Path(description="the order's EIP-712 digest")]
StatusInQuery = Annotated[Literal["waiting"] | None, Query(description="only those that lack signatures")]
_ActionOfItsKind = Annotated[Action, Field(discriminator="kind")]


class OrderSignatureRequest(Body):
    """A member's signature of an order: by its key, or as its wallet takes it (ERC-1271)."""

    member: Address
    signature: MemberSignature


class DraftRequest(Body):
    """What the council is to order."""

    action: _ActionOfItsKind

    @field_validator("action", mode="before")
    @classmethod
    def _converts_nothing(cls, given: object) -> Action:
        # An action takes texts for numbers and truth values, as the command line has no others. JSON has.
        return TypeAdapter[Action](_ActionOfItsKind).validate_json(json.dumps(given), strict=True)


@router.get("/council", operation_id="get_council")
def get_council(services: ServicesOfApp, _: Caller) -> CouncilResponse:
    """Who the council's members are, and how many must sign."""
    return services[OrderService].council()


@router.get("/orders", operation_id="list_orders")
def list_orders(
    services: ServicesOfApp, _: Caller, paging: PagingOfRequest, status: StatusInQuery = None
) -> ListPage[OrderResponse]:
    """Orders, newest first."""
    listing = Listing(f"{status or 'all'} orders", (int,))
    with services.records.read() as unit:
        return listing.answer(
            orders_of_unit(unit, services.clock, paging.after(listing), paging.limit, status)
        )


@router.post("/orders", operation_id="submit_order", status_code=HTTPStatus.ACCEPTED)
def submit_order(file: OrderFile, services: ServicesOfApp, caller: Caller) -> OrderResponse:
    """Hand in an order file; its members' signatures join those known. Only an admin's may be unsigned."""
    return services[OrderService].submit(file, is_admin=caller.role == "admin")


@router.post("/order-drafts", status_code=HTTPStatus.ACCEPTED, responses={404: {}})
def draft_order(request: DraftRequest, services: ServicesOfApp, _: Caller) -> OrderResponse:
    """Draft any order, such as one that waives a fine. The same request again changes nothing."""
    return services[OrderService].draft_alone(request.action)


@router.get("/orders/{digest}", operation_id="get_order")
def get_order(digest: OrderInPath, services: ServicesOfApp, _: Caller) -> OrderResponse:
    """One order, with its signatures."""
    return services[OrderService].get(digest)


@router.delete("/orders/{digest}", operation_id="discard_order", status_code=HTTPStatus.NO_CONTENT)
def discard_order(digest: OrderInPath, services: ServicesOfApp, _: Caller) -> None:
    """Have the hub forget an order. Copies of its signatures are good until it expires."""
    services[OrderService].discard(digest)


@router.post("/orders/{digest}/signatures", operation_id="sign_order", status_code=HTTPStatus.ACCEPTED)
def sign_order(
    digest: OrderInPath, request: OrderSignatureRequest, services: ServicesOfApp, _: Caller
) -> OrderResponse:
    """Add a member's signature; it is proof enough, whoever hands it in."""
    return services[OrderService].sign(digest, request.member, request.signature)
