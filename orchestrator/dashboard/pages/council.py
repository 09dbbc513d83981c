"""Governance action pages. Council members sign in a browser wallet, or bring signatures from elsewhere."""

from typing import Annotated

from fastapi import Query
from fastapi.responses import Response

from collegium.common.web.errors import UnprocessableError
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import CreateTask, GovernanceActionFile
from orchestrator.dashboard.context import FormOutcome, PageContextDep, PageRouter
from orchestrator.dashboard.pages.tasks import load_spec_context
from orchestrator.governance.council.routes import ActionInPath, ActionSignatureRequest
from orchestrator.governance.council.service import GovernanceActionService, load_actions
from orchestrator.options import AppOptions
from orchestrator.reports.overview import find_unsigned_actions

router = PageRouter("/council")

_ROWS = 25


@router.get("", name="list_actions")
def show_actions(ctx: PageContextDep, before: Annotated[int, Query(ge=0, lt=1 << 63)] = 0) -> Response:
    """List governance actions with their status and signatures."""
    with ctx.read_consortium() as consortium:
        page = load_actions(consortium.unit, ctx.services.clock, (before,) if before else None, _ROWS, None)
        return ctx.render(
            "council/list",
            consortium=consortium,
            page=page,
            waiting=len(list(find_unsigned_actions(consortium))),
        )


@router.get("/{digest}", name="get_action")
def show_action(digest: ActionInPath, ctx: PageContextDep) -> Response:
    """Show a governance action, its signatures and the ways to sign it."""
    action = ctx.services[GovernanceActionService].get(digest)
    call = action.file.action.call
    spec = load_spec_context(ctx, call.terms) if isinstance(call, CreateTask) else {"spec": None}
    # The URL of any other chain is the hub's secret.
    is_builtin = ctx.services[Deployment].has_builtin_chain
    rpc_url = f"{ctx.services[AppOptions].public_url}/v1/rpc" if is_builtin else ""
    with ctx.read_consortium() as consortium:
        return ctx.render("council/action", consortium=consortium, action=action, rpc_url=rpc_url, **spec)


@router.post("/{digest}", name="sign_action")
def sign(digest: ActionInPath, ctx: PageContextDep) -> Response:
    """Add the signature that `wallet.js` got from a member's wallet."""

    def add() -> FormOutcome:
        request = ctx.parse_form(ActionSignatureRequest)
        return ctx.services[GovernanceActionService].sign(digest, request.member, request.signature)

    return ctx.handle_form("error", add, status=422)


@router.get("/{digest}/action.json", name="get_action")
def download_action(digest: ActionInPath, ctx: PageContextDep) -> Response:
    """Download the action file for `collegium council sign`."""
    return _attach_json(ctx.services[GovernanceActionService].get(digest).file.to_json(), "action.json")


@router.get("/{digest}/task.json", name="get_action_spec")
def download_spec(digest: ActionInPath, ctx: PageContextDep) -> Response:
    """Download the spec of the task that an action creates. Its SHA-256 is the digest that members sign."""
    return _attach_json(
        ctx.services[GovernanceActionService].load_spec(digest).canonical_bytes(), "task.json"
    )


@router.form("/{digest}/signatures", "submit_action")
def submit_signatures(digest: ActionInPath, ctx: PageContextDep) -> Response:
    """Add the signatures from an uploaded action file."""

    def submit() -> FormOutcome:
        file = GovernanceActionFile.parse(ctx.form.get("file", ""))
        if file.action.digest != digest:
            raise UnprocessableError("this file contains a different governance action", code="other_action")
        return ctx.services[GovernanceActionService].submit(file, is_admin=ctx.session.role == "admin")

    return ctx.handle_form("council/submit", submit, back=f"/council/{digest}")


@router.form("/{digest}/discard", "discard_action")
def discard(digest: ActionInPath, ctx: PageContextDep) -> Response:
    """Discard a governance action that has not been executed."""

    def perform() -> str:
        ctx.services[GovernanceActionService].discard(digest)
        return "/council"

    return ctx.confirm("discard", f"/council/{digest}", perform)


def _attach_json(content: bytes, name: str) -> Response:
    headers = {"Content-Disposition": f'attachment; filename="{name}"'}
    return Response(content, headers=headers, media_type="application/json")
