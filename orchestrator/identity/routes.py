"""REST endpoints for API tokens, node sign-in, dashboard sessions and users."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path
from pydantic import Field

from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.identity import (
    ChallengeResponse,
    SessionResponse,
    TicketResponse,
    TokenResponse,
    TokenSecretResponse,
    UserResponse,
)
from contracts.protocol.messages import Address, Signature
from orchestrator.identity.node_sign_in import NodeSignInService
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.tokens import TokenCreateRequest, TokenService
from orchestrator.identity.users import UserCreateRequest, UserService
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal, OpenRoute
from orchestrator.web.bodies import Body
from orchestrator.web.idempotency.handler import mark_no_store
from orchestrator.web.services import ServicesDep

tokens = APIRouter(prefix="/v1/tokens", tags=["tokens"], route_class=AuthenticatedRoute)
sign_in = APIRouter(prefix="/v1/sign-in", tags=["sign-in"], route_class=OpenRoute)
sessions = APIRouter(tags=["sessions"], route_class=AuthenticatedRoute)
users = APIRouter(prefix="/v1/users", tags=["users"], route_class=AuthenticatedRoute)

_SECRET = [Depends(mark_no_store)]
TokenInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the token's number, as listed")]
Number = Annotated[int, Path(ge=1, lt=1 << 63, description="its number, as listed")]


@tokens.get("")
def list_tokens(
    services: ServicesDep, caller: CurrentPrincipal, paging: PagingDep
) -> ListPage[TokenResponse]:
    """List API tokens, oldest first. Operators see only their own node's."""
    return paging.respond(services[TokenService].list(caller, paging.after(int), paging.limit))


@tokens.post("", status_code=HTTPStatus.CREATED, dependencies=_SECRET)
def create_token(
    request: TokenCreateRequest, services: ServicesDep, caller: CurrentPrincipal
) -> TokenSecretResponse:
    """Create an API token with at most the caller's permissions. Its secret is shown only once."""
    return services[TokenService].create(caller, request)


@tokens.get("/current")
def get_current_token(services: ServicesDep, caller: CurrentPrincipal) -> TokenResponse:
    """Get the token that authenticates this request."""
    return services[TokenService].current(caller)


@tokens.delete("/current", status_code=HTTPStatus.NO_CONTENT)
def revoke_current_token(services: ServicesDep, caller: CurrentPrincipal) -> None:
    """Revoke the token that authenticates this request, and every credential derived from it."""
    services[TokenService].revoke(caller, services[TokenService].current(caller).token)


@tokens.post("/{token}/rotation", status_code=HTTPStatus.CREATED, dependencies=_SECRET)
def rotate_token(token: TokenInPath, services: ServicesDep, caller: CurrentPrincipal) -> TokenSecretResponse:
    """Replace a token's secret and restart its lifetime. The old secret stops working at once."""
    return services[TokenService].rotate(caller, token)


@tokens.delete("/{token}", status_code=HTTPStatus.NO_CONTENT)
def revoke_token(token: TokenInPath, services: ServicesDep, caller: CurrentPrincipal) -> None:
    """Revoke a token and every credential derived from it: tokens, sessions, passkeys, invites."""
    services[TokenService].revoke(caller, token)


class ChallengeRequest(Body):
    """The node to sign in as."""

    node: Address


class SignInRequest(Body):
    """A signed challenge."""

    nonce: Annotated[str, Field(pattern=r"^[A-Za-z0-9]{16,64}$")]
    signature: Signature


@sign_in.post("/challenges", status_code=HTTPStatus.CREATED, responses={403: {}, 404: {}})
def create_challenge(request: ChallengeRequest, services: ServicesDep) -> ChallengeResponse:
    """Create a challenge, which the node's signing key must sign within five minutes."""
    return ChallengeResponse.model_validate(services[NodeSignInService].challenge(request.node))


@sign_in.post("/tokens", status_code=HTTPStatus.CREATED, responses={403: {}})
def sign_in_node(request: SignInRequest, services: ServicesDep) -> TokenSecretResponse:
    """Exchange a signed challenge for an operator's token that lasts an hour. A challenge works once."""
    return services[NodeSignInService].redeem(request.nonce, request.signature)


SessionInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the session's number, as listed")]


@sessions.get("/v1/sessions")
def list_sessions(services: ServicesDep, paging: PagingDep) -> ListPage[SessionResponse]:
    """List the open dashboard sessions."""
    return paging.respond(services[SessionService].list(paging.after(int), paging.limit))


@sessions.delete("/v1/sessions/{session}", status_code=HTTPStatus.NO_CONTENT)
def end_session(session: SessionInPath, services: ServicesDep) -> None:
    """Sign a browser out at once, and revoke the credentials that were created in its session."""
    services[SessionService].end(session)


@sessions.post("/dashboard/tickets", status_code=HTTPStatus.CREATED, dependencies=_SECRET)
def create_ticket(services: ServicesDep, caller: CurrentPrincipal) -> TicketResponse:
    """Create a single-use link that signs a browser in to the dashboard, with the caller's permissions."""
    return services[SessionService].create_link(caller)


@users.get("")
def list_users(services: ServicesDep, paging: PagingDep) -> ListPage[UserResponse]:
    """List passkey users, and everyone who has used single sign-on, oldest first."""
    return paging.respond(services[UserService].list(paging.after(int), paging.limit))


@users.post("", status_code=HTTPStatus.CREATED, responses={404: {}})
def create_user(request: UserCreateRequest, services: ServicesDep, caller: CurrentPrincipal) -> UserResponse:
    """Create a passkey user. They need a sign-in link to register their first passkey."""
    return services[UserService].add(caller, request)


@users.post("/{user}/links", status_code=HTTPStatus.CREATED, dependencies=_SECRET)
def create_user_link(user: Number, services: ServicesDep, caller: CurrentPrincipal) -> TicketResponse:
    """Create a single-use sign-in link with which a user registers a passkey."""
    return services[UserService].create_link(caller, user)


@users.delete("/{user}", status_code=HTTPStatus.NO_CONTENT)
def delete_user(user: Number, services: ServicesDep, caller: CurrentPrincipal) -> None:
    """Remove a user, and revoke every credential that they hold or created.

    A user whom the identity provider still gives a role can sign in again.
    """
    services[UserService].remove(caller, user)


@users.delete("/{user}/passkeys/{passkey}", status_code=HTTPStatus.NO_CONTENT)
def remove_passkey(user: Number, passkey: Number, services: ServicesDep, caller: CurrentPrincipal) -> None:
    """Revoke a passkey and every credential derived from it. Only an admin removes other users'."""
    services[UserService].remove_passkey(caller, user, passkey)
