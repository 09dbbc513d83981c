"""People with a name at the hub, their passkeys, and the links by which they get one."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path

from contracts.api.base import ListPage
from contracts.api.identity import PersonResponse, TicketResponse
from orchestrator.identity.users import PeopleService, PersonOrder
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.idempotency.handler import holds_a_secret
from orchestrator.web.pagination import Listing, PagingOfRequest
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1/people", tags=["people"], route_class=AuthenticatedRoute)

_PEOPLE = Listing("people", (int,))
Number = Annotated[int, Path(ge=1, lt=1 << 63, description="its number, as listed")]


@router.get("")
def list_people(services: ServicesOfApp, _: Caller, paging: PagingOfRequest) -> ListPage[PersonResponse]:
    """Who may sign in with a passkey, and who has come by the identity provider; oldest first."""
    return _PEOPLE.answer(services[PeopleService].list(paging.after(_PEOPLE), paging.limit))


@router.post("", status_code=HTTPStatus.CREATED, responses={404: {}})
def add_person(order: PersonOrder, services: ServicesOfApp, caller: Caller) -> PersonResponse:
    """Add somebody who is to sign in with a passkey. They need a link to make it."""
    return services[PeopleService].add(caller, order)


@router.post("/{person}/links", status_code=HTTPStatus.CREATED, dependencies=[Depends(holds_a_secret)])
def create_person_link(person: Number, services: ServicesOfApp, caller: Caller) -> TicketResponse:
    """Make a single-use link that signs somebody in, so that they can make a passkey."""
    return services[PeopleService].link(caller, person)


@router.delete("/{person}", status_code=HTTPStatus.NO_CONTENT)
def remove_person(person: Number, services: ServicesOfApp, caller: Caller) -> None:
    """Remove a person, and revoke every credential that they hold or created.

    A person whom the identity provider still gives a role can sign in again.
    """
    services[PeopleService].remove(caller, person)


@router.delete("/{person}/passkeys/{passkey}", status_code=HTTPStatus.NO_CONTENT)
def remove_passkey(person: Number, passkey: Number, services: ServicesOfApp, caller: Caller) -> None:
    """Revoke a passkey and every credential derived from it. Only an admin removes other people's."""
    services[PeopleService].remove_passkey(caller, person, passkey)
