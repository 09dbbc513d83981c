"""Settings pages: users, API tokens, and the signed-in user's passkeys."""

from typing import Annotated
from urllib.parse import urljoin

from fastapi import Path, Query
from fastapi.responses import JSONResponse, Response
from sqlalchemy import func, select

from collegium.common.web.audit_context import set_audit_subject
from contracts.api.identity import TokenSecretResponse, UserResponse
from orchestrator.dashboard.context import PageContext, PageContextDep, PageRouter
from orchestrator.dashboard.sign_in import get_passkey_service
from orchestrator.identity.tables import UserRecord
from orchestrator.identity.tokens import TokenCreateRequest, TokenService
from orchestrator.identity.users import UserCreateRequest, UserService
from orchestrator.options import AppOptions
from orchestrator.web.access.permissions import require_recent_sign_in

router = PageRouter()

_Number = Annotated[int, Path(ge=1, lt=1 << 63)]
After = Annotated[int, Query(ge=0, lt=1 << 63)]
_USERS, _TOKENS = "/settings/users", "/settings/tokens"
_ROWS = 50


@router.get(_USERS, name="list_users")
def show_users(ctx: PageContextDep, after: After = 0) -> Response:
    """List users, and the mapping from identity provider groups to roles."""
    page, options = ctx.services[UserService].list((after,), _ROWS), ctx.services[AppOptions]
    groups = () if options.identity_provider is None else tuple(options.roles.items())
    with ctx.read_consortium() as consortium:
        counts = dict(
            consortium.unit.execute(select(UserRecord.role, func.count()).group_by(UserRecord.role)).all()
        )
        return ctx.render("settings/users", consortium=consortium, page=page, groups=groups, counts=counts)


@router.form(_USERS + "/new", "create_user")
def create_user(ctx: PageContextDep) -> Response:
    """Show the new-user form; on POST, add the user and show their one-time sign-in link.

    Requires a sign-in within the last 30 minutes.
    """
    _require_fresh(ctx)

    def add() -> Response:
        return _link_page(
            ctx,
            ctx.services[UserService].add(ctx.session, ctx.parse_form(UserCreateRequest, **_role(ctx))),
        )

    return ctx.handle_form("settings/new_user", add, members=ctx.list_members())


@router.form(_USERS + "/{user}/link", "create_user_link")
def create_user_link(user: _Number, ctx: PageContextDep) -> Response:
    """Create a new sign-in link, for example for a user who has lost a passkey."""
    _require_fresh(ctx)
    found = ctx.services[UserService].get(user)
    return ctx.confirm("link", _USERS, lambda: _link_page(ctx, found), name=found.name)


@router.form(_USERS + "/{user}/removal", "delete_user")
def delete_user(user: _Number, ctx: PageContextDep) -> Response:
    """Ask for confirmation on GET; on POST, remove the user and revoke their credentials."""
    users = ctx.services[UserService]
    return ctx.confirm(
        "remove-user", _USERS, lambda: users.remove(ctx.session, user), name=users.get(user).name
    )


@router.form(_USERS + "/{user}/passkeys/{passkey}/removal", "remove_passkey")
def remove_passkey(user: _Number, passkey: _Number, ctx: PageContextDep) -> Response:
    """Remove a passkey. Users may remove their own; admins may remove anyone's."""
    users, back = ctx.services[UserService], "/account" if ctx.session.user == user else _USERS
    return ctx.confirm("remove-passkey", back, lambda: users.remove_passkey(ctx.session, user, passkey))


@router.get("/account", name="open_dashboard")
def show_account(ctx: PageContextDep) -> Response:
    """Show the signed-in user's role and passkeys."""
    return ctx.render("settings/account", **_account(ctx))


@router.get("/account/passkey", name="add_passkey")
def begin_passkey(ctx: PageContextDep) -> Response:
    """Return the WebAuthn registration options for a new passkey."""
    return JSONResponse(get_passkey_service(ctx.services).begin_registration(ctx.session))


@router.post("/account/passkey", name="add_passkey")
def add_passkey(ctx: PageContextDep) -> Response:
    """Verify and store a newly registered passkey."""

    def add() -> str:
        name = "".join(filter(str.isprintable, ctx.form.get("name", ""))).strip()[:100]
        get_passkey_service(ctx.services).add(ctx.session, ctx.form.get("credential", ""), name or "Passkey")
        return "/account"

    return ctx.handle_form("settings/account", add, **_account(ctx))


@router.get(_TOKENS, name="list_tokens")
def show_tokens(ctx: PageContextDep, after: After = 0) -> Response:
    """List manually created API tokens."""
    page = ctx.services[TokenService].list(ctx.session, (after,), _ROWS, only_manual=True)
    with ctx.read_consortium() as consortium:
        return ctx.render("settings/tokens", consortium=consortium, page=page)


@router.form(_TOKENS + "/new", "create_token")
def create_token(ctx: PageContextDep) -> Response:
    """Show the new-token form; on POST, create an API token and show its secret once.

    Requires a sign-in within the last 30 minutes.
    """
    _require_fresh(ctx)

    def make() -> Response:
        return _secret_page(
            ctx,
            ctx.services[TokenService].create(ctx.session, ctx.parse_form(TokenCreateRequest, **_role(ctx))),
        )

    return ctx.handle_form("settings/new_token", make, members=ctx.list_members())


@router.form(_TOKENS + "/{token}/rotation", "rotate_token")
def rotate_token(token: _Number, ctx: PageContextDep) -> Response:
    """Replace an API token's secret and show the new one once."""
    _require_fresh(ctx)
    return ctx.confirm(
        "rotate", _TOKENS, lambda: _secret_page(ctx, ctx.services[TokenService].rotate(ctx.session, token))
    )


@router.form(_TOKENS + "/{token}/removal", "revoke_token")
def revoke_token(token: _Number, ctx: PageContextDep) -> Response:
    """Revoke an API token immediately."""
    return ctx.confirm("revoke", _TOKENS, lambda: ctx.services[TokenService].revoke(ctx.session, token))


def _require_fresh(ctx: PageContext) -> None:
    """Require a recent sign-in before the form is shown. The services check it again."""
    require_recent_sign_in(ctx.session, ctx.services.clock.now_unix_s())


def _account(ctx: PageContext) -> dict[str, object]:
    session, passkeys = ctx.session, get_passkey_service(ctx.services)
    user = None if session.user is None else ctx.services[UserService].get(session.user)
    return {
        "user": user,
        "is_supported": passkeys.is_supported,
        "is_fresh": session.is_fresh(ctx.services.clock.now_unix_s()),
    }


def _role(ctx: PageContext) -> dict[str, str | None]:
    """Split the form's role, written as in the `oidc_roles` setting: `auditor` or `operator:0x…`."""
    role, _, node = ctx.form.get("role", "").partition(":")
    return {"role": role, "node": node or None}


def _link_page(ctx: PageContext, user: UserResponse) -> Response:
    set_audit_subject(user.name, operation="create_user_link")
    ticket = ctx.services[UserService].create_link(ctx.session, user.user)
    link = urljoin(ctx.services[AppOptions].public_url, ticket.url)
    return ctx.render("settings/secret", kind="link", name=user.name, secret=link, back=_USERS)


def _secret_page(ctx: PageContext, token: TokenSecretResponse) -> Response:
    return ctx.render("settings/secret", kind="token", name=token.name, secret=token.secret, back=_TOKENS)
