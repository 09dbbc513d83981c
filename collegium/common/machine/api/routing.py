"""Routes that check a token's scope and follow the hub's HTTP conventions."""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from fastapi import APIRouter, Request, Response, Security
from fastapi.concurrency import run_in_threadpool
from fastapi.security import HTTPBearer

from collegium.common.access.refusals import RefusalLog, write_repeat_summaries
from collegium.common.cli.output import CommandError
from collegium.common.machine.api.jobs import get_http_status
from collegium.common.machine.api.store import ApiJob, ApiStore, now_unix_s
from collegium.common.machine.api.tokens import Scope, Token
from collegium.common.machine.errors import translate_errors
from collegium.common.web.audit_context import (
    ANONYMOUS,
    AuditAction,
    AuditContext,
    audit_as,
    set_audit_caller,
)
from collegium.common.web.body_limits import (
    BODY_LIMIT_BYTES,
    LIST_BODY_LIMIT_BYTES,
    LIST_MAX_VALUES,
    MAX_VALUES,
)
from collegium.common.web.connections import assign_to_account
from collegium.common.web.correlation import correlation_id
from collegium.common.web.errors import ApiError, NotAllowedError, UnauthenticatedError, UnprocessableError
from collegium.common.web.media_types import JsonRequest, JsonRoute, require_json
from collegium.common.web.preconditions import apply_etag
from collegium.common.web.problems import problem_response, to_problem_response
from collegium.common.web.rate_limiter import AuthFailureLimiter, RateLimiter
from contracts.sanitize import sanitize_excerpt

logger = logging.getLogger(__name__)

_Handler = Callable[[Request], Coroutine[Any, Any, Response]]
_MAX_CONNECTIONS_PER_TOKEN = 64
MAX_REQUESTS_PER_MINUTE = 6000
_AUDIT_WAIT_S = 1.0
"""The time that a refusal waits for its audit row, before it responds anyway."""
_BEARER = HTTPBearer(auto_error=False, description="A token of this machine. The hub's tokens are not valid.")
MAX_JOB_WAIT_S = 600
_JOB_POLL_S = 0.25


def create_router(
    scope: Scope, *, for_reviewers: bool = False, is_rate_limited: bool = True, takes_lists: bool = False
) -> APIRouter:
    """Return a router whose routes need a token with this scope or, if `for_reviewers`, with `review`.

    With `takes_lists`, a JSON body may be as large as a hospital's opt-out list.
    """
    limits = (LIST_BODY_LIMIT_BYTES, LIST_MAX_VALUES) if takes_lists else (BODY_LIMIT_BYTES, MAX_VALUES)
    rules = {
        "scope": scope,
        "for_reviewers": for_reviewers,
        "is_rate_limited": is_rate_limited,
        "body_limits": limits,
    }
    return APIRouter(
        route_class=type(_ScopedRoute.__name__, (_ScopedRoute,), rules),
        dependencies=[Security(_BEARER, scopes=[scope.value])],
        tags=[f"Scope: {scope}" + (" or review" if for_reviewers else "")],
        responses={404: {}, 409: {}, 422: {}, 429: {}},
    )


