"""The route class for HTML pages: sessions, CSRF check, security policy and error pages.

Unauthenticated users are redirected to the sign-in page and back afterwards. A form that is posted
without a session is returned to the browser, so that it can be resubmitted after signing in.
"""

import re
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import partial
from typing import Any, Self

from fastapi.exceptions import RequestValidationError
from fastapi.responses import RedirectResponse, Response
from fastapi.routing import APIRoute
from pydantic import ValidationError
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import QueryParams
from starlette.requests import Request

from collegium.common.web.audit_context import set_refusal_reason
from collegium.common.web.body_limits import read_body
from collegium.common.web.errors import (
    ApiError,
    NotAllowedError,
    NotFoundError,
    RequestTimeoutError,
    TooLargeError,
    TooManyRequestsError,
    UnauthenticatedError,
)
from contracts.errors import ProtocolError
from orchestrator.dashboard.rendering import render
from orchestrator.identity.sessions import SessionService
from orchestrator.web.access.api_limits import Throttle
from orchestrator.web.access.concurrency_limiter import AnonymousWork, RequestSlots
from orchestrator.web.access.principal import Principal
from orchestrator.web.authorization import get_client_address
from orchestrator.web.queueing import run_in_slot
from orchestrator.web.services import Services, get_services

SESSION_COOKIE = "collegium_session"
RETURN_COOKIE = "collegium_back"
MAX_FORM_BYTES = 1 << 16
MAX_SIGN_IN_BYTES = 1 << 13
_MAX_FIELDS = 400
_RETURN_PATH = re.compile(r"/(?!login)[a-z][\w/\-]{0,200}(\?[\w=&%.\-]{0,300})?", re.ASCII)
_SAFE_METHODS = ("GET", "HEAD")
_CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)

Handler = Callable[[Request], Coroutine[Any, Any, Response]]


@dataclass(frozen=True)
class PageError:
    """An error as shown on a page.

    Attributes:
        code: Stable error code, which selects the translated message.
        detail: The API's error message, in English.
        field: Name of the invalid form field, if known.
    """

    code: str
    detail: str
    field: str | None = None
    groups: tuple[int, ...] = ()
    """For a wrong check number, the positions of the digit groups that differ, from 1."""
    rule: str | None = None
    """The rule that the field violates. If it has a translated message, that replaces `detail`."""
    limit: int | None = None

    @classmethod
    def from_error(cls, error: ApiError | ProtocolError | ValidationError) -> Self:
        """Convert an exception to an error to show on a page; of several validation errors, use the first."""
        if isinstance(error, ValidationError):
            first = error.errors()[0]
            field = str(first["loc"][0]) if first["loc"] else None
            return cls("invalid_field", first["msg"], field, (), first["type"], _find_limit(error))
        field, groups = getattr(error, "field", None), tuple(getattr(error, "groups", ()))
        rule, limit, message = getattr(error, "rule", None), getattr(error, "limit", None), str(error)
        if isinstance(cause := error.__cause__, ValidationError):
            rule, limit = cause.errors()[0]["type"], _find_limit(cause)
        # The API's messages start with the field's path, which a form shows by highlighting it.
        if (match := re.match(r"(terms\.)?(\w+): ", message)) and (match[1] or match[2] == field):
            field, message = match[2], message[match.end() :]
        return cls(error.code, f"{message[:1].upper()}{message[1:]}.", field, groups, rule, limit)


def _find_limit(error: ValidationError) -> int | None:
    return next((each for each in error.errors()[0].get("ctx", {}).values() if type(each) is int), None)


