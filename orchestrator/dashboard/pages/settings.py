"""Who may do what: users, access for programs, messages to other systems; one's own passkeys."""

from collections.abc import Callable
from typing import Annotated
from urllib.parse import urljoin

from fastapi import APIRouter, Path, Query
from fastapi.responses import JSONResponse, Response
from sqlalchemy import func, select

from contracts.api.identity import TokenSecretResponse, UserResponse
from contracts.api.nodes import NodeResponse
from orchestrator.dashboard.context import PageContext, PageContextDep, form_route
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.dashboard.sign_in import get_passkey_service
from orchestrator.identity.tables import UserRecord
from orchestrator.identity.tokens import TokenCreateRequest, TokenService
from orchestrator.identity.users import UserCreateRequest, UserService
from orchestrator.options import AppOptions
from orchestrator.web.access.permissions import require_fresh
from orchestrator.webhooks.routes import WebhookRequest
from orchestrator.webhooks.service import WebhookService

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)

Number = Annotated[int, Path(ge=1, lt=1 << 63)]
After = Annotated[int, Query(ge=0, lt=1 << 63)]
_USERS, _ACCESS, _MESSAGES = "/settings/users", "/settings/access", "/settings/messages"
_ROWS = 50


@router.get(_USERS, name="list_users")
def show_users(visit: PageContextDep, after: After = 0) -> Response:
    """Who can sign in, and which group of the identity provider gives which role."""
    page, options = visit.services[UserService].list((after,), _ROWS), visit.services[AppOptions]
    groups = () if options.identity_provider is None else options.roles.grants
    with visit.reading() as whole:
        counts = dict(
            whole.unit.execute(select(UserRecord.role, func.count()).group_by(UserRecord.role)).all()
        )
        return visit.page("settings/users", whole=whole, page=page, groups=groups, counts=counts)


@form_route(router, _USERS + "/new", "create_user")
def create_user(visit: PageContextDep) -> Response:
    """Add somebody, and show the link that they need."""
    _require_fresh(visit)

    def add() -> Response:
        return _link(
            visit,
            visit.services[UserService].add(visit.session, visit.fields(UserCreateRequest, **_role(visit))),
        )

    return visit.take("settings/new_user", add, members=_members(visit))


@form_route(router, _USERS + "/{user}/link", "create_user_link")
def make_link(user: Number, visit: PageContextDep) -> Response:
    """For somebody who has lost a passkey."""
    _require_fresh(visit)
    found = visit.services[UserService].get(user)
    return visit.ask("link", _USERS, lambda: _link(visit, found), name=found.name)


@form_route(router, _USERS + "/{user}/removal", "delete_user")
def delete_user(user: Number, visit: PageContextDep) -> Response:
    """And sign them out."""
    users = visit.services[UserService]
    return _ask(
        visit,
        "remove-user",
        _USERS,
        lambda: users.remove(visit.session, user),
        name=users.get(user).name,
    )


@form_route(router, _USERS + "/{user}/passkeys/{passkey}/removal", "remove_passkey")
def remove_passkey(user: Number, passkey: Number, visit: PageContextDep) -> Response:
    """One's own, or as an admin anybody's."""
    users, back = visit.services[UserService], "/account" if visit.session.user == user else _USERS
    return _ask(visit, "remove-passkey", back, lambda: users.remove_passkey(visit.session, user, passkey))


@router.get("/account", name="open_dashboard")
def show_account(visit: PageContextDep) -> Response:
    """Who one is here, and one's passkeys."""
    return visit.page("settings/account", **_account(visit))


@router.get("/account/passkey", name="add_passkey")
def begin_passkey(visit: PageContextDep) -> Response:
    """What the browser makes a passkey with."""
    return JSONResponse(get_passkey_service(visit.services).begin_adding(visit.session))


@router.post("/account/passkey", name="add_passkey")
def add_passkey(visit: PageContextDep) -> Response:
    """Keep what it has made."""

    def add() -> str:
        name = "".join(filter(str.isprintable, visit.form.get("name", ""))).strip()[:100]
        get_passkey_service(visit.services).add(
            visit.session, visit.form.get("answer", ""), name or "Passkey"
        )
        return "/account"

    return visit.take("settings/account", add, **_account(visit))