class AccessControl:
    """One API's authentication, rate limits and log of refusals. Use it from the event loop."""

    def __init__(self, store: ApiStore) -> None:
        self.requests = RateLimiter(MAX_REQUESTS_PER_MINUTE, 60 / MAX_REQUESTS_PER_MINUTE)
        self._store, self._auth_failures = store, AuthFailureLimiter()
        self._refusals = RefusalLog(store.database, now_unix_s)
        self._writer = ThreadPoolExecutor(1)
        self._is_flushing = False

    async def authenticate(self, request: Request) -> Token:
        """Return the request's token, or raise `UnauthenticatedError`, with a delay after many failures."""
        bearer = await _BEARER(request)
        # Not in a thread: a valid token must not queue behind invalid ones, or behind long operations.
        if bearer and (token := self._store.authenticate(bearer.credentials)):
            assign_to_account(request.scope, account := f"token {token.id}", _MAX_CONNECTIONS_PER_TOKEN)
            set_audit_caller(f"{account} ({token.name})", token.scope.value, account)
            return token
        await asyncio.sleep(self._auth_failures.delay_s(get_address(request)))
        raise UnauthenticatedError("send a valid token of this machine as `Authorization: Bearer TOKEN`")

    async def audit_refusal(self, context: AuditContext) -> None:
        """Log a request that was not admitted. Repeats are only counted, so they cannot fill the disk."""
        if self._refusals.buffer(context) and not self._is_flushing:
            await self.flush()

    async def flush(self) -> None:
        """Write the buffered refusals, and the counts of repeats that are due."""

        def write() -> None:
            try:
                self._refusals.flush()
                write_repeat_summaries(self._store.database, now_unix_s())
            except ApiError as error:
                logger.error("the audit log lacks refused requests: %s", error)
            finally:
                self._is_flushing = False

        self._is_flushing = True
        await asyncio.wait([asyncio.wrap_future(self._writer.submit(write))], timeout=_AUDIT_WAIT_S)


class _ScopedRoute(JsonRoute):
    """Checks the token before the body is read, and reports errors as problem documents."""

    scope: Scope
    for_reviewers: bool
    is_rate_limited: bool
    body_limits: tuple[int, int]

    def get_route_handler(self) -> _Handler:
        handle = super().get_route_handler()

        async def admit(request: Request) -> Response:
            access: AccessControl = request.app.state.access
            # A refusal names the route's pattern, so that clients cannot vary it to get more rows.
            action = AuditAction(f"{request.method} {self.path}", correlation_id() or "none")
            context = AuditContext(lambda: action, f"{ANONYMOUS} at {get_address(request)}")
            with audit_as(context):
                try:
                    self._authorize(request, await access.authenticate(request))
                except ApiError as error:
                    context.reason = error.code
                    if "Authorization" in request.headers:
                        await access.audit_refusal(context)
                    raise
                request.state.audit_context = context
                return await self._respond(handle, request)

        return admit

    def _authorize(self, request: Request, token: Token) -> None:
        if self.is_rate_limited:
            request.app.state.access.requests.require(str(token.id))
        if not (token.scope.includes(self.scope) or (self.for_reviewers and token.scope is Scope.REVIEW)):
            raise NotAllowedError(f"this needs the scope {self.scope}, but the token has {token.scope}")
        request.state.token = token

    async def _respond(self, handle: _Handler, request: Request) -> Response:
        try:
            # A misplaced or misspelt `dry_run` must not be ignored.
            dependants = (self.dependant, *self.dependant.dependencies)
            known = {field.alias for dependant in dependants for field in dependant.query_params}
            if unknown := request.query_params.keys() - known:
                message = f"there is no query parameter {sanitize_excerpt(min(unknown))}"
                raise UnprocessableError(message, code="invalid_request")
            if self.body_field is not None:
                require_json(request := JsonRequest.wrap(request))
                # Here, because FastAPI would report a body that is too large as unparsable.
                await request.body(*self.body_limits)
            with translate_errors():
                return apply_etag(request, await handle(request))
        except CommandError as error:
            return problem_response(get_http_status(error), error.code, str(error))
        except Exception as error:
            if (problem := to_problem_response(error)) is None:
                raise
            return problem


def list_reviewer_operations(routes: Iterable[object]) -> set[str]:
    """Return the names of the routes that admit the scope `review`."""
    return {each.name for each in routes if isinstance(each, _ScopedRoute) and each.for_reviewers}


def get_address(request: Request) -> str:
    """Return the IP address of a request's client."""
    return request.client.host if request.client else "unknown"


async def wait_for_job(store: ApiStore, job_id: int, timeout_s: float) -> ApiJob:
    """Return a job once it has ended, or as it is after the timeout."""
    deadline_s = time.monotonic() + timeout_s
    while True:
        job = await run_in_threadpool(store.get_job, job_id)
        if job.state != "running" or time.monotonic() >= deadline_s:
            return job
        await asyncio.sleep(_JOB_POLL_S)
