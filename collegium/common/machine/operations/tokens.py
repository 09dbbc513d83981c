"""The operations on the tokens of a machine's REST API, which a hospital and a node share."""

import time
from http import HTTPStatus
from typing import Annotated

from pydantic import Field

from collegium.common.cli.lifetime import parse_lifetime_s
from collegium.common.cli.output import bad_input
from collegium.common.machine.api.tokens import NewToken, Scope, Token, TokenRequest
from collegium.common.machine.commands import validate_input
from collegium.common.machine.operations.declaration import Caller, InBody, InUrl, Operation
from contracts.api.base import ListPage, StrictInteger
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.names import DisplayName
from contracts.protocol.terms import DAY_S

SUMMARY = "List, create and revoke the tokens of the REST API."


def _format_tokens(result: ListPage[Token]) -> str:
    return "\n".join(
        f"{each.id}  {each.name}  {each.scope}  {time.strftime('until %F', time.gmtime(each.expires_unix_s))}"
        for each in result.items
    )


@Operation(route="GET /v1/tokens", command="token", scope=Scope.POLICY, output=_format_tokens)
def list_tokens(caller: Caller) -> ListPage[Token]:
    """List the tokens, without their secrets."""
    return caller.paging.by_position(caller.store.list_tokens())


def _parse_days(lifetime: str) -> int:
    days, rest_s = divmod(parse_lifetime_s(lifetime), DAY_S)
    if rest_s:
        raise bad_input(f"--expires-in {lifetime}: expected whole days, as in 7d", "bad_usage")
    return days


@Operation(
    route="POST /v1/tokens",
    command="token --create NAME",
    scope=Scope.POLICY,
    status=HTTPStatus.CREATED,
    audit="create the token {name}",
    audit_result=lambda token: token.model_dump(exclude={"secret"}),
    output="{result.secret}",
)
def create_token(
    caller: Caller,
    name: Annotated[
        DisplayName, Field(examples=["prometheus"]), InBody("Identifies its user in the audit log.")
    ],
    scope: Annotated[Scope, InBody("Its permissions. Only a hospital has `review`.")] = Scope.READ,
    days: Annotated[
        StrictInteger | None,
        InBody("Its lifetime in days. Default: 90d.", flag="--expires-in", parse=_parse_days),
    ] = None,
) -> NewToken:
    """Create a token. Its secret is shown only now.

    Only a `read` token may be valid for more than 90 days, or outlive the token that creates it. By default,
    any other expires with that token.
    """
    if scope is Scope.REVIEW and caller.role != "hospital":
        raise bad_input("only a hospital has the scope review")
    request = validate_input(TokenRequest, {"name": name, "scope": scope, "days": days})
    return caller.store.create_token(request, caller.token)


@Operation(
    route="DELETE /v1/tokens/{token_id}",
    command="token --revoke TOKEN_ID",
    scope=Scope.POLICY,
    audit="revoke token {token_id}",
    output="token {token_id} is revoked",
)
def revoke_token(
    caller: Caller, token_id: Annotated[int, Field(ge=1, le=MAX_SAFE_INTEGER), InUrl("The token's ID.")]
) -> None:
    """Revoke a token and all that derive from it."""
    caller.store.revoke_token(token_id)
