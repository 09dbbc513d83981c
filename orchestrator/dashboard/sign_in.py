"""Sign-in and sign-out routes: exchange a passkey, one-time link or API token for a session cookie."""

from functools import lru_cache
from typing import TYPE_CHECKING, Annotated

from fastapi import APIRouter, Query, Request
from fastapi.responses import JSONResponse, RedirectResponse, Response

from collegium.common.web.audit_context import set_audit_caller, set_refusal_reason
from collegium.common.web.errors import ApiError, NotAllowedError, UnauthenticatedError
from orchestrator.chain.projection.names import NameRepository
from orchestrator.dashboard.html_route import (
    RETURN_COOKIE,
    SESSION_COOKIE,
    HtmlRoute,
    PageError,
    get_return_path,
)
from orchestrator.dashboard.rendering import render
from orchestrator.identity.sessions import SESSION_S, SessionService
from orchestrator.identity.users import UserService
from orchestrator.options import AppOptions
from orchestrator.web.access import permissions
from orchestrator.web.services import Services, ServicesDep, get_services

if TYPE_CHECKING:
    from orchestrator.identity.passkeys import PasskeyService

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)


@router.api_route("/login", methods=["GET", "HEAD"])
def show_sign_in(
    request: Request, services: ServicesDep, ticket: Annotated[str, Query(max_length=200)] = ""
) -> Response:
    """Show the sign-in page or, for a sign-in link, a confirmation page.

    This changes nothing, because mail scanners and other sites can make a browser open any address.
    """
    if not ticket:
        return render_sign_in_page(request, None)
    try:
        holder = services[SessionService].inspect_ticket(ticket)
    except UnauthenticatedError as error:
        return render_sign_in_page(request, error)
    with services.database.read() as unit:
        network = unit[NameRepository].names().get(holder.node or "")
    name = holder.name if holder.user is None else services[UserService].get(holder.user).name
    return render(request, "sign_in/confirm", ticket=ticket, name=name, holder=holder, network=network)


@router.post("/login/link")
def sign_in_by_link(request: Request, services: ServicesDep) -> Response:
    """Consume a sign-in link and open its session. ``HtmlRoute`` has refused forms from other sites."""
    try:
        secret = services[SessionService].redeem_ticket(request.state.form.get("ticket", ""))
    except UnauthenticatedError as error:
        return render_sign_in_page(request, error)
    holder = services[SessionService].authenticate(secret)
    # A user who signs in by link has no passkey yet, or has lost it.
    offer_passkey = (
        holder is not None and holder.user is not None and get_passkey_service(services).is_supported
    )
    page = "/account" if offer_passkey else get_return_path(request)
    return _with_cookie(RedirectResponse(page, 303), request, secret)


@router.post("/login")
def sign_in(request: Request, services: ServicesDep) -> Response:
    """Open a session for the API token in the form."""
    try:
        holder = services.tokens.authenticate(request.state.form.get("token", "").strip())
        if holder is None:
            raise UnauthenticatedError("this API token is unknown or has expired")
        set_audit_caller(holder.name, holder.role, holder.account)
        permissions.require(holder, "open_dashboard")
        secret = services[SessionService].open(holder)
    except (UnauthenticatedError, NotAllowedError) as error:
        return render_sign_in_page(request, error)
    return _with_cookie(RedirectResponse(get_return_path(request), 303), request, secret)


@router.get("/login/passkey")
def begin_passkey_sign_in(services: ServicesDep) -> Response:
    """Return the WebAuthn authentication options, including the challenge."""
    return JSONResponse(get_passkey_service(services).begin_authentication())


@router.post("/login/passkey")
def sign_in_by_passkey(request: Request, services: ServicesDep) -> Response:
    """Verify a WebAuthn assertion and open a session for the passkey's owner."""
    try:
        holder = get_passkey_service(services).authenticate(request.state.form.get("credential", ""))
        secret = services[SessionService].open(holder)
    except (UnauthenticatedError, NotAllowedError) as error:
        return render_sign_in_page(request, error)
    return _with_cookie(RedirectResponse(get_return_path(request), 303), request, secret)


@router.post("/logout")
def sign_out(request: Request, services: ServicesDep) -> Response:
    """End the caller's session, delete its cookie, and redirect to the sign-in page."""
    holder, secret = request.state.session, request.cookies.get(SESSION_COOKIE)
    if holder is not None and secret is not None:
        set_audit_caller(holder.name, holder.role, holder.account)
        services[SessionService].close(secret)
    response = RedirectResponse("/login", 303)
    response.delete_cookie(SESSION_COOKIE)
    return response


@lru_cache(maxsize=1)
def get_passkey_service(services: Services) -> "PasskeyService":
    """Return the passkey service. It is created lazily, because importing WebAuthn slows startup by 10%."""
    from orchestrator.identity.passkeys import PasskeyService

    return PasskeyService(services.database, services.clock, services[AppOptions].public_url)


def render_sign_in_page(request: Request, error: ApiError | None) -> Response:
    """Render the sign-in page; with `error`, show it and respond with status 401."""
    services = get_services(request)
    if error is not None:
        set_refusal_reason(error.code)
    return render(
        request,
        "sign_in/login",
        200 if error is None else 401,
        problem=None if error is None else PageError.from_error(error),
        has_provider=services[AppOptions].identity_provider is not None,
        has_passkeys=get_passkey_service(services).is_supported,
    )


def render_signed_in_page(request: Request, secret: str) -> Response:
    """Set the session cookie to `secret`, and render a page that forwards to the requested path.

    An HTTP redirect would not work: browsers omit a SameSite=Strict cookie from redirect chains that
    started on another site.
    """
    onward = render(request, "sign_in/redirect", url=get_return_path(request), message="signed-in")
    return _with_cookie(onward, request, secret)


def _with_cookie(response: Response, request: Request, secret: str) -> Response:
    is_secure = get_services(request)[AppOptions].is_https or request.url.scheme == "https"
    response.set_cookie(
        SESSION_COOKIE, secret, max_age=SESSION_S, httponly=True, samesite="strict", secure=is_secure
    )
    if RETURN_COOKIE in request.cookies:
        response.delete_cookie(RETURN_COOKIE, path="/login")
    return response
