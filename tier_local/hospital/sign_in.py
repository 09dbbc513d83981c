"""Single sign-on for the console: a sign-in at the hospital's identity provider yields an API token.

There is no cookie, so no other site can make a browser act as its user. The browser tab keeps the attempt's
secret, without which the provider's authorization code is useless, and then the token.
"""

import json
import logging
import secrets
from collections.abc import Callable
from http import HTTPStatus
from typing import Annotated, TypeVar

import anyio
from fastapi import APIRouter, Request
from pydantic import BaseModel, Field

from collegium.common.access.oidc import OidcProvider
from collegium.common.access.single_sign_on import MAX_CODE_CHARACTERS, OidcAttempt, OidcIdentity
from collegium.common.machine.api.routing import get_address
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import NewToken, Token
from collegium.common.system.api_settings import OIDC_SECRET_FILE
from collegium.common.system.files import PrivateFileError, read_private
from collegium.common.web.addresses import normalize_address
from collegium.common.web.audit_context import AuditAction, AuditContext
from collegium.common.web.correlation import correlation_id
from collegium.common.web.errors import NotAllowedError, NotFoundError, UnavailableError
from collegium.common.web.media_types import JsonRoute
from collegium.common.web.rate_limiter import RateLimiter
from contracts.sanitize import sanitize_line
from tier_local.common.errors import InvalidInputError
from tier_local.nvflare.provisioning.hospital import HospitalSettings, OidcSettings

_T = TypeVar("_T")
_PATH = "/console/session"
_MAX_NAME_CHARACTERS = 100
_ATTEMPTS = RateLimiter(burst=60, interval_s=1.0)
_PROVIDER_THREADS, _SETTINGS_THREADS = anyio.CapacityLimiter(4), anyio.CapacityLimiter(1)
"""Neither clients without a token nor a slow provider may keep anybody from pausing the site."""

logger = logging.getLogger(__name__)
router = APIRouter(route_class=JsonRoute, include_in_schema=False)


class Callback(BaseModel):
    """The parameters with which the provider has sent the browser back, and the secret of its attempt."""

    secret: Annotated[str, Field(max_length=200)]
    code: Annotated[str, Field(max_length=MAX_CODE_CHARACTERS)]
    state: Annotated[str, Field(max_length=200)]
    iss: Annotated[str | None, Field(max_length=500)] = None


@router.get(_PATH)
async def get_sign_in_methods(request: Request) -> dict[str, bool]:
    """Say whether the hospital has single sign-on."""
    settings = await anyio.to_thread.run_sync(_read_settings, request, limiter=_SETTINGS_THREADS)
    return {"has_provider": settings is not None}


@router.post(_PATH)
async def begin_sign_in(request: Request) -> dict[str, str]:
    """Return the provider's page to go to, and the secret that the browser must bring back."""

    def begin(provider: OidcProvider, settings: OidcSettings) -> dict[str, str]:
        secret = secrets.token_urlsafe(32)
        # The configured URL: a forged Host header must not decide where authorization codes are sent.
        return {
            "url": provider.begin(OidcAttempt.from_secret(secret), settings.console_url),
            "secret": secret,
        }

    return await _call_provider(request, begin)


@router.put(_PATH)
async def finish_sign_in(request: Request, callback: Callback) -> NewToken:
    """Exchange the provider's authorization code for a token with the person's name and scope."""
    attempt = OidcAttempt.resume(callback.secret, callback.code, callback.state)

    def finish(provider: OidcProvider, settings: OidcSettings) -> NewToken:
        user = provider.finish(attempt, settings.console_url, callback.code, callback.iss)
        return _open_session(request.app.state.store, settings, user)

    return await _call_provider(request, finish)


@router.delete(_PATH, status_code=HTTPStatus.NO_CONTENT)
async def sign_out(request: Request) -> None:
    """Revoke the caller's token, if it is from single sign-on."""
    if (token := await request.app.state.access.authenticate(request)).is_session:
        await anyio.to_thread.run_sync(_close_session, request.app.state.store, token)


def _close_session(store: ApiStore, token: Token) -> None:
    action = AuditAction("sign out", correlation_id() or "none")
    context = AuditContext(lambda: action, f"token {token.id} ({token.name})", token.scope.value)
    store.audit(context, "started")
    store.revoke_token(token.id)
    store.audit(context, "done")


def _open_session(store: ApiStore, settings: OidcSettings, user: OidcIdentity) -> NewToken:
    name = sanitize_line(user.name)[:_MAX_NAME_CHARACTERS]
    action = AuditAction("sign in", correlation_id() or "none")
    # People may be able to change their names at the provider, but not their subjects.
    detail = json.dumps({"issuer": settings.issuer, "subject": user.subject})
    try:
        scope = user.find_role(settings.roles)
    except NotAllowedError as error:
        store.audit(AuditContext(lambda: action, f"user {name}", reason=error.code), "refused", detail)
        raise
    store.audit(AuditContext(lambda: action, f"user {name}", scope.value), "started", detail)
    token = store.open_session(name, scope)
    # If this fails, nobody gets the token.
    store.audit(AuditContext(lambda: action, f"token {token.id} ({name})", scope.value), "done", detail)
    return token


async def _call_provider(request: Request, work: Callable[[OidcProvider, OidcSettings], _T]) -> _T:
    def call() -> _T:
        if (settings := _read_settings(request)) is None:
            raise NotFoundError("single sign-on is not configured at this hospital")
        try:
            secret = read_private(request.app.state.store.folder / OIDC_SECRET_FILE)
        except PrivateFileError as error:
            raise _hide_cause(error) from error
        is_local = settings.issuer.startswith("http://")
        provider = OidcProvider(
            settings.issuer, settings.client_id, secret, settings.role_claim, settings.scopes, is_local
        )
        return work(provider, settings)

    _ATTEMPTS.require(normalize_address(get_address(request)))
    return await anyio.to_thread.run_sync(call, limiter=_PROVIDER_THREADS)


def _read_settings(request: Request) -> OidcSettings | None:
    try:
        return HospitalSettings.read(request.app.state.settings_file).oidc
    except InvalidInputError as error:
        raise _hide_cause(error) from error


def _hide_cause(error: Exception) -> UnavailableError:
    """Log an error that names paths, and return one for a client without a token."""
    logger.warning("single sign-on is unavailable: %s", error)
    return UnavailableError("single sign-on is not set up correctly; the API's log says why")
