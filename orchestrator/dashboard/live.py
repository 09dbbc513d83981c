"""The pages' live stream: it says that something has happened, once for each burst of events.

A page then reads itself again. So there is one way to make a page, and a stream that was cut misses nothing.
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
    """Server-sent events, from now on."""
    feed = ctx.services[EventFeed]
    batches = feed.follow(await run_in_threadpool(feed.last_event_id), ctx.session)
    return ClosingStream(stream_changes(batches), {"X-Accel-Buffering": "no"}, "text/event-stream")


async def stream_changes(batches: AsyncGenerator[Batch]) -> AsyncGenerator[str]:
    """A line for each batch, until the session ends or the reader goes away."""
    async with aclosing(batches):
        await anext(batches)
        yield "retry: 2000\n: open\n\n"
        async for events in batches:
            yield "data: changed\n\n" if events else ": heartbeat\n\n"
