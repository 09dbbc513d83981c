"""Following what happens, for streams: one look at the records serves every follower.

The database is the queue, so nothing piles up for a follower that is slow: it is behind, and reads what it
has missed from the database. Whoever keeps up is served from the newest events, held in memory once.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from contracts.api.identity import Role
from orchestrator.common.errors import RecordsUnavailable, TooManyRequests, Unavailable
from orchestrator.database import Database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import StreamEvent, is_visible
from orchestrator.web.access.concurrency_limiter import Turns
from orchestrator.web.access.principal import Principal
from orchestrator.web.access.rate_limiter import RateLimiter
from orchestrator.web.queueing import in_turn

_POLL_S = 0.2
_HEARTBEAT_S = 15.0
_IDLE_CHECK_S = 1.0
"""How often credentials are checked while there are no events."""
BATCH = 200
PROMPT_BATCHES = 2000
"""Of the past, for a member's streams together; more than all of the hub's own need after a restart."""
BATCH_PAUSE_S = 0.02
_NEWEST = 1000
_LATER_S = 10
MAX_FOLLOWERS = 4000
MAX_OF_ONE: dict[Role, int] = {"admin": 1500, "coordinator": 1500, "operator": 50, "auditor": 50}
"""Streams of one principal. Whatever follows for all of the consortium has a token of the hub's own."""

Batch = tuple[StreamEvent, ...]

logger = logging.getLogger(__name__)


@dataclass
class EventFeed:
    """Gives events as they come, to a bounded number of followers in one event loop.

    Args:
        records: The database.
        filter_valid: Returns those of some principals whose credentials are still valid. It is called after
            events are read and before they are handed out, so none that follows a revocation is delivered.
        max_followers: Limit on the streams of all principals together.
    """

    database: Database
    filter_valid: Callable[[Collection[Principal]], Collection[Principal]]
    max_followers: int = MAX_FOLLOWERS
    _followers: int = 0
    _of_one: Counter[str] = field(default_factory=Counter)
    _streams: Counter[Principal] = field(default_factory=Counter)
    _revoked: set[Principal] = field(default_factory=set)
    """Principals whose streams must end, and have not yet."""
    _newest: deque[StreamEvent] = field(default_factory=lambda: deque(maxlen=_NEWEST))
    _looked_to: int | None = None
    """Every event up to this number is in ``_newest``, or was pushed out of it, or came before it began."""
    _news: asyncio.Event = field(default_factory=asyncio.Event)
    _looking: asyncio.Task[None] | None = None
    _past: RateLimiter = field(default_factory=lambda: RateLimiter(PROMPT_BATCHES, BATCH_PAUSE_S))
    _reading: Turns = field(default_factory=lambda: Turns(1))
    """Of the past. More threads read no more in the same time, and keep all requests from the processor."""

    @property
    def followers(self) -> int:
        """How many follow at the moment."""
        return self._followers

    def events_after(self, event_id: int, limit: int) -> tuple[StreamEvent, ...]:
        """What happened after an event, oldest first."""
        with self.database.read() as unit:
            return tuple(unit[StreamRepository].after(event_id, limit))

    def last_event_id(self) -> int:
        """The newest event's number; 0 without any."""
        with self.database.read() as unit:
            return unit[StreamRepository].last_id()

    def _require_room(self, principal: Principal) -> None:
        most = MAX_OF_ONE[principal.role]
        if self._of_one[principal.account] >= most:
            raise TooManyRequests(f"you follow the events {most} times already; end one first", _LATER_S)
        if self._followers >= self.max_followers:
            raise Unavailable("too many programs follow the events already; try again later")

    async def follow(self, after_id: int, principal: Principal) -> AsyncGenerator[Batch]:
        """Yield the events after an id that the principal may see, until its credential is no longer valid.

        The first batch is empty and comes at once: the stream has then been counted against the limits.
        Later empty batches are heartbeats.

        Raises:
            TooManyRequests: The principal has reached its limit of streams.
            Unavailable: The limit on all streams together is reached.
        """
        # No await between the check and the count, or concurrent requests would all pass the check.
        self._require_room(principal)
        self._followers += 1
        self._of_one[principal.account] += 1
        self._streams[principal] += 1
        try:
            yield ()
            loop = asyncio.get_running_loop()
            last_id, heartbeat_s = after_id, loop.time() + _HEARTBEAT_S
            while True:
                self._keep_looking()
                # Taken before looking, so that what comes in between is not missed.
                news = self._news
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
                            await news.wait()
        finally:
            self._followers -= 1
            self._of_one[principal.account] -= 1
            if not self._of_one[principal.account]:
                del self._of_one[principal.account]
            self._streams[principal] -= 1
            if not self._streams[principal]:
                del self._streams[principal]
                self._revoked.discard(principal)
            if self._followers == 0 and self._looking is not None:
                self._looking.cancel()
                self._looking = None

    async def _after(self, last_id: int, principal: Principal) -> Batch:
        if self._looked_to is not None and last_id >= self._looked_to:
            return ()
        if self._newest and self._newest[0].id <= last_id + 1:
            return tuple(event for event in self._newest if event.id > last_id)[:BATCH]
        await asyncio.sleep(min(_HEARTBEAT_S, self._past.take(principal.account, _HEARTBEAT_S)))

        def read() -> tuple[Batch, bool]:
            return self.events_after(last_id, BATCH), bool(self.filter_valid([principal]))

        turn = self._reading.of(principal.account, 1)
        events, is_valid = await in_turn({}, turn, partial(asyncio.to_thread, read))
        if not is_valid:
            self._revoked.add(principal)
        return events

    async def _end_revoked_streams(self) -> None:
        """Check the credentials of all followers in one read."""
        principals = set(self._streams)
        valid = await asyncio.to_thread(self.filter_valid, principals)
        if revoked := (principals.difference(valid) & self._streams.keys()) - self._revoked:
            self._revoked |= revoked
            self._wake()

    def _keep_looking(self) -> None:
        """Have somebody look, also when the last one met an error that nobody foresaw."""
        if self._looking is not None and self._looking.done() and not self._looking.cancelled():
            logger.error("looking for events anew", exc_info=self._looking.exception())
            self._looking = None
        if self._looking is None:
            self._newest.clear()
            self._looked_to = None
            self._news = asyncio.Event()
            self._looking = asyncio.create_task(self._look())

    async def _look(self) -> None:
        """Read what is new for everybody, until nobody follows."""
        loop, check_s = asyncio.get_running_loop(), 0.0
        while True:
            try:
                if self._looked_to is None:
                    self._looked_to = await asyncio.to_thread(self.last_event_id)
                    # What came in until now is in the database only: whoever waits has to look there.
                    self._wake()
                events = await asyncio.to_thread(self.events_after, self._looked_to, BATCH)
                if events or loop.time() >= check_s:
                    await self._end_revoked_streams()
                    check_s = loop.time() + _IDLE_CHECK_S
            except RecordsUnavailable:
                events = ()
            if events:
                self._newest.extend(events)
                self._looked_to = events[-1].id
                self._wake()
            if len(events) < BATCH:
                await asyncio.sleep(_POLL_S)

    def _wake(self) -> None:
        waiting, self._news = self._news, asyncio.Event()
        waiting.set()
