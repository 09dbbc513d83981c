"""REST endpoints for creating, listing, rotating and revoking API tokens."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path

from collegium.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.identity import TokenResponse, TokenSecretResponse
from orchestrator.identity.tokens import TokenCreateRequest, TokenService
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.idempotency.handler import mark_no_store
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tokens", tags=["tokens"], route_class=AuthenticatedRoute)

_SECRET = [Depends(mark_no_store)]

TokenInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the token's number, as listed")]


@router.get("")
def list_tokens(services: ServicesDep, caller: Caller, paging: PagingDep) -> ListPage[TokenResponse]:
    """List API tokens, oldest first. Operators see only their own node's."""
    return paging.respond(services[TokenService].list(caller, paging.after(int), paging.limit))


@router.post("", status_code=HTTPStatus.CREATED, dependencies=_SECRET)
def create_token(request: TokenCreateRequest, services: ServicesDep, caller: Caller) -> TokenSecretResponse:
    """Create an API token with at most the caller's permissions. Its secret is shown only once."""
    return services[TokenService].create(caller, request)


@router.get("/current")
def get_current_token(services: ServicesDep, caller: Caller) -> TokenResponse:
    """Get the token that authenticates this request."""
    return services[TokenService].current(caller)


@router.delete("/current", status_code=HTTPStatus.NO_CONTENT)
def revoke_current_token(services: ServicesDep, caller: Caller) -> None:
    """Revoke the token that authenticates this request, and every credential derived from it."""
    services[TokenService].revoke(caller, services[TokenService].current(caller).token)


@router.post("/{token}/rotation", status_code=HTTPStatus.CREATED, dependencies=_SECRET)
def rotate_token(token: TokenInPath, services: ServicesDep, caller: Caller) -> TokenSecretResponse:
    """Replace a token's secret and restart its lifetime. The old secret stops working at once."""
    return services[TokenService].rotate(caller, token)


@router.delete("/{token}", status_code=HTTPStatus.NO_CONTENT)
def revoke_token(token: TokenInPath, services: ServicesDep, caller: Caller) -> None:
    """Revoke a token and every credential derived from it: tokens, sessions, passkeys, invites, webhooks."""
    services[TokenService].revoke(caller, token)
