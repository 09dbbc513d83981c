"""Withdrawals of consent: a network declares one, the admin says what was done."""

from typing import Annotated

from fastapi import APIRouter, Path
from fastapi.responses import Response

from orchestrator.dashboard.context import PageContextDep, form_route
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.governance.members.withdrawal_routes import RemedyRequest, WithdrawalRequest
from orchestrator.governance.members.withdrawals import WithdrawalService, load_withdrawal

router = APIRouter(prefix="/withdrawals", route_class=HtmlRoute, include_in_schema=False)

Number = Annotated[int, Path(ge=1, lt=1 << 63)]


@form_route(router, "/new", "report_withdrawal")
def declare(visit: PageContextDep) -> Response:
    """With the figures that `collegium hospital withdraw` has printed."""
    node = visit.session.node
    assert node is not None, "only operators may"

    def do() -> str:
        said = visit.fields(WithdrawalRequest).model_dump()
        visit.request.state.about["task"] = said["task"]
        return f"/withdrawals/{visit.services[WithdrawalService].report(visit.session, node, **said).id}"

    with visit.reading() as whole:
        tasks = [each for each in whole.tasks.values() if each.rounds_requested]
    return visit.take("networks/withdraw", do, tasks=tasks)


@router.get("/{number}", name="get_withdrawal")
def show_withdrawal(number: Number, visit: PageContextDep) -> Response:
    """Which models follow from the records, and what was done."""
    with visit.reading() as whole:
        found = load_withdrawal(whole.unit, number, visit.session.node)
        return visit.page("networks/withdrawal", whole=whole, withdrawal=found)


@form_route(router, "/{number}/remedy", "record_remedy")
def record_remedy(number: Number, visit: PageContextDep) -> Response:
    """The admin's word."""

    def do() -> str:
        visit.services[WithdrawalService].record_remedy(number, **visit.fields(RemedyRequest).model_dump())
        return f"/withdrawals/{number}"

    with visit.reading() as whole:
        found = load_withdrawal(whole.unit, number)
        later = [each for each in whole.tasks.values() if each.task > found.task]
    return visit.take("networks/remedy", do, withdrawal=found, tasks=later)
