"""Converts exceptions into RFC 9457 problem documents."""

import logging
from collections.abc import Mapping
from http import HTTPStatus

from fastapi import FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from pydantic import BaseModel
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect
from starlette.routing import Match, Route

from collegium.common.web.audit_context import set_refusal_reason
from collegium.common.web.correlation import correlation_id
from collegium.common.web.errors import ApiError, TooManyRequestsError
from collegium.common.web.headers import DEFAULT_HEADERS
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt

PROBLEM_MEDIA_TYPE = "application/problem+json"

logger = logging.getLogger(__name__)

_HEADERS = {
    HTTPStatus.UNAUTHORIZED: {"WWW-Authenticate": "Bearer"},
    HTTPStatus.REQUEST_TIMEOUT: {"Connection": "close"},
    HTTPStatus.SERVICE_UNAVAILABLE: {"Retry-After": "5"},
}


class Problem(BaseModel):
    """An error, with a stable `code` for programs and a `detail` message for users."""

    type: str
    title: str
    status: int
    code: str
    detail: str
    correlation_id: str


def build_problem(status: HTTPStatus, code: str, detail: str, correlation: str) -> Problem:
    """Build the body of an error response (RFC 9457 problem details).

    Args:
        status: HTTP status, which also gives the title.
        code: Stable error code, which also gives the type URI.
        detail: Message for users.
        correlation: The request's correlation id.
    """
    kind = f"urn:collegium:problem:{code}"
    return Problem(
        type=kind, title=status.phrase, status=status, code=code, detail=detail, correlation_id=correlation
    )


def problem_response(
    status: HTTPStatus, code: str, detail: str, headers: Mapping[str, str] | None = None
) -> JSONResponse:
    """Build an error response, and record its code as the refusal reason for the audit log.

    Args:
        status: HTTP status.
        code: Stable error code.
        detail: Message for users.
        headers: Additional response headers.
    """
    set_refusal_reason(code)
    problem = build_problem(status, code, detail, correlation_id() or "none")
    given = {**_HEADERS.get(status, {}), **(headers or {})}
    return JSONResponse(problem.model_dump(), status, headers=given, media_type=PROBLEM_MEDIA_TYPE)


def install_error_handlers(app: FastAPI) -> None:
    """Register exception handlers that turn every error into a problem document."""
    for kind in (ApiError, ProtocolError, RequestValidationError, HTTPException):
        app.add_exception_handler(kind, _on_known_error)
    app.add_exception_handler(ClientDisconnect, _on_disconnect)
    app.add_exception_handler(Exception, _on_any_error)


def to_problem_response(error: Exception) -> JSONResponse | None:
    """Convert an expected exception into a problem response. Return None for unexpected ones."""
    match error:
        case ApiError() if error.status is not HTTPStatus.INTERNAL_SERVER_ERROR:
            retry = (
                {"Retry-After": str(error.retry_after_s)} if isinstance(error, TooManyRequestsError) else None
            )
            return problem_response(error.status, error.code, str(error), retry)
        case ProtocolError():
            return problem_response(HTTPStatus.UNPROCESSABLE_ENTITY, error.code, str(error))
        case RequestValidationError():
            return _of_validation_error(error)
        case HTTPException():
            status = HTTPStatus(error.status_code)
            code = status.phrase.lower().replace(" ", "_")
            return problem_response(status, code, str(error.detail), error.headers)
    return None


def _on_known_error(request: Request, error: Exception) -> JSONResponse:
    problem = to_problem_response(error) or _on_any_error(request, error)
    if problem.status_code == HTTPStatus.METHOD_NOT_ALLOWED:
        problem.headers["Allow"] = ", ".join(_allowed_methods(request))
    return problem


def _allowed_methods(request: Request) -> list[str]:
    """Collect the methods of all routes for a path; Starlette reports only the first route's."""
    found: set[str] = set()
    for route in request.app.routes:
        if isinstance(route, Route) and route.matches(request.scope)[0] is not Match.NONE:
            found |= route.methods or set()
    return sorted(found)


def _of_validation_error(error: RequestValidationError) -> JSONResponse:
    first = error.errors()[0]
    # Never echo the input, which may hold a secret.
    where = ".".join(str(part) for part in first["loc"])
    detail = sanitize_excerpt(f"{where}: {first['msg']}")
    return problem_response(HTTPStatus.UNPROCESSABLE_ENTITY, "invalid_request", detail)


def _on_disconnect(_: Request, error: Exception) -> Response:
    """Handle a client disconnect, which is not a server error. The response is never delivered."""
    return Response(status_code=HTTPStatus.BAD_REQUEST)


def _on_any_error(_: Request, error: Exception) -> JSONResponse:
    logger.error("unexpected error", exc_info=error)
    return problem_response(
        HTTPStatus.INTERNAL_SERVER_ERROR,
        "internal",
        "the API met an unexpected error; its log has the details under the correlation id",
        # This handler runs outside the middleware that normally adds these headers.
        DEFAULT_HEADERS,
    )
