"""The pages' live stream: it says that something has happened, once for each burst of events.

A page then reads itself again. So there is one way to make a page, and a stream that was cut misses nothing.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from fastapi import APIRouter
from fastapi.responses import Response
from starlette.concurrency import run_in_threadpool

from orchestrator.dashboard.html_route import COOKIE, HtmlRoute
from orchestrator.dashboard.visit import Visitor
from orchestrator.events.feed import Batch, EventFeed
from orchestrator.identity.sessions import SessionService
from orchestrator.web.closing_stream import ClosingStream

TRUSTED_FOR_S = 15.0
"""How long after a session was looked at something may be told to whoever showed it."""

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)


@router.get("/stream", name="follow_events")
async def follow(visit: Visitor) -> Response:
    """Server-sent events, from now on."""
    feed, secret = visit.services[EventFeed], visit.request.cookies.get(COOKIE)
    feed.require_room(visit.session)
    batches = feed.follow(await run_in_threadpool(feed.last_event_id), visit.session)
    lines = changes(batches, lambda: visit.services[SessionService].holder_of(secret) is not None)
    return ClosingStream(lines, {"X-Accel-Buffering": "no"}, "text/event-stream")


async def changes(batches: AsyncGenerator[Batch], still_allowed: Callable[[], bool]) -> AsyncGenerator[str]:
    """A line for each batch, until the session ends or the reader goes away."""
    yield "retry: 2000\n: open\n\n"
    loop = asyncio.get_running_loop()
    looked_at_s = loop.time()
    async with aclosing(batches):
        async for events in batches:
            if loop.time() >= looked_at_s + TRUSTED_FOR_S:
                if not await asyncio.to_thread(still_allowed):
                    return
                looked_at_s = loop.time()
            yield "data: changed\n\n" if events else ": heartbeat\n\n"
