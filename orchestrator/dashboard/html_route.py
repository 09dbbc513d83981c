"""Routes that answer people: every answer carries the pages' security policy, and every error is a page.

A reader without a session is sent to the sign-in page: by a redirect, or, where htmx asked for a panel, by
the header that makes the whole page go there.
"""

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any
from urllib.parse import parse_qs

from fastapi.exceptions import RequestValidationError
from fastapi.responses import HTMLResponse, RedirectResponse, Response
from fastapi.routing import APIRoute
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request

from orchestrator.access.principal import Principal
from orchestrator.access.throttle import Throttle
from orchestrator.access.turns import Places, StrangersWork
from orchestrator.common.errors import (
    NotAllowed,
    OrchestratorError,
    TooManyRequests,
    TooSlow,
    Unauthenticated,
)
from orchestrator.dashboard import pages
from orchestrator.identity.sessions import SessionService
from orchestrator.web.access import address_of
from orchestrator.web.limits import read_body
from orchestrator.web.services import Services, services_of
from orchestrator.web.waiting import in_turn

COOKIE = "collegium_session"
MOST_FORM_BYTES = 4096
_READING = ("GET", "HEAD")
_CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)

_TITLES = {
    403: "This is not allowed",
    404: "There is nothing here",
    408: "That took too long",
    413: "That was too much",
    503: "Not available at the moment",
}

Handler = Callable[[Request], Coroutine[Any, Any, Response]]


class HtmlRoute(APIRoute):
    """A route whose answers, errors included, are for a browser.

    Whoever has a session is counted and served as by the API; strangers take turns.
    """

    strangers_work: StrangersWork = "request"
    """What it takes to answer a stranger."""

    def get_route_handler(self) -> Handler:
        """The endpoint's handler with errors turned to pages and the headers added."""
        inner = super().get_route_handler()
        work = self.strangers_work

        async def handle(request: Request) -> Response:
            services = services_of(request)
            try:
                _require_own_origin(request)
                # Before the turn, so that nobody holds one up with a form that trickles.
                request.state.form = await _form(request)
                session = request.state.session = await _session(request, services)
                place = _place(request, services, session, work)
                response = await in_turn(request.scope, place, partial(inner, request))
            except Unauthenticated:
                response = _to_sign_in(request)
            except RequestValidationError:
                response = problem_page(404, "There is nothing here", "The address is not one of ours.")
            except TooManyRequests as error:
                response = problem_page(429, "Too many requests", "Wait a moment before you try again.")
                response.headers["Retry-After"] = str(error.retry_after_s)
            except OrchestratorError as error:
                title = _TITLES.get(error.status, "Something went wrong")
                response = problem_page(error.status, title, sentence(error))
                if isinstance(error, TooSlow):
                    response.headers["Connection"] = "close"
            response.headers["Content-Security-Policy"] = _CONTENT_SECURITY_POLICY
            return response

        return handle


def _place(
    request: Request, services: Services, session: Principal | None, work: StrangersWork
) -> AbstractAsyncContextManager[None]:
    """Where the request is answered. Raises TooManyRequests."""
    if session is None or work != "request":
        return services[Places].of_stranger(address_of(request), work)
    services[Throttle].request(session)
    return services[Places].of_member(session)


async def _form(request: Request) -> dict[str, str]:
    """The fields of a form. Raises TooLarge, TooSlow."""
    if request.method in _READING:
        return {}
    body = await read_body(request, MOST_FORM_BYTES)
    fields = parse_qs(body.decode("utf-8", "replace"))
    return {name: values[0] for name, values in fields.items()}


async def _session(request: Request, services: Services) -> Principal | None:
    secret = request.cookies.get(COOKIE)
    if not secret:
        return None
    look = partial(run_in_threadpool, services[SessionService].holder_of, secret)
    return await in_turn(request.scope, services[Places].of_look(address_of(request)), look)


def _require_own_origin(request: Request) -> None:
    """Refuse what another site's page sent with our cookie; browsers name the sender with every POST."""
    if request.method in _READING:
        return
    # Not parsed: what is no address, `http://[` for one, makes Python's parser raise.
    host = request.headers.get("host", "").lower()
    if not host or request.headers.get("origin", "").lower() not in (f"https://{host}", f"http://{host}"):
        raise NotAllowed("this form was not sent from the dashboard's own pages")


def problem_page(status: int, title: str, detail: str) -> HTMLResponse:
    """A page that says what is wrong."""
    html = pages.render("problem.html", status=status, title=title, detail=detail, signed_in_as=None)
    return HTMLResponse(html, status)


def _to_sign_in(request: Request) -> Response:
    if request.headers.get("hx-request") == "true":
        return Response(status_code=401, headers={"HX-Redirect": "/login"})
    if request.method == "GET" and "text/html" in request.headers.get("accept", ""):
        return RedirectResponse("/login", 303)
    return Response(status_code=401)


def sentence(error: Exception) -> str:
    """An error's words, as a person writes them."""
    text = str(error)
    return f"{text[:1].upper()}{text[1:]}."
