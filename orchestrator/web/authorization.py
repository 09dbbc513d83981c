"""Route classes that authenticate and authorize a request before its body is read."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Annotated, Any

from fastapi import Depends, Request, Response
from fastapi.concurrency import run_in_threadpool
from fastapi.security import HTTPBearer
from starlette.types import Scope

from collegium.common.web.audit_context import set_audit_caller
from collegium.common.web.body_limits import (
    ANONYMOUS_BODY_LIMIT_BYTES,
    BODY_LIMIT_BYTES,
    LARGE_BODY_LIMIT_BYTES,
    LARGE_MAX_VALUES,
    MAX_VALUES,
)
from collegium.common.web.connections import assign_to_account
from collegium.common.web.errors import UnauthenticatedError
from collegium.common.web.media_types import JsonRequest, JsonRoute
from collegium.common.web.preconditions import apply_etag
from contracts.api.identity import Role
from orchestrator.web.access import permissions
from orchestrator.web.access.api_limits import Throttle
from orchestrator.web.access.concurrency_limiter import RequestSlots
from orchestrator.web.access.principal import Principal
from orchestrator.web.idempotency.handler import handle_idempotently
from orchestrator.web.idempotency.service import IdempotencyService
from orchestrator.web.queueing import run_in_slot
from orchestrator.web.services import Services, get_services

MAX_CONNECTIONS: dict[Role, int] = {"admin": 2048, "coordinator": 2048, "operator": 256, "auditor": 256}
"""Per principal."""
_READING = frozenset({"GET", "HEAD"})

_bearer = HTTPBearer(auto_error=False, description="A token from `collegium admin create-token`.")


def get_client_address(request: Request) -> str:
    """Return the client's IP address, as forwarded by a trusted proxy if there is one."""
    return "unknown" if request.client is None else request.client.host


class OpenRoute(JsonRoute):
    """A route without an API token. It accepts only small bodies and is queued per client address."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Wrap FastAPI's handler in the body size and concurrency limits for unauthenticated clients."""
        handle = super().get_route_handler()

        async def handle_in_slot(plain_request: Request) -> Response:
            request = JsonRequest.wrap(plain_request)
            # Read the body first, so that a slow client cannot hold a slot.
            await request.body(ANONYMOUS_BODY_LIMIT_BYTES)
            slot = get_services(request)[RequestSlots].for_anonymous(get_client_address(request))
            return await run_in_slot(request.scope, slot, partial(handle, request))

        return handle_in_slot


class AuthenticatedRoute(JsonRoute):
    """A route that checks the API token, rate limit and permission before it reads the body.

    It also handles `Idempotency-Key` on POST requests and `ETag` on reads.
    """

    streams_body = False
    limit_bytes, max_values = BODY_LIMIT_BYTES, MAX_VALUES

    def __init__(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        # This only declares the token in OpenAPI; the handler checks it.
        options["dependencies"] = [*(options.get("dependencies") or ()), Depends(_bearer)]
        super().__init__(path, endpoint, **options)

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Wrap FastAPI's handler in authentication, the permission check, and rate and concurrency limits.

        The wrapper also sets `request.state.principal`, and handles `Idempotency-Key` and `ETag` headers.

        Raises:
            LookupError: The route's operation has no entry in the permission table.
        """
        handle = super().get_route_handler()
        operation = self.operation_id or self.name
        permissions.get_allowed_roles(operation)
        reads_body = not self.streams_body and not (self.methods or set()) <= _READING

        async def handle_behind_token(plain_request: Request) -> Response:
            request = JsonRequest.wrap(plain_request)
            services = get_services(request)
            principal = await _authenticated(request, services)
            assign_to_account(request.scope, principal.account, MAX_CONNECTIONS[principal.role])
            set_audit_caller(principal.name, principal.role, principal.account)
            services[Throttle].check_request(principal, operation)
            request.state.principal = principal
            permissions.require(principal, operation)

            async def work() -> Response:
                if reads_body and (body := await request.body(self.limit_bytes, self.max_values)):
                    services[Throttle].check_body(principal, len(body))
                once = services[IdempotencyService]
                return await handle_idempotently(request, once, principal.key, operation, handle)

            response = await run_in_slot(request.scope, services[RequestSlots].for_principal(principal), work)
            return apply_etag(request, response)

        return handle_behind_token


class LargeBodyRoute(AuthenticatedRoute):
    """An authenticated route with a higher limit on its JSON body. The proxy must allow it too."""

    limit_bytes, max_values = LARGE_BODY_LIMIT_BYTES, LARGE_MAX_VALUES


class StreamingRoute(AuthenticatedRoute):
    """An authenticated route whose handler streams the request body itself."""

    streams_body = True


async def _authenticated(request: Request, services: Services) -> Principal:
    """Return the token's holder, or raise `UnauthenticatedError`, with a delay after many failures."""
    credentials = await _bearer(request)
    if credentials is None:
        error = "a bearer token is needed: Authorization: Bearer …"
    else:
        look = partial(run_in_threadpool, services.tokens.authenticate, credentials.credentials)
        principal = await run_in_slot(
            request.scope, services[RequestSlots].for_lookup(get_client_address(request)), look
        )
        if principal is not None:
            return principal
        error = "the token is not known, has expired or was revoked"
    if delay_s := services[Throttle].auth_failure_delay_s(get_client_address(request)):
        # Wait even if the client disconnects, so that the refusal is still audited.
        await asyncio.sleep(delay_s)
    raise UnauthenticatedError(error)


async def _caller(request: Request) -> Principal:
    """Return the principal that `AuthenticatedRoute` stored."""
    found: Principal = request.state.principal
    return found


CurrentPrincipal = Annotated[Principal, Depends(_caller)]
"""Dependency for the authenticated caller, whose permission has already been checked."""


def get_operation_id(scope: Scope) -> str:
    """Return the id of the operation that a request was routed to, or `"unmatched"`."""
    route = scope.get("route")
    operation: str | None = getattr(route, "operation_id", None) or getattr(route, "name", None)
    return operation or "unmatched"
