"""Errors as RFC 9457 problem documents: one mapping from the domain's errors, one shape for all."""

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

from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from orchestrator.common.correlation import correlation_id
from orchestrator.common.errors import OrchestratorError, TooManyRequestsError
from orchestrator.web.access.audit_context import set_refusal_reason
from orchestrator.web.headers import DEFAULT_HEADERS

PROBLEM_MEDIA_TYPE = "application/problem+json"

logger = logging.getLogger(__name__)

_HEADERS = {
    HTTPStatus.UNAUTHORIZED: {"WWW-Authenticate": "Bearer"},
    HTTPStatus.REQUEST_TIMEOUT: {"Connection": "close"},
    HTTPStatus.SERVICE_UNAVAILABLE: {"Retry-After": "5"},
}


class Problem(BaseModel):
    """What went wrong, for programs (``code``) and for people (``detail``)."""

    type: str
    title: str
    status: int
    code: str
    detail: str
    correlation_id: str


def build_problem(status: HTTPStatus, code: str, detail: str, correlation: str) -> Problem:
    """A problem, with the type and the title that follow from its code and status."""
    kind = f"urn:collegium:problem:{code}"
    return Problem(
        type=kind, title=status.phrase, status=status, code=code, detail=detail, correlation_id=correlation
    )


def problem_response(
    status: HTTPStatus, code: str, detail: str, headers: Mapping[str, str] | None = None
) -> JSONResponse:
    """A problem document."""
    set_refusal_reason(code)
    problem = build_problem(status, code, detail, correlation_id() or "none")
    given = {**_HEADERS.get(status, {}), **(headers or {})}
    return JSONResponse(problem.model_dump(), status, headers=given, media_type=PROBLEM_MEDIA_TYPE)


def install(app: FastAPI) -> None:
    """Answer every error of the app with a problem document."""
    for kind in (OrchestratorError, ProtocolError, RequestValidationError, HTTPException):
        app.add_exception_handler(kind, _on_known_error)
    app.add_exception_handler(ClientDisconnect, _on_disconnect)
    app.add_exception_handler(Exception, _on_any_error)


def as_problem(error: Exception) -> JSONResponse | None:
    """The problem document for an error of ours or of a request; None for any other error."""
    match error:
        case OrchestratorError() if error.status is not HTTPStatus.INTERNAL_SERVER_ERROR:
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
    problem = as_problem(error) or _on_any_error(request, error)
    if problem.status_code == HTTPStatus.METHOD_NOT_ALLOWED:
        problem.headers["Allow"] = ", ".join(_allowed_methods(request))
    return problem


def _allowed_methods(request: Request) -> list[str]:
    """Every method that a path takes: the router names those of the first operation only."""
    found: set[str] = set()
    for route in request.app.routes:
        if isinstance(route, Route) and route.matches(request.scope)[0] is not Match.NONE:
            found |= route.methods or set()
    return sorted(found)


def _of_validation_error(error: RequestValidationError) -> JSONResponse:
    first = error.errors()[0]
    # What was sent is not repeated: it may hold a secret, and says nothing new to its sender.
    where = ".".join(str(part) for part in first["loc"])
    detail = sanitize_excerpt(f"{where}: {first['msg']}")
    return problem_response(HTTPStatus.UNPROCESSABLE_ENTITY, "invalid_request", detail)


def _on_disconnect(_: Request, error: Exception) -> Response:
    """Nobody hears this answer, and that a client went away is no error of ours."""
    return Response(status_code=HTTPStatus.BAD_REQUEST)


def _on_any_error(_: Request, error: Exception) -> JSONResponse:
    logger.error("unexpected error", exc_info=error)
    return problem_response(
        HTTPStatus.INTERNAL_SERVER_ERROR,
        "internal",
        "the hub met an unexpected error; its log has the details under the correlation id",
        # Sent from outside the middleware that adds them to everything else.
        DEFAULT_HEADERS,
    )
