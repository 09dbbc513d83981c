"""The overview and ledger pages, and the event stream that tells open pages to refresh."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Annotated, Literal

from fastapi import Path, Query
from fastapi.responses import Response
from pydantic import BaseModel, Field
from starlette.concurrency import run_in_threadpool

from collegium.common.web.errors import NotFoundError, UnavailableError
from collegium.common.web.keyset import NEWEST
from contracts.api.ledger import IntentStatus
from contracts.api.tasks import TaskResponse
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import Address
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import build_intent_response
from orchestrator.dashboard.assets import missing_vendor_files
from orchestrator.dashboard.context import PageContextDep, PageRouter
from orchestrator.dashboard.pages.tasks import load_task_context
from orchestrator.events.feed import EventBatch, EventFeed
from orchestrator.events.queries import StreamRepository
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.reports.federation import map_connections
from orchestrator.reports.overview import build_overview
from orchestrator.reports.progress import EARLIER_ROUNDS
from orchestrator.rounds.responses import build_fault_response
from orchestrator.web.closing_stream import ClosingStream

router = PageRouter()

_EVENTS, _ROWS, _ROUNDS, _TASKS = 6, 25, 12, 6
_Number = Annotated[int, Field(ge=0, lt=1 << 32)]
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
def show_overview(ctx: PageContextDep, task: _Number = 0) -> Response:
    """Show the map, the model's quality and the points of one task, and the decisions and problems of all.

    Without `task`, it is the newest that has an open round, else that has not ended, else of all.

    Raises:
        UnavailableError: The dashboard's browser libraries are not installed.
    """
    if missing := missing_vendor_files():
        raise UnavailableError(
            f"browser libraries are missing ({', '.join(missing)}): run `collegium hub doctor`"
        )
    with ctx.read_consortium() as consortium:
        tasks = _rank_tasks(consortium)
        if shown := consortium.task(task) if task else next(iter(tasks), None):
            latest = consortium.chain.rounds_after(
                shown.task, max(0, shown.rounds_requested - EARLIER_ROUNDS - 1), EARLIER_ROUNDS + 1
            )
            values = load_task_context(ctx, consortium, shown, latest)
        else:
            statuses = consortium.load_statuses(ctx.session)
            values = {"task": None, "networks": map_connections(consortium, statuses, ctx.session.node)}
        return ctx.render(
            "overview",
            consortium=consortium,
            overview=build_overview(consortium, ctx.session),
            tasks=tasks[:_TASKS],
            has_builtin_chain=ctx.services[Deployment].has_builtin_chain,
            events=consortium.unit[StreamRepository].newest(ctx.session, _EVENTS, kinds=_ACTIVITY_EVENTS),
            **values,
        )


class LedgerFilter(BaseModel):
    """The ledger's query. `round` and `node` select the transactions behind one cell of the points table."""

    before: Annotated[int, Field(ge=2, lt=1 << 63)] = NEWEST
    status: IntentStatus | Literal[""] = ""
    task: _Number = 0
    round: _Number = 0
    node: Address | None = None


@router.get("/ledger", name="list_points")
def show_ledger(ctx: PageContextDep, query: Annotated[LedgerFilter, Query()]) -> Response:
    """Show points by network and round, payouts, recent faults, and the hub's transactions."""
    with ctx.read_consortium() as consortium:
        unit = consortium.unit
        tasks = [each for each in _rank_tasks(consortium) if each.rounds_played]
        shown = consortium.task(query.task) if query.task else next(iter(tasks), None)
        last = min(shown.rounds_closed, query.round + _ROUNDS // 2 if query.round else NEWEST) if shown else 0
        intents = unit[OutboxRepository].newest_before(
            query.before,
            _ROWS,
            status=query.status or None,
            task=query.task or None,
            round_number=query.round or None,
            node=query.node,
        )
        return ctx.render(
            "ledger",
            consortium=consortium,
            query=query,
            tasks=tasks[:_TASKS],
            task=shown,
            rounds=consortium.chain.rounds_after(shown.task, max(0, last - _ROUNDS), _ROUNDS)
            if shown
            else [],
            faults=[build_fault_response(unit, each) for each in consortium.chain.newest_faults(_ROWS)],
            intents=intents.map(lambda intent: (build_intent_response(intent), intent.changed_unix_s)),
        )


@router.get("/ledger/{intent}", name="get_intent")
def show_transaction(intent: Annotated[int, Path(ge=1, lt=1 << 63)], ctx: PageContextDep) -> Response:
    """Show one of the hub's contract calls, with what it takes to find its transaction on the chain."""
    with ctx.read_consortium() as consortium:
        if (found := consortium.unit[OutboxRepository].by_id(intent)) is None:
            raise NotFoundError(f"there is no intent {intent}")
        return ctx.render(
            "transaction",
            consortium=consortium,
            intent=build_intent_response(found),
            sent=found,
            chain_id=ctx.services[Deployment].chain_id,
        )


def _rank_tasks(consortium: ConsortiumView) -> list[TaskResponse]:
    return sorted(consortium.tasks.values(), key=lambda task: (not task.open_round, bool(task.ended_unix_s)))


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
