"""The overview and ledger pages, and the event stream that tells open pages to refresh."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Annotated, Literal

from fastapi import Query
from fastapi.responses import Response
from starlette.concurrency import run_in_threadpool

from collegium.common.web.errors import UnavailableError
from collegium.common.web.keyset import NEWEST
from contracts.api.ledger import IntentStatus
from contracts.protocol.deployment import Deployment
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import build_intent_response
from orchestrator.dashboard.assets import missing_vendor_files
from orchestrator.dashboard.context import PageContextDep, PageRouter
from orchestrator.events.feed import EventBatch, EventFeed
from orchestrator.events.queries import StreamRepository
from orchestrator.reports.overview import build_overview
from orchestrator.rounds.responses import build_fault_response
from orchestrator.web.closing_stream import ClosingStream

router = PageRouter()

_EVENTS, _ROWS = 9, 25
_ACTIVITY_EVENTS = (
    *("enrolment.received", "node.admitted", "node.dismissed", "withdrawal.reported"),
    *(
        f"task.{each}"
        for each in ("created", "approved", "declined", "revoked", "paused", "unpaused", "ended")
    ),
    *(
        f"round.{each}"
        for each in ("drawn", "proposed", "committed", "tallied", "closed", "forged", "voided")
    ),
    *("fault.recorded", "fault.waived"),
)


@router.get("/", name="get_overview")
def show_overview(ctx: PageContextDep) -> Response:
    """Show pending decisions, problems, active tasks and recent activity.

    Raises:
        UnavailableError: The dashboard's browser libraries are not installed.
    """
    if missing := missing_vendor_files():
        raise UnavailableError(
            f"browser libraries are missing ({', '.join(missing)}): run `collegium hub doctor`"
        )
    with ctx.read_consortium() as consortium:
        active = [task for task in consortium.tasks.values() if not task.ended_unix_s]
        ended = [task for task in consortium.tasks.values() if task.ended_unix_s]
        shown = sorted(active + ended[:1], key=lambda task: task.open_round is None)[:5]
        return ctx.render(
            "overview",
            consortium=consortium,
            overview=build_overview(consortium, ctx.session),
            tasks=shown,
            has_builtin_chain=ctx.services[Deployment].has_builtin_chain,
            events=consortium.unit[StreamRepository].newest(ctx.session, _EVENTS, kinds=_ACTIVITY_EVENTS),
        )


@router.get("/ledger", name="list_points")
def show_ledger(
    ctx: PageContextDep,
    before: Annotated[int, Query(ge=2, lt=1 << 63)] = NEWEST,
    status: IntentStatus | Literal[""] = "",
) -> Response:
    """Show points and payouts by network, recent faults, and the hub's transactions."""
    with ctx.read_consortium() as consortium:
        unit = consortium.unit
        intents = unit[OutboxRepository].newest_before(before, _ROWS, status=status or None, task=None)
        return ctx.render(
            "ledger",
            consortium=consortium,
            faults=[build_fault_response(unit, each) for each in consortium.chain.newest_faults(_ROWS)],
            intents=intents.map(lambda intent: (build_intent_response(intent), intent.changed_unix_s)),
        )


@router.get("/stream", name="follow_events")
async def follow(ctx: PageContextDep) -> Response:
    """Stream a server-sent event whenever the hub has new events, so that open pages can refresh.

    Messages carry no data: the browser fetches the page again. Pages therefore have a single rendering
    path, and an interrupted stream loses nothing.
    """
    feed = ctx.services[EventFeed]
    batches = feed.follow(await run_in_threadpool(feed.last_event_id), ctx.session)
    return ClosingStream(stream_changes(batches), {"X-Accel-Buffering": "no"}, "text/event-stream")


async def stream_changes(batches: AsyncGenerator[EventBatch]) -> AsyncGenerator[str]:
    """Yield one SSE message per batch of events, until the session ends or the client disconnects."""
    async with aclosing(batches):
        await anext(batches)
        yield "retry: 2000\n: open\n\n"
        async for events in batches:
            yield "data: changed\n\n" if events else ": heartbeat\n\n"
