"""Routes that check a token's scope, audit every change, and follow the hub's HTTP conventions."""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any

from fastapi import APIRouter, Depends, Request, Response, Security, params
from fastapi.concurrency import run_in_threadpool
from fastapi.security import HTTPBearer

from collegium.common.access.refusals import RefusalLog, write_repeat_summaries
from collegium.common.cli.output import CommandError
from collegium.common.machine.api.jobs import Operation, get_http_status
from collegium.common.machine.api.store import ApiStore, Job, JobError, Scope, Token, now_unix_s
from collegium.common.machine.errors import translate_errors
from collegium.common.web.audit_context import (
    ANONYMOUS,
    AuditAction,
    AuditContext,
    audit_as,
    set_audit_caller,
)
from collegium.common.web.connections import assign_to_account
from collegium.common.web.correlation import correlation_id
from collegium.common.web.errors import ApiError, NotAllowedError, UnauthenticatedError, UnprocessableError
from collegium.common.web.media_types import JsonRoute
from collegium.common.web.preconditions import apply_etag
from collegium.common.web.problems import problem_response, to_problem_response
from collegium.common.web.rate_limiter import AuthFailureLimiter, RateLimiter
from contracts.audit.log import AuditOutcome
from contracts.sanitize import sanitize_excerpt

logger = logging.getLogger(__name__)

_Handler = Callable[[Request], Coroutine[Any, Any, Response]]
_BINARY = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
FILE_BODY = {"requestBody": {"required": True, "content": _BINARY}}
"""`openapi_extra` of an endpoint that reads a file from the request."""
OPTIONAL_FILE_BODY = {"requestBody": {"required": False, "content": _BINARY}}
"""The same, if the request may have no body."""
FILE_RESPONSE: dict[str, Any] = {"response_class": Response, "responses": {200: {"content": _BINARY}}}
"""Options of an endpoint that returns a file."""

_ROUTER_SCOPES = (Scope.READ, Scope.OPERATE, Scope.POLICY)
_MAX_CONNECTIONS_PER_TOKEN = 64
MAX_REQUESTS_PER_MINUTE = 6000
_AUDIT_WAIT_S = 1.0
"""The time that a refusal or a pause waits for its audit row, before it responds anyway."""
_BEARER = HTTPBearer(auto_error=False, description="A token of this machine. The hub's tokens are not valid.")
MAX_JOB_WAIT_S = 600
_JOB_POLL_S = 0.25


class _JobFailedError(Exception):
    """The job for which a request waited has failed."""

    def __init__(self, error: JobError) -> None:
        super().__init__(error.detail)
        self.response = problem_response(HTTPStatus(error.status), error.code, error.detail)


def create_routers() -> tuple[APIRouter, ...]:
    """Return one router for each scope: `read`, `operate` and `policy`."""
    return tuple(_create_router(scope, _ScopedRoute) for scope in _ROUTER_SCOPES)


def create_review_routers() -> tuple[APIRouter, ...]:
    """Return routers like those of `create_routers`, which also admit the scope `review`."""
    return tuple(_create_router(scope, _ReviewRoute) for scope in _ROUTER_SCOPES)


def create_emergency_router() -> APIRouter:
    """Return a router of the scope `operate` that needs no audit log and has no rate limit.

    Its endpoints must be `async` and bring their own thread, as other requests may occupy the shared ones.
    """
    return _create_router(Scope.OPERATE, _EmergencyRoute)


def require_scope(token: Token, required: Scope, subject: str = "this") -> None:
    """Raise `NotAllowedError` unless the token's scope includes the one that `subject` needs."""
    if not token.scope.includes(required):
        raise NotAllowedError(f"{subject} needs the scope {required}, but the token has {token.scope}")


