"""The page's live stream: which panels have changed, told once per burst of events.

One stream follows the event log after a number and says `event: <panel>` for each panel that the new events
change; the page then asks for that panel's HTML. The log makes a stream complete again that was cut, and
shows what other processes did; one look at it serves all who follow (``events.feed``).
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from typing import Literal, get_args

from orchestrator.events.feed import Batch
from orchestrator.events.rules import StreamEvent

Panel = Literal["header", "decisions", "accuracy", "nodes", "rounds", "points", "events"]
PANELS: tuple[Panel, ...] = get_args(Panel)
_CHANGED_BY: dict[str, tuple[Panel, ...]] = {
    "order": ("decisions", "events"),
    "node": ("header", "decisions", "nodes", "points", "events"),
    "task": ("header", "decisions", "nodes", "events"),
    "round": ("header", "decisions", "nodes", "rounds", "points", "events"),
    "fault": ("decisions", "nodes", "rounds", "events"),
    "evaluation": ("header", "accuracy", "events"),
    "conductor": ("decisions", "events"),
    "intent": ("decisions", "rounds", "events"),
}
"""By the first word of an event's kind; any other changes all panels."""
TRUSTED_FOR_S = 15.0
"""How long after a session was looked at something may be told to whoever showed it."""
_ALIVE = ": heartbeat\n\n"


async def panel_stream(
    batches: AsyncGenerator[Batch], still_allowed: Callable[[], bool], task: int
) -> AsyncGenerator[str]:
    """Server-sent events for one page of a task, until the session ends or the reader goes away."""
    # The retry time is for browsers that reconnect by themselves; the comment opens the stream at once.
    yield "retry: 2000\n: open\n\n"
    loop = asyncio.get_running_loop()
    looked_at_s = loop.time()
    async with aclosing(batches):
        async for events in batches:
            if loop.time() >= looked_at_s + TRUSTED_FOR_S:
                if not await asyncio.to_thread(still_allowed):
                    return
                looked_at_s = loop.time()
            changed = _changed_panels(events, task)
            if changed or not events:
                last = events[-1].id if events else 0
                yield "".join(f"id: {last}\nevent: {panel}\ndata: {last}\n\n" for panel in changed) or _ALIVE


def _changed_panels(events: Sequence[StreamEvent], task: int) -> list[str]:
    changed: set[str] = set()
    for event in events:
        if event.announcement.task in (None, task):
            changed.update(_CHANGED_BY.get(event.announcement.kind.partition(".")[0], PANELS))
    return [panel for panel in PANELS if panel in changed]
