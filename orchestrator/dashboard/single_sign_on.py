"""Routes for single sign-on with the consortium's OpenID Connect provider."""

import secrets
from typing import TYPE_CHECKING, Annotated

from fastapi import APIRouter, Query, Request
from fastapi.responses import Response

from collegium.common.access.single_sign_on import MAX_CODE_CHARACTERS, OidcAttempt
from collegium.common.web.audit_context import set_audit_caller
from collegium.common.web.errors import NotAllowedError, NotFoundError, UnauthenticatedError, UnavailableError
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.dashboard.rendering import render
from orchestrator.dashboard.sign_in import render_sign_in_page, render_signed_in_page
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.users import UserService
from orchestrator.options import AppOptions
from orchestrator.web.access.principal import Principal
from orchestrator.web.services import Services, ServicesDep

if TYPE_CHECKING:
    from collegium.common.access.oidc import OidcProvider

ATTEMPT_COOKIE = "collegium_sign_in"
ATTEMPT_TTL_S = 600
_PATH = "/login/sso"


class _ProviderRoute(HtmlRoute):
    """A route that calls the identity provider, which may be slow and has its own concurrency limit."""

    anonymous_work = "provider"


router = APIRouter(route_class=_ProviderRoute, include_in_schema=False)


@router.post(_PATH)
def begin_single_sign_on(request: Request, services: ServicesDep) -> Response:
    """Send the browser to the identity provider, and set a cookie that binds the attempt to it."""
    provider = _provider(services)
    secret = secrets.token_urlsafe(32)
    try:
        url = provider.begin(OidcAttempt.from_secret(secret), _redirect_url(services))
    except UnavailableError as error:
        return render_sign_in_page(request, error)
    # Respond with a page, because the CSP's `form-action` would also block a redirect to the provider.
    response = render(request, "sign_in/redirect", url=url, message="to-provider")
    # SameSite=Lax, because the browser returns from another site. The cookie is useless without the
    # provider's authorization code.
    response.set_cookie(
        ATTEMPT_COOKIE,
        secret,
        max_age=ATTEMPT_TTL_S,
        path=_PATH,
        httponly=True,
        samesite="lax",
        secure=services[AppOptions].is_https or request.url.scheme == "https",
    )
    return response


@router.get(_PATH + "/done")
def finish_single_sign_on(
    request: Request,
    services: ServicesDep,
    code: Annotated[str, Query(max_length=MAX_CODE_CHARACTERS)] = "",
    state: Annotated[str, Query(max_length=200)] = "",
    iss: Annotated[str | None, Query(max_length=500)] = None,
) -> Response:
    """Handle the provider's callback: check the state, exchange the code and open a session."""
    provider = _provider(services)
    try:
        user = _authenticate(provider, request.cookies.get(ATTEMPT_COOKIE, ""), code, state, iss, services)
        set_audit_caller(user.name, user.role)
        response = render_signed_in_page(request, services[SessionService].open(user))
    except (UnauthenticatedError, NotAllowedError, UnavailableError) as error:
        response = render_sign_in_page(request, error)
    response.delete_cookie(ATTEMPT_COOKIE, path=_PATH)
    return response


def _authenticate(
    provider: "OidcProvider", secret: str, code: str, state: str, issuer: str | None, services: Services
) -> Principal:
    user = provider.finish(OidcAttempt.resume(secret, code, state), _redirect_url(services), code, issuer)
    try:
        grant = user.find_role(services[AppOptions].roles)
    except NotAllowedError:
        if user.values is not None:
            services[UserService].revoke_provider_access(user)
        raise
    return services[UserService].record_sso_sign_in(user, grant)


def _provider(services: Services) -> "OidcProvider":
    provider = services[AppOptions].identity_provider
    if provider is None:
        raise NotFoundError("single sign-on is not configured on this hub")
    return provider


def _redirect_url(services: Services) -> str:
    # Use the configured URL: a forged Host header must not decide where authorization codes are sent.
    return f"{services[AppOptions].public_url.rstrip('/')}{_PATH}/done"
