"""Governance action pages. Actions are drafted here; council members sign them on their own machines."""

from typing import Annotated

from fastapi import Query
from fastapi.responses import Response

from collegium.common.web.errors import UnprocessableError
from contracts.protocol.governance_actions import GovernanceActionFile
from orchestrator.dashboard.context import FormOutcome, PageContextDep, PageRouter
from orchestrator.governance.council.routes import ActionInPath
from orchestrator.governance.council.service import GovernanceActionService, load_actions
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
    """Show a governance action, its signatures and instructions for signing it."""
    action = ctx.services[GovernanceActionService].get(digest)
    with ctx.read_consortium() as consortium:
        return ctx.render("council/action", consortium=consortium, action=action)


@router.get("/{digest}/action.json", name="get_action")
def download_action(digest: ActionInPath, ctx: PageContextDep) -> Response:
    """Download the action file for `collegium council sign`."""
    file = ctx.services[GovernanceActionService].get(digest).file.to_json()
    return Response(
        file,
        headers={"Content-Disposition": 'attachment; filename="action.json"'},
        media_type="application/json",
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
