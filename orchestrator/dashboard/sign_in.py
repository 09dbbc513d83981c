"""Signing in and out: a token or a single-use link in exchange for a session cookie."""

from typing import Annotated

from fastapi import APIRouter, Depends, Query, Request
from fastapi.responses import HTMLResponse, RedirectResponse, Response

from orchestrator.access import permissions
from orchestrator.access.attempts import identify
from orchestrator.access.principal import Principal
from orchestrator.common.errors import NotAllowed, Unauthenticated
from orchestrator.dashboard import pages
from orchestrator.dashboard.html_route import COOKIE, HtmlRoute, sentence
from orchestrator.identity.sessions import SESSION_S, SessionService
from orchestrator.options import AppOptions
from orchestrator.web.services import Services, ServicesOfApp

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)


async def current_session(request: Request) -> Principal:
    """The session of whoever asks. Raises Unauthenticated."""
    session: Principal | None = request.state.session
    if session is None:
        raise Unauthenticated("sign in first")
    identify(session.name, session.role, session.account)
    return session


Session = Annotated[Principal, Depends(current_session)]


@router.get("/login")
def show_sign_in(
    request: Request, services: ServicesOfApp, ticket: Annotated[str, Query(max_length=200)] = ""
) -> Response:
    """The sign-in page, or, with a ticket, a session."""
    if not ticket:
        return sign_in_page(services, None)
    if "prefetch" in request.headers.get("sec-purpose", ""):
        # A browser that looks ahead must not use the link up.
        return Response(status_code=503)
    try:
        secret = services[SessionService].redeem_ticket(ticket)
    except Unauthenticated as error:
        return sign_in_page(services, error)
    # A page, not a redirect: a redirect that began on another site would come without the strict cookie.
    page = pages.render("signed_in.html", signed_in_as=None, session_hours=SESSION_S // 3600)
    return with_cookie(HTMLResponse(page), request, services, secret)


@router.post("/login")
def sign_in(request: Request, services: ServicesOfApp) -> Response:
    """A session for the token in the form."""
    token = request.state.form.get("token", "").strip()
    try:
        secret = services[SessionService].open(_holder(services, token))
    except (Unauthenticated, NotAllowed) as error:
        return sign_in_page(services, error)
    return with_cookie(RedirectResponse("/", 303), request, services, secret)


@router.post("/logout")
def sign_out(request: Request, services: ServicesOfApp) -> Response:
    """End the session."""
    holder, secret = request.state.session, request.cookies.get(COOKIE)
    if holder is not None and secret is not None:
        identify(holder.name, holder.role, holder.account)
        services[SessionService].close(secret)
    response = RedirectResponse("/login", 303)
    response.delete_cookie(COOKIE)
    return response


def _holder(services: Services, token: str) -> Principal:
    holder = services.tokens.authenticate(token)
    if holder is None:
        raise Unauthenticated("this token is not known, or it has expired")
    identify(holder.name, holder.role, holder.account)
    permissions.require(holder, "open_dashboard")
    return holder


def sign_in_page(services: Services, problem: Exception | None) -> HTMLResponse:
    """The page with all ways in, and what went wrong with the last one."""
    page = pages.render(
        "login.html",
        signed_in_as=None,
        problem=None if problem is None else sentence(problem),
        has_single_sign_on=services[AppOptions].identity_provider is not None,
    )
    return HTMLResponse(page, 200 if problem is None else 401)


def with_cookie(response: Response, request: Request, services: Services, secret: str) -> Response:
    """A response that opens a session in the browser."""
    response.set_cookie(
        COOKIE,
        secret,
        max_age=SESSION_S,
        httponly=True,
        samesite="strict",
        secure=services[AppOptions].is_https or request.url.scheme == "https",
    )
    return response
