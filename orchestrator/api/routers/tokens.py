"""API tokens: made, listed, replaced and revoked. A secret is shown once, in the answer that makes it."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path
from pydantic import ConfigDict, Field

from contracts.api.base import Integer, ListPage, Name
from contracts.api.identity import Role, TokenAnswer, TokenSecretAnswer
from contracts.messages import Address
from orchestrator.api.access import Caller, ServicesOfApp, TokenFirst
from orchestrator.api.bodies import Body
from orchestrator.api.idempotency import holds_a_secret
from orchestrator.api.paging import Listing, PagingOfRequest
from orchestrator.domain.credentials import TokenRecord
from orchestrator.services.tokens import DEFAULT_LIFETIME_S, LONGEST_LIFETIME_S, IssuedToken, TokenRequest

router = APIRouter(prefix="/v1/tokens", tags=["tokens"], route_class=TokenFirst)

_TOKENS = Listing("tokens", (int,))
_SECRET = [Depends(holds_a_secret)]

TokenInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the token's number, as listed")]

_MOST_OPERATIONS = 200
OperationId = Annotated[str, Field(max_length=80)]


class TokenOrder(Body):
    """A token to be made. ``operations`` narrows it to some of its role's; left out, it may all of them."""

    model_config = ConfigDict(
        json_schema_extra={
            "example": {
                "name": "nightly export",
                "role": "auditor",
                "operations": ["list_tasks", "list_rounds"],
                "lasts_s": 604_800,
            }
        },
    )

    name: Name
    role: Role
    node: Address | None = Field(default=None, description="the node of an operator; nobody else has one")
    operations: (
        Annotated[tuple[OperationId, ...], Field(min_length=1, max_length=_MOST_OPERATIONS)] | None
    ) = None
    lasts_s: Annotated[Integer, Field(ge=60, le=LONGEST_LIFETIME_S)] = DEFAULT_LIFETIME_S

    def to_request(self) -> TokenRequest:
        """What the service takes."""
        operations = None if self.operations is None else frozenset(self.operations)
        return TokenRequest(self.name, self.role, self.node, operations, self.lasts_s)


@router.get("", operation_id="list_tokens")
def list_tokens(services: ServicesOfApp, caller: Caller, paging: PagingOfRequest) -> ListPage[TokenAnswer]:
    """All tokens that have not been revoked, oldest first; an operator sees those of its own node."""
    return _TOKENS.answer(services.tokens.list(caller, paging.after(_TOKENS), paging.limit).shown_as(_answer))


@router.post("", operation_id="create_token", status_code=HTTPStatus.CREATED, dependencies=_SECRET)
def create_token(order: TokenOrder, services: ServicesOfApp, caller: Caller) -> TokenSecretAnswer:
    """Make a token. It cannot have more rights than the one that asks for it."""
    return secret_answer(services.tokens.create(caller, order.to_request()))


@router.get("/current", operation_id="get_current_token")
def get_current_token(services: ServicesOfApp, caller: Caller) -> TokenAnswer:
    """The token that this request shows."""
    return _answer(services.tokens.current(caller))


@router.delete("/current", operation_id="revoke_current_token", status_code=HTTPStatus.NO_CONTENT)
def revoke_current_token(services: ServicesOfApp, caller: Caller) -> None:
    """Make the token that this request shows, and the browser sessions that it opened, worthless at once."""
    services.tokens.revoke(caller, services.tokens.current(caller).id)


@router.post(
    "/{token}/rotation",
    operation_id="rotate_token",
    status_code=HTTPStatus.CREATED,
    dependencies=_SECRET,
)
def rotate_token(token: TokenInPath, services: ServicesOfApp, caller: Caller) -> TokenSecretAnswer:
    """Give a token a new secret, for as long again; the old secret is worthless at once."""
    return secret_answer(services.tokens.rotate(caller, token))


@router.delete("/{token}", operation_id="revoke_token", status_code=HTTPStatus.NO_CONTENT)
def revoke_token(token: TokenInPath, services: ServicesOfApp, caller: Caller) -> None:
    """Make a token, and the browser sessions that it opened, worthless at once."""
    services.tokens.revoke(caller, token)


def secret_answer(issued: IssuedToken) -> TokenSecretAnswer:
    """The answer for a token that was just made."""
    return TokenSecretAnswer.of(_answer(issued.record), secret=issued.secret)


def _answer(record: TokenRecord) -> TokenAnswer:
    operations = None if record.operations is None else sorted(record.operations)
    return TokenAnswer.of(record, token=record.id, operations=operations)