@router.get(_ACCESS, name="list_tokens")
def show_access(visit: PageContextDep, after: After = 0) -> Response:
    """The tokens."""
    page = visit.services[TokenService].list(visit.session, (after,), _ROWS, only_manual=True)
    with visit.reading() as whole:
        return visit.page("settings/access", whole=whole, page=page)


@form_route(router, _ACCESS + "/new", "create_token")
def create_token(visit: PageContextDep) -> Response:
    """And show its secret, once."""
    _require_fresh(visit)

    def make() -> Response:
        return _secret(
            visit,
            visit.services[TokenService].create(
                visit.session, visit.fields(TokenCreateRequest, **_role(visit))
            ),
        )

    return visit.take("settings/new_access", make, members=_members(visit))


@form_route(router, _ACCESS + "/{token}/rotation", "rotate_token")
def rotate_token(token: Number, visit: PageContextDep) -> Response:
    """A new secret in place of the old one."""
    _require_fresh(visit)
    return visit.ask(
        "rotate", _ACCESS, lambda: _secret(visit, visit.services[TokenService].rotate(visit.session, token))
    )


@form_route(router, _ACCESS + "/{token}/removal", "revoke_token")
def revoke_token(token: Number, visit: PageContextDep) -> Response:
    """At once."""
    return _ask(visit, "revoke", _ACCESS, lambda: visit.services[TokenService].revoke(visit.session, token))


@router.get(_MESSAGES, name="list_webhooks")
def show_messages(visit: PageContextDep) -> Response:
    """The webhooks, each with its newest delivery."""
    return visit.page("settings/messages", webhooks=visit.services[WebhookService].with_newest_deliveries())


@form_route(router, _MESSAGES + "/new", "create_webhook")
def create_webhook(visit: PageContextDep) -> Response:
    """And show its secret, once."""

    def make() -> Response:
        request = visit.fields(WebhookRequest, kinds=visit.form.get("kinds", "").split())
        _, secret = visit.services[WebhookService].subscribe(visit.session, request.url, request.kinds)
        return visit.page("settings/secret", kind="webhook", name=request.url, secret=secret, back=_MESSAGES)

    return visit.take("settings/new_message", make)


@form_route(router, _MESSAGES + "/{webhook}/try", "send_test_event")
def send_test_event(webhook: Number, visit: PageContextDep) -> Response:
    """A message that says that it is only a try."""
    return _ask(visit, "try", _MESSAGES, lambda: visit.services[WebhookService].send_test_event(webhook))


@form_route(router, _MESSAGES + "/{webhook}/removal", "delete_webhook")
def delete_webhook(webhook: Number, visit: PageContextDep) -> Response:
    """Tell it nothing more."""
    return _ask(visit, "remove-webhook", _MESSAGES, lambda: visit.services[WebhookService].remove(webhook))


def _require_fresh(visit: PageContext) -> None:
    """Before anything is typed; the services ask again."""
    require_fresh(visit.session, visit.services.clock.now_unix_s())


def _account(visit: PageContext) -> dict[str, object]:
    session, passkeys = visit.session, get_passkey_service(visit.services)
    user = None if session.user is None else visit.services[UserService].get(session.user)
    return {
        "user": user,
        "is_possible": passkeys.is_possible,
        "is_fresh": session.is_fresh(visit.services.clock.now_unix_s()),
    }


def _ask(visit: PageContext, question: str, back: str, do: Callable[[], None], **values: object) -> Response:
    def do_and_go_back() -> str:
        do()
        return back

    return visit.ask(question, back, do_and_go_back, **values)


def _role(visit: PageContext) -> dict[str, str | None]:
    """One choice names both, as in the setting ``oidc_roles``: ``auditor``, or ``operator:0x…``."""
    role, _, node = visit.form.get("role", "").partition(":")
    return {"role": role, "node": node or None}


def _members(visit: PageContext) -> list[NodeResponse]:
    with visit.reading() as whole:
        return [each for each in whole.nodes.values() if each.admitted]


def _link(visit: PageContext, user: UserResponse) -> Response:
    ticket = visit.services[UserService].create_link(visit.session, user.user)
    link = urljoin(visit.services[AppOptions].public_url, ticket.url)
    return visit.page("settings/secret", kind="link", name=user.name, secret=link, back=_USERS)


def _secret(visit: PageContext, token: TokenSecretResponse) -> Response:
    return visit.page("settings/secret", kind="token", name=token.name, secret=token.secret, back=_ACCESS)
