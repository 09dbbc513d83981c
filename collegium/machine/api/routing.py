"""Routes that check a token's scope, audit every change, and follow the hub's HTTP conventions."""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any

from fastapi import APIRouter, Depends, Request, Response, Security, params
from fastapi.concurrency import run_in_threadpool
from fastapi.security import HTTPBearer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import CommandError
from collegium.machine.api.jobs import Operation
from collegium.machine.api.store import ApiStore, Job, Scope, Token
from collegium.machine.errors import translate_errors
from collegium.web.addresses import normalize_address
from collegium.web.connections import assign_to_account
from collegium.web.errors import NotAllowedError, UnauthenticatedError, UnprocessableError
from collegium.web.media_types import JsonRoute
from collegium.web.preconditions import apply_etag
from collegium.web.problems import Problem, problem_response, to_problem_response
from contracts.sanitize import sanitize_excerpt

_BINARY = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
FILE_BODY = {"requestBody": {"required": True, "content": _BINARY}}
"""`openapi_extra` of an endpoint that reads a file from the request."""
FILE_RESPONSE: dict[str, Any] = {"response_class": Response, "responses": {200: {"content": _BINARY}}}
"""Options of an endpoint that returns a file."""

_MAX_CONNECTIONS_PER_TOKEN = 64
_BEARER = HTTPBearer(auto_error=False, description="A token of this machine. The hub's tokens are not valid.")
_STATUS_BY_EXIT_CODE = {ExitCode.BAD_INPUT: 422, ExitCode.REFUSED: 409}
_STATUS_BY_CODE = {"not_found": 404, "no_task": 404, "system_setup_failed": 409, "precondition_failed": 412}


def create_routers() -> tuple[APIRouter, ...]:
    """Return one router for each scope: `read`, `operate` and `policy`."""
    return tuple(
        APIRouter(
            route_class=_ScopedRoute,
            dependencies=[Security(_BEARER, scopes=[scope.value])],
            tags=[f"Scope: {scope}"],
            responses={404: {}, 409: {}, 422: {}},
        )
        for scope in Scope
    )


async def _authenticate(request: Request) -> Token:
    """Return the request's token. Audits an invalid one, and raises `UnauthenticatedError`."""
    store: ApiStore = request.app.state.store
    if bearer := await _BEARER(request):
        if token := await run_in_threadpool(store.authenticate, bearer.credentials):
            assign_to_account(request.scope, f"token {token.id}", _MAX_CONNECTIONS_PER_TOKEN)
            return token
        address = normalize_address(request.client.host if request.client else "unknown")
        if request.app.state.refusals.take(address) == 0:
            # The route's pattern, so that the client chooses no text in the log.
            action = f"{request.method} {request.scope['route'].path}"
            await run_in_threadpool(store.add_event, f"address {address}", action, UnauthenticatedError.code)
    raise UnauthenticatedError("send a valid token of this machine as `Authorization: Bearer TOKEN`")


class _ScopedRoute(JsonRoute):
    """Checks the token before the body is read, and writes the audit event before the change is made."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handle = super().get_route_handler()

        async def respond(request: Request, token: Token) -> Response:
            try:
                self._check_request(request, token)
                with translate_errors():
                    return apply_etag(request, await handle(request))
            except CommandError as error:
                status = _STATUS_BY_CODE.get(error.code) or _STATUS_BY_EXIT_CODE.get(error.exit_code, 503)
                return problem_response(HTTPStatus(status), error.code, str(error))
            except Exception as error:
                if (problem := to_problem_response(error)) is None:
                    raise
                return problem

        async def authenticate_and_audit(request: Request) -> Response:
            store: ApiStore = request.app.state.store
            token = request.state.token = await _authenticate(request)
            if request.method == "GET":
                return await respond(request, token)
            # Not request.url, which the Host header can distort.
            target = f"{request.scope['path']}?{request.query_params}".rstrip("?")
            actor, action = f"token {token.id} ({token.name})", sanitize_excerpt(f"{request.method} {target}")
            request.state.event_id = await run_in_threadpool(store.add_event, actor, action)
            response = await respond(request, token)
            # A job stores its own outcome.
            if response.status_code != HTTPStatus.ACCEPTED:
                is_ok = response.status_code < HTTPStatus.BAD_REQUEST
                outcome = "ok" if is_ok else Problem.model_validate_json(bytes(response.body)).code
                await run_in_threadpool(store.set_outcome, request.state.event_id, outcome)
            return response

        return authenticate_and_audit

    def _check_request(self, request: Request, token: Token) -> None:
        (security,) = self.dependencies
        assert isinstance(security, params.Security) and security.scopes  # noqa: PT018
        if not token.scope.includes(required := Scope(security.scopes[0])):
            raise NotAllowedError(f"this needs the scope {required}, but the token has {token.scope}")
        # A misplaced or misspelt `dry_run` must not be ignored.
        dependants = (self.dependant, *self.dependant.dependencies)
        known = {field.alias for dependant in dependants for field in dependant.query_params}
        if unknown := request.query_params.keys() - known:
            message = f"there is no query parameter {sanitize_excerpt(min(unknown))}"
            raise UnprocessableError(message, code="invalid_request")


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
        """Add arguments to the request's audit event. They must contain no record and no secret."""
        self.store.set_detail(self.request.state.event_id, detail)

    def start_job(self, operation: Operation, clean_up: Callable[[], None] = lambda: None) -> Job:
        """Run an operation in the background, and set the response's `Location` to its job."""
        job = Job(id=self.request.state.event_id, kind=self.request.scope["route"].name)
        self.request.app.state.jobs.start(job, operation, clean_up)
        self.response.headers["Location"] = f"/v1/jobs/{job.id}"
        return job


ContextDep = Annotated[Context, Depends(Context)]


async def _read_body(request: Request) -> bytes:
    return await request.body()


SmallFile = Annotated[bytes, Depends(_read_body)]
"""A request's raw body, of at most 1 MiB."""
