"""REST endpoints for users, their passkeys and sign-in links."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path

from collegium.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.identity import TicketResponse, UserResponse
from orchestrator.identity.users import UserCreateRequest, UserService
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.idempotency.handler import mark_no_store
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/users", tags=["users"], route_class=AuthenticatedRoute)

Number = Annotated[int, Path(ge=1, lt=1 << 63, description="its number, as listed")]


@router.get("")
def list_users(services: ServicesDep, paging: PagingDep) -> ListPage[UserResponse]:
    """List passkey users, and everyone who has used single sign-on, oldest first."""
    return paging.respond(services[UserService].list(paging.after(int), paging.limit))


@router.post("", status_code=HTTPStatus.CREATED, responses={404: {}})
def create_user(request: UserCreateRequest, services: ServicesDep, caller: Caller) -> UserResponse:
    """Create a passkey user. They need a sign-in link to register their first passkey."""
    return services[UserService].add(caller, request)


@router.post("/{user}/links", status_code=HTTPStatus.CREATED, dependencies=[Depends(mark_no_store)])
def create_user_link(user: Number, services: ServicesDep, caller: Caller) -> TicketResponse:
    """Create a single-use sign-in link with which a user registers a passkey."""
    return services[UserService].create_link(caller, user)


@router.delete("/{user}", status_code=HTTPStatus.NO_CONTENT)
def delete_user(user: Number, services: ServicesDep, caller: Caller) -> None:
    """Remove a user, and revoke every credential that they hold or created.

    A user whom the identity provider still gives a role can sign in again.
    """
    services[UserService].remove(caller, user)


@router.delete("/{user}/passkeys/{passkey}", status_code=HTTPStatus.NO_CONTENT)
def remove_passkey(user: Number, passkey: Number, services: ServicesDep, caller: Caller) -> None:
    """Revoke a passkey and every credential derived from it. Only an admin removes other users'."""
    services[UserService].remove_passkey(caller, user, passkey)
