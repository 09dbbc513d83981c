"""REST endpoints for events, including the server-sent event stream."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Annotated

from fastapi import APIRouter, Header, Query
from fastapi.concurrency import run_in_threadpool

from contracts.api.base import ListPage
from contracts.api.events import EventResponse
from orchestrator.events.feed import EventFeed
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import StreamEvent
from orchestrator.web.access.principal import Principal
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.closing_stream import ClosingStream
from orchestrator.web.services import Services, ServicesDep

_MEDIA_TYPE = "text/event-stream"
_EXAMPLE = """\
id: 41

id: 42
event: round.drawn
data: {"kind": "round.drawn", "task": 1, "round": 2, "node": null,
data: "created_unix_s": 1767225600, "facts": {}}

"""

# In OpenAPI 3.1 the schema of such a stream is that of each event.
_ONE_EVENT = {
    "type": "object",
    "required": ["id"],
    "properties": {
        "id": {"type": "string", "pattern": "^[0-9]+$"},
        "event": {"type": "string"},
        "data": {
            "type": "string",
            "contentMediaType": "application/json",
            "contentSchema": {"$ref": "#/components/schemas/EventResponse"},
        },
    },
}

router = APIRouter(prefix="/v1/events", tags=["events"], route_class=AuthenticatedRoute)

EventNumber = Annotated[int | None, Query(ge=0, lt=1 << 63, description="begin after this event")]
LastEventId = Annotated[
    int | None, Header(ge=0, lt=1 << 63, alias="Last-Event-ID", description="resume after this event")
]


@router.get(
    "",
    response_class=ClosingStream,
    responses={200: {"content": {_MEDIA_TYPE: {"schema": _ONE_EVENT, "example": _EXAMPLE}}}},
)
async def follow_events(
    services: ServicesDep,
    caller: CurrentPrincipal,
    after: EventNumber = None,
    last_event_id: LastEventId = None,
) -> ClosingStream:
    """Stream events as server-sent events.

    The stream starts after `Last-Event-ID`, else after `after`, else now. Its first line carries that
    starting id, so even a stream without events can be resumed. It ends when the token expires or is revoked.
    Operators get their own network's events and the progress of tasks and rounds.
    """
    resume_after = last_event_id if last_event_id is not None else after
    if resume_after is None:
        resume_after = await run_in_threadpool(services[EventFeed].last_event_id)
    headers = {"Cache-Control": "no-cache", "X-Accel-Buffering": "no"}
    return ClosingStream(_lines(services, caller, resume_after), headers, _MEDIA_TYPE)


@router.get("/newest")
def list_events(
    services: ServicesDep,
    caller: CurrentPrincipal,
    task: Annotated[int | None, Query(ge=1, lt=1 << 63, description="only events of this task")] = None,
    number: Annotated[int | None, Query(alias="round", ge=1, lt=1 << 32, description="and round")] = None,
) -> ListPage[EventResponse]:
    """List the latest 200 events that the caller may see, newest first. Not paginated."""
    with services.database.read() as unit:
        return ListPage(
            items=tuple(unit[StreamRepository].newest(caller, 200, task, number)), next_cursor=None
        )


async def _lines(services: Services, caller: Principal, after: int) -> AsyncGenerator[str]:
    async with aclosing(services[EventFeed].follow(after, caller)) as batches:
        await anext(batches)
        yield f"id: {after}\n\n"
        async for events in batches:
            # Send one chunk per batch: with many subscribers, sending dominates the cost.
            yield "".join(map(_line, events)) or ": still here\n\n"


def _line(event: StreamEvent) -> str:
    data = EventResponse.from_source(
        event.announcement, created_unix_s=event.created_unix_s
    ).model_dump_json()
    return f"id: {event.id}\nevent: {event.announcement.kind}\ndata: {data}\n\n"
