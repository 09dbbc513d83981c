"""Server-sent events that tell open pages to refresh.

Messages carry no data: the browser fetches the page again. Pages therefore have a single rendering
path, and an interrupted stream loses nothing.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from fastapi import APIRouter
from fastapi.responses import Response
from starlette.concurrency import run_in_threadpool

from orchestrator.dashboard.context import PageContextDep
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.events.feed import Batch, EventFeed
from orchestrator.web.closing_stream import ClosingStream

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)


@router.get("/stream", name="follow_events")
async def follow(ctx: PageContextDep) -> Response:
    """Stream a server-sent event whenever the hub has new events, so that open pages can refresh."""
    feed = ctx.services[EventFeed]
    batches = feed.follow(await run_in_threadpool(feed.last_event_id), ctx.session)
    return ClosingStream(stream_changes(batches), {"X-Accel-Buffering": "no"}, "text/event-stream")


async def stream_changes(batches: AsyncGenerator[Batch]) -> AsyncGenerator[str]:
    """Yield one SSE message per batch of events, until the session ends or the client disconnects."""
    async with aclosing(batches):
        await anext(batches)
        yield "retry: 2000\n: open\n\n"
        async for events in batches:
            yield "data: changed\n\n" if events else ": heartbeat\n\n"