def _create_router(scope: Scope, route_class: type["_ScopedRoute"]) -> APIRouter:
    return APIRouter(
        route_class=route_class,
        dependencies=[Security(_BEARER, scopes=[scope.value])],
        tags=[f"Scope: {scope}" + (" or review" if route_class.admits_reviewers else "")],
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
        await asyncio.sleep(self._auth_failures.delay_s(_get_address(request)))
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
            finally:
                self._is_flushing = False

        self._is_flushing = True
        await self.try_writing(write, "refused requests")

    async def try_writing(self, write: Callable[[], object], subject: str) -> None:
        """Write to the audit log in the background, and wait only briefly. A failure is logged."""

        def attempt() -> None:
            try:
                write()
            except ApiError as error:
                logger.error("the audit log lacks %s: %s", subject, error)

        await asyncio.wait([asyncio.wrap_future(self._writer.submit(attempt))], timeout=_AUDIT_WAIT_S)


class _ScopedRoute(JsonRoute):
    """Checks the token before the body is read, and writes an audit row before a change is made."""

    is_rate_limited = True
    admits_reviewers = False

    def get_route_handler(self) -> _Handler:
        handle = partial(self._respond, super().get_route_handler())

        async def admit(request: Request) -> Response:
            access: AccessControl = request.app.state.access
            # A refusal names the route's pattern, so that clients cannot vary it to get more rows.
            context = AuditContext(_describe(request, self.path), f"{ANONYMOUS} at {_get_address(request)}")
            with audit_as(context):
                try:
                    self._authorize(request, await access.authenticate(request))
                except ApiError as error:
                    context.reason = error.code
                    if "Authorization" in request.headers:
                        await access.audit_refusal(context)
                    raise
                if request.method == "GET":
                    return await handle(request)
                # Not request.url, which the Host header can distort.
                target = f"{request.scope['path']}?{request.query_params}".rstrip("?")
                context.action, request.state.audit_context = _describe(request, target), context
                return await self._change(request, context, handle)

        return admit

    def _authorize(self, request: Request, token: Token) -> None:
        (security,) = self.dependencies
        assert isinstance(security, params.Security) and security.scopes  # noqa: PT018
        if self.is_rate_limited:
            request.app.state.access.requests.require(str(token.id))
        if not (self.admits_reviewers and token.scope is Scope.REVIEW):
            require_scope(token, Scope(security.scopes[0]))
        request.state.token = token

    async def _change(self, request: Request, context: AuditContext, handle: _Handler) -> Response:
        store: ApiStore = request.app.state.store
        request.state.first_row = await run_in_threadpool(store.audit, context, "started")
        response = await handle(request)
        # A job stores its own outcome.
        if not getattr(request.state, "has_job", False):
            await run_in_threadpool(store.audit, context, _to_outcome(response))
        return response

    async def _respond(self, handle: _Handler, request: Request) -> Response:
        try:
            # A misplaced or misspelt `dry_run` must not be ignored.
            dependants = (self.dependant, *self.dependant.dependencies)
            known = {field.alias for dependant in dependants for field in dependant.query_params}
            if unknown := request.query_params.keys() - known:
                message = f"there is no query parameter {sanitize_excerpt(min(unknown))}"
                raise UnprocessableError(message, code="invalid_request")
            with translate_errors():
                return apply_etag(request, await handle(request))
        except CommandError as error:
            return problem_response(get_http_status(error), error.code, str(error))
        except _JobFailedError as error:
            return error.response
        except Exception as error:
            if (problem := to_problem_response(error)) is None:
                raise
            return problem


class _ReviewRoute(_ScopedRoute):
    """Also admits the scope `review`."""

    admits_reviewers = True


class _EmergencyRoute(_ScopedRoute):
    """Makes its change first, and then tries to audit it."""

    is_rate_limited = False

    async def _change(self, request: Request, context: AuditContext, handle: _Handler) -> Response:
        response = await handle(request)
        write = partial(request.app.state.store.audit, context, _to_outcome(response))
        await request.app.state.access.try_writing(write, f"{self.name} by {context.principal}")
        return response


def _get_address(request: Request) -> str:
    return request.client.host if request.client else "unknown"


def _describe(request: Request, target: str) -> Callable[[], AuditAction]:
    return partial(AuditAction, sanitize_excerpt(f"{request.method} {target}"), correlation_id() or "none")


def _to_outcome(response: Response) -> AuditOutcome:
    return "done" if response.status_code < HTTPStatus.BAD_REQUEST else "refused"


@dataclass(frozen=True)
class Context:
    """An endpoint's access to the machine's settings, audit log and jobs."""

    request: Request
    response: Response

    @property
    def settings_file(self) -> Path:
        """The machine's `hospital.toml` or `node.toml`."""
        file: Path = self.request.app.state.settings_file
        return file

    @property
    def store(self) -> ApiStore:
        """The API's database."""
        store: ApiStore = self.request.app.state.store
        return store

    @property
    def token(self) -> Token:
        """The caller's token."""
        token: Token = self.request.state.token
        return token

    def audit(self, detail: str) -> None:
        """Log arguments of the request that its URL lacks. They must contain no record and no secret."""
        self.store.audit(self.request.state.audit_context, "started", detail)

    def start_job(self, operation: Operation, clean_up: Callable[[], None] = lambda: None) -> Job:
        """Run an operation in the background, and set the response's `Location` to its job."""
        job = Job(id=self.request.state.first_row, kind=self.request.scope["route"].name)
        self.request.app.state.jobs.start(job, operation, clean_up)
        self.request.state.has_job = True
        self.response.headers["Location"] = f"/v1/jobs/{job.id}"
        return job

    async def wait_for_job(self, job_id: int, timeout_s: float) -> Job:
        """Return a job once it has ended, or as it is after the timeout."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            job = await run_in_threadpool(self.store.get_job, job_id)
            if job.state != "running" or time.monotonic() >= deadline_s:
                return job
            await asyncio.sleep(_JOB_POLL_S)

    async def require_job_success(self, job: Job) -> Job:
        """Wait up to `MAX_JOB_WAIT_S` for a job, and return it. If it fails, so does the request."""
        if (job := await self.wait_for_job(job.id, MAX_JOB_WAIT_S)).error:
            raise _JobFailedError(job.error)
        return job


async def _get_context(request: Request, response: Response) -> Context:
    # `async`, because FastAPI would wait for a thread to call anything else.
    return Context(request, response)


ContextDep = Annotated[Context, Depends(_get_context)]


async def _read_body(request: Request) -> bytes:
    return await request.body()


SmallFile = Annotated[bytes, Depends(_read_body)]
"""A request's raw body, of at most 1 MiB."""