class HtmlRoute(APIRoute):
    """A route that responds with HTML, also for errors.

    Signed-in users have the same rate and concurrency limits as in the API. Unauthenticated clients
    share a separate concurrency limit.
    """

    anonymous_work: AnonymousWork = "request"
    """Selects the concurrency limit for unauthenticated requests to this route."""

    def get_route_handler(self) -> Handler:
        """Wrap the endpoint with the origin check, session lookup, limits, error pages and CSP header."""
        inner = super().get_route_handler()
        work = self.anonymous_work

        async def handle(request: Request) -> Response:
            services = get_services(request)
            try:
                _require_own_origin(request)
                # Read the body before taking a slot, so that a slow upload cannot occupy one.
                request.state.form = await _read_form(request)
                session = request.state.session = await _load_session(request, services)
                slot = _get_slot(request, services, session, work)
                response = await run_in_slot(request.scope, slot, partial(inner, request))
            except UnauthenticatedError:
                response = _sign_in_response(request)
            except RequestValidationError:
                response = _error_page(
                    request, NotFoundError("the URL has an invalid path or query parameter")
                )
            except ApiError as error:
                response = _error_page(request, error)
            response.headers.setdefault("Content-Security-Policy", _CONTENT_SECURITY_POLICY)
            return response

        return handle


def _get_slot(
    request: Request, services: Services, session: Principal | None, work: AnonymousWork
) -> AbstractAsyncContextManager[None]:
    """Return the request's concurrency slot. Raises `TooManyRequestsError` at the rate limit."""
    if session is None or work != "request":
        return services[RequestSlots].for_anonymous(get_client_address(request), work)
    services[Throttle].check_request(session)
    return services[RequestSlots].for_principal(session)


async def _read_form(request: Request) -> QueryParams:
    """Read a URL-encoded form. Raises `TooLargeError` or `RequestTimeoutError`."""
    if request.method != "POST":
        return QueryParams()
    is_sign_in = request.url.path.startswith("/log")
    body = await read_body(request, MAX_SIGN_IN_BYTES if is_sign_in else MAX_FORM_BYTES)
    if body.count(b"&") >= _MAX_FIELDS:
        raise TooLargeError(f"a form may have at most {_MAX_FIELDS} fields")
    return QueryParams(body.decode("utf-8", "replace"))


async def _load_session(request: Request, services: Services) -> Principal | None:
    secret = request.cookies.get(SESSION_COOKIE)
    if not secret:
        return None
    authenticate = partial(run_in_threadpool, services[SessionService].authenticate, secret)
    return await run_in_slot(
        request.scope, services[RequestSlots].for_lookup(get_client_address(request)), authenticate
    )


def _require_own_origin(request: Request) -> None:
    """Reject cross-site requests (CSRF) by the `Origin` header, which browsers send with every POST."""
    if request.method in _SAFE_METHODS:
        return
    # Compare as strings: Python's URL parser raises on malformed values such as `http://[`.
    host = request.headers.get("host", "").lower()
    if not host or request.headers.get("origin", "").lower() not in (f"https://{host}", f"http://{host}"):
        raise NotAllowedError("cross-origin form submissions are not allowed; use the dashboard's own pages")


def get_return_path(request: Request) -> str:
    """Return the local path that was requested before signing in, or `/` if it is missing or unsafe."""
    return_path = request.cookies.get(RETURN_COOKIE, "")
    return return_path if _RETURN_PATH.fullmatch(return_path) else "/"


def _error_page(request: Request, error: ApiError) -> Response:
    set_refusal_reason(error.code)
    response = render(
        request, "error", error.status, status=int(error.status), problem=PageError.from_error(error)
    )
    if isinstance(error, TooManyRequestsError):
        response.headers["Retry-After"] = str(error.retry_after_s)
    if isinstance(error, RequestTimeoutError):
        response.headers["Connection"] = "close"
    return response


def _sign_in_response(request: Request) -> Response:
    if "text/html" not in request.headers.get("accept", ""):
        return Response(status_code=401)
    if request.method not in _SAFE_METHODS:
        return render(request, "sign_in/resubmit", 401, fields=request.state.form.multi_items())
    response = RedirectResponse("/login", 303)
    return_path = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    if _RETURN_PATH.fullmatch(return_path):
        response.set_cookie(
            RETURN_COOKIE, return_path, max_age=600, path="/login", httponly=True, samesite="lax"
        )
    return response
