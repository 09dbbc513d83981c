"""Fans events out to subscribers, with one database poller for all of them.

The database is the queue, so a slow subscriber uses no memory: it catches up from the database. The others
are served from a shared buffer of recent events.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from collegium.common.web.errors import DatabaseUnavailableError, TooManyRequestsError, UnavailableError
from collegium.common.web.rate_limiter import RateLimiter
from contracts.api.identity import Role
from orchestrator.database import Database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import StreamEvent, is_visible
from orchestrator.web.access.concurrency_limiter import ConcurrencyLimiter
from orchestrator.web.access.principal import Principal
from orchestrator.web.queueing import run_in_slot

_POLL_S = 0.2
_HEARTBEAT_S = 15.0
_IDLE_CHECK_S = 1.0
"""How often credentials are checked while there are no events."""
BATCH = 200
REPLAY_BURST = 2000
"""Batches of old events that an account can read before it is rate limited."""
REPLAY_INTERVAL_S = 0.02
_NEWEST = 1000
_LATER_S = 10
MAX_SUBSCRIBERS = 4000
MAX_PER_PRINCIPAL: dict[Role, int] = {"admin": 1500, "coordinator": 1500, "operator": 50, "auditor": 50}
"""Maximum number of open streams per account."""

EventBatch = tuple[StreamEvent, ...]

logger = logging.getLogger(__name__)


@dataclass
class EventFeed:
    """Streams events to a limited number of subscribers in one event loop.

    Args:
        database: The hub's database.
        filter_valid: Returns those principals whose credentials are still valid. It is called between reading
            and delivering events, so no event that follows a revocation is delivered.
        max_subscribers: Limit on the streams of all principals together.
    """

    database: Database
    filter_valid: Callable[[Collection[Principal]], Collection[Principal]]
    max_subscribers: int = MAX_SUBSCRIBERS
    subscribers: int = field(default=0, init=False)
    """The number of event streams that clients have open."""
    _per_account: Counter[str] = field(default_factory=Counter)
    _streams: Counter[Principal] = field(default_factory=Counter)
    _revoked: set[Principal] = field(default_factory=set)
    """Principals whose streams must end, and have not yet."""
    _newest: deque[StreamEvent] = field(default_factory=lambda: deque(maxlen=_NEWEST))
    _polled_id: int | None = None
    """Id of the last event that the poller has seen."""
    _wakeup: asyncio.Event = field(default_factory=asyncio.Event)
    _poller: asyncio.Task[None] | None = None
    _replay_limiter: RateLimiter = field(default_factory=lambda: RateLimiter(REPLAY_BURST, REPLAY_INTERVAL_S))
    _reading: ConcurrencyLimiter = field(default_factory=lambda: ConcurrencyLimiter(1))
    """Serialises replays. More threads would not read faster, and would starve other requests."""

    def events_after(self, event_id: int, limit: int) -> tuple[StreamEvent, ...]:
        """Return up to `limit` events after an id, oldest first."""
        with self.database.read() as unit:
            return tuple(unit[StreamRepository].after(event_id, limit))

    def last_event_id(self) -> int:
        """Return the id of the newest event, or 0 if there is none."""
        with self.database.read() as unit:
            return unit[StreamRepository].last_id()

    def _require_room(self, principal: Principal) -> None:
        limit = MAX_PER_PRINCIPAL[principal.role]
        if self._per_account[principal.account] >= limit:
            raise TooManyRequestsError(
                f"you already have {limit} event streams open; close one first", _LATER_S
            )
        if self.subscribers >= self.max_subscribers:
            raise UnavailableError("the hub has too many open event streams; try again later")

    async def follow(self, after_id: int, principal: Principal) -> AsyncGenerator[EventBatch]:
        """Yield the events after an id that the principal may see, until its credential is no longer valid.

        The first batch is empty and comes at once: the stream has then been counted against the limits.
        Later empty batches are heartbeats.

        Raises:
            TooManyRequestsError: The principal has reached its limit of streams.
            UnavailableError: The limit on all streams together is reached.
        """
        # No await between the check and the count, or concurrent requests would all pass the check.
        self._require_room(principal)
        self.subscribers += 1
        self._per_account[principal.account] += 1
        self._streams[principal] += 1
        try:
            yield ()
            loop = asyncio.get_running_loop()
            last_id, heartbeat_s = after_id, loop.time() + _HEARTBEAT_S
            while True:
                self._ensure_poller()
                # Take the event object before reading, so that a wake-up in between is not missed.
                wakeup = self._wakeup
                events = await self._after(last_id, principal)
                if principal in self._revoked:
                    return
                last_id = events[-1].id if events else last_id
                visible = tuple(event for event in events if is_visible(event.announcement, principal))
                if visible or loop.time() >= heartbeat_s:
                    yield visible
                    heartbeat_s = loop.time() + _HEARTBEAT_S
                elif not events:
                    with suppress(TimeoutError):
                        async with asyncio.timeout_at(heartbeat_s):
                            await wakeup.wait()
        finally:
            self.subscribers -= 1
            self._per_account[principal.account] -= 1
            if not self._per_account[principal.account]:
                del self._per_account[principal.account]
            self._streams[principal] -= 1
            if not self._streams[principal]:
                del self._streams[principal]
                self._revoked.discard(principal)
            if self.subscribers == 0 and self._poller is not None:
                self._poller.cancel()
                self._poller = None

    async def _after(self, last_id: int, principal: Principal) -> EventBatch:
        if self._polled_id is not None and last_id >= self._polled_id:
            return ()
        if self._newest and self._newest[0].id <= last_id + 1:
            return tuple(event for event in self._newest if event.id > last_id)[:BATCH]
        await asyncio.sleep(min(_HEARTBEAT_S, self._replay_limiter.take(principal.account, _HEARTBEAT_S)))

        def read() -> tuple[EventBatch, bool]:
            return self.events_after(last_id, BATCH), bool(self.filter_valid([principal]))

        slot = self._reading.slot(principal.account, 1)
        events, is_valid = await run_in_slot({}, slot, partial(asyncio.to_thread, read))
        if not is_valid:
            self._revoked.add(principal)
        return events

    async def _end_revoked_streams(self) -> None:
        """Check the credentials of all subscribers in one read."""
        principals = set(self._streams)
        valid = await asyncio.to_thread(self.filter_valid, principals)
        if revoked := (principals.difference(valid) & self._streams.keys()) - self._revoked:
            self._revoked |= revoked
            self._wake()

    def _ensure_poller(self) -> None:
        """Start the poller, or restart it after an unexpected error."""
        if self._poller is not None and self._poller.done() and not self._poller.cancelled():
            logger.error("restarting the event poller", exc_info=self._poller.exception())
            self._poller = None
        if self._poller is None:
            self._newest.clear()
            self._polled_id = None
            self._wakeup = asyncio.Event()
            self._poller = asyncio.create_task(self._poll())

    async def _poll(self) -> None:
        """Poll the database for new events until cancelled."""
        loop, check_s = asyncio.get_running_loop(), 0.0
        while True:
            try:
                if self._polled_id is None:
                    self._polled_id = await asyncio.to_thread(self.last_event_id)
                    # Earlier events are not in the buffer, so waiting subscribers must read the database.
                    self._wake()
                events = await asyncio.to_thread(self.events_after, self._polled_id, BATCH)
                if events or loop.time() >= check_s:
                    await self._end_revoked_streams()
                    check_s = loop.time() + _IDLE_CHECK_S
            except DatabaseUnavailableError:
                events = ()
            if events:
                self._newest.extend(events)
                self._polled_id = events[-1].id
                self._wake()
            if len(events) < BATCH:
                await asyncio.sleep(_POLL_S)

    def _wake(self) -> None:
        waiting, self._wakeup = self._wakeup, asyncio.Event()
        waiting.set()
