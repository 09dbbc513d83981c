"""The first page, and the ledger."""

from typing import Annotated, Literal

from fastapi import APIRouter, Query
from fastapi.responses import Response

from contracts.api.ledger import IntentStatus
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import build_intent_response
from orchestrator.common.errors import UnavailableError
from orchestrator.common.pagination import NEWEST, Page
from orchestrator.dashboard.assets import missing_vendor_files
from orchestrator.dashboard.context import PageContextDep
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.dashboard.pages.tasks import load_accuracy_endpoints
from orchestrator.events.queries import StreamRepository
from orchestrator.reports.overview.alerts import build_overview
from orchestrator.rounds.responses import build_fault_response

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)

_EVENTS, _ROWS = 9, 25
_TOLD = (
    *("enrolment.received", "node.admitted", "node.dismissed", "withdrawal.reported"),
    *(
        f"task.{each}"
        for each in ("created", "approved", "declined", "revoked", "paused", "unpaused", "ended")
    ),
    *(f"round.{each}" for each in ("drawn", "proposed", "committed", "tallied", "closed", "voided")),
    *("fault.recorded", "fault.waived"),
)


@router.get("/", name="get_overview")
def show_overview(visit: PageContextDep) -> Response:
    """What needs me, what happens if nobody decides, and what is degraded."""
    if missing := missing_vendor_files():
        raise UnavailableError(
            f"browser libraries are missing ({', '.join(missing)}): run `collegium hub doctor`"
        )
    with visit.reading() as whole:
        living = [task for task in whole.tasks.values() if task.ended_unix_s is None]
        ended = [task for task in whole.tasks.values() if task.ended_unix_s is not None]
        shown = sorted(living + ended[:1], key=lambda task: task.open_round is None)[:5]
        return visit.page(
            "overview",
            whole=whole,
            overview=build_overview(whole, visit.session),
            tasks=shown,
            accuracies=load_accuracy_endpoints(whole, shown),
            events=whole.unit[StreamRepository].newest(visit.session, _EVENTS, kinds=_TOLD),
        )


@router.get("/ledger", name="list_points")
def show_ledger(
    visit: PageContextDep,
    before: Annotated[int, Query(ge=2, lt=1 << 63)] = NEWEST,
    status: IntentStatus | Literal[""] = "",
) -> Response:
    """Who earned what, the newest faults, and what the hub has recorded."""
    with visit.reading() as whole:
        found = whole.unit[OutboxRepository].newest_before(
            before, _ROWS + 1, status=status or None, task=None
        )
        intents = Page.from_rows(found, _ROWS, lambda intent: (intent.id,))
        return visit.page(
            "ledger",
            whole=whole,
            faults=[build_fault_response(whole.unit, each) for each in whole.chain.newest_faults(_ROWS)],
            intents=intents.map(lambda intent: (build_intent_response(intent), intent.changed_unix_s)),
        )
