"""Consent withdrawal pages: an operator reports a withdrawal, and an admin records the remedy."""

from typing import Annotated

from fastapi import Path
from fastapi.responses import Response

from orchestrator.dashboard.context import PageContextDep, PageRouter
from orchestrator.governance.members.withdrawal_routes import RemedyRequest, WithdrawalRequest
from orchestrator.governance.members.withdrawals import WithdrawalService, load_withdrawal

router = PageRouter("/withdrawals")

_Number = Annotated[int, Path(ge=1, lt=1 << 63)]


@router.form("/new", "report_withdrawal")
def report_withdrawal(ctx: PageContextDep) -> Response:
    """Report a patient's withdrawal of consent, with the values from `collegium hospital withdraw`."""
    node = ctx.session.node
    assert node is not None, "this operation is restricted to operators"

    def perform() -> str:
        fields = ctx.parse_form(WithdrawalRequest).model_dump()
        ctx.request.state.about["task"] = fields["task"]
        return f"/withdrawals/{ctx.services[WithdrawalService].report(ctx.session, node, **fields).id}"

    with ctx.read_consortium() as consortium:
        tasks = [each for each in consortium.tasks.values() if each.rounds_requested]
    return ctx.handle_form("withdrawals/new", perform, tasks=tasks)


@router.get("/{number}", name="get_withdrawal")
def show_withdrawal(number: _Number, ctx: PageContextDep) -> Response:
    """Show the models that a patient's withdrawal of consent affects, and how the consortium responded."""
    with ctx.read_consortium() as consortium:
        found = load_withdrawal(consortium.unit, number, ctx.session.node)
        return ctx.render("withdrawals/withdrawal", consortium=consortium, withdrawal=found)


@router.form("/{number}/remedy", "record_remedy")
def record_remedy(number: _Number, ctx: PageContextDep) -> Response:
    """Record how the consortium responded to a patient's withdrawal of consent."""

    def perform() -> str:
        ctx.services[WithdrawalService].record_remedy(number, **ctx.parse_form(RemedyRequest).model_dump())
        return f"/withdrawals/{number}"

    with ctx.read_consortium() as consortium:
        found = load_withdrawal(consortium.unit, number)
        later = [each for each in consortium.tasks.values() if each.task > found.task]
    return ctx.handle_form("withdrawals/remedy", perform, withdrawal=found, tasks=later)
