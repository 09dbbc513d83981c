"""The council's orders: prepared here, and signed by its members at their own desks."""

from typing import Annotated

from fastapi import APIRouter, Query
from fastapi.responses import Response

from contracts.protocol.governance_actions import OrderFile
from orchestrator.common.errors import UnprocessableError
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.dashboard.visit import Visitor, form_at
from orchestrator.governance.council.routes import OrderInPath
from orchestrator.governance.council.service import OrderService, orders_of_unit
from orchestrator.reports.overview.alerts import waiting_orders

router = APIRouter(prefix="/council", route_class=HtmlRoute, include_in_schema=False)

_ROWS = 25


def order_page(digest: str | None) -> str:
    """Where an order is shown; without one, nothing was left to order."""
    return "/networks" if digest is None else f"/council/{digest}"


@router.get("", name="list_orders")
def show_orders(visit: Visitor, before: Annotated[int, Query(ge=0, lt=1 << 63)] = 0) -> Response:
    """What waits for signatures, and what was ordered."""
    with visit.reading() as whole:
        page = orders_of_unit(whole.unit, visit.services.clock, (before,) if before else None, _ROWS, None)
        return visit.page("council/list", whole=whole, page=page, waiting=len(list(waiting_orders(whole))))


@router.get("/{digest}", name="get_order")
def show_order(digest: OrderInPath, visit: Visitor) -> Response:
    """An order in plain words, who has signed, and how to sign."""
    order = visit.services[OrderService].get(digest)
    with visit.reading() as whole:
        return visit.page("council/order", whole=whole, order=order)


@router.get("/{digest}/order.json", name="get_order")
def download_order(digest: OrderInPath, visit: Visitor) -> Response:
    """The file that `collegium council sign` takes."""
    file = visit.services[OrderService].get(digest).file.to_json()
    return Response(
        file,
        headers={"Content-Disposition": 'attachment; filename="order.json"'},
        media_type="application/json",
    )


@form_at(router, "/{digest}/signatures", "submit_order")
def hand_in(digest: OrderInPath, visit: Visitor) -> Response:
    """Take the signatures of a file."""

    def submit() -> str:
        file = OrderFile.parse(visit.form.get("file", ""))
        if file.order.digest != digest:
            raise UnprocessableError("this file holds another order", code="other_order")
        return order_page(
            visit.services[OrderService].submit(file, is_admin=visit.session.role == "admin").order
        )

    return visit.take("council/hand_in", submit, back=order_page(digest))


@form_at(router, "/{digest}/discard", "discard_order")
def discard(digest: OrderInPath, visit: Visitor) -> Response:
    """Have the hub forget an order."""

    def do() -> str:
        visit.services[OrderService].discard(digest)
        return "/council"

    return visit.ask("discard", order_page(digest), do)
