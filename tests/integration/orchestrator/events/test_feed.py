"""The event feed: every subscriber gets every event in order, from memory or the database."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

import pytest

from collegium.common.web.errors import DatabaseUnavailableError, TooManyRequestsError, UnavailableError
from collegium.common.web.rate_limiter import RateLimiter
from orchestrator.database import SqlDatabase
from orchestrator.events import feed as feed_module
from orchestrator.events.feed import EventFeed
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement, StreamEvent
from orchestrator.web.access.principal import Principal
from tests.support.databases import Databases, open_test_database

DEADLINE_S = 60.0
READER = Principal("reader", "coordinator", 1 << 40, token=1)


@dataclass
class FeedRig:
    """A database and a feed over it."""

    database: SqlDatabase
    feed: EventFeed

    def publish_events(self, count: int = 1) -> None:
        for _ in range(count):
            with self.database.write() as unit:
                unit[StreamRepository].append(Announcement("round.final"), 0)


@pytest.fixture
def feed_rig(tmp_path: Path, databases: Databases) -> Iterator[FeedRig]:
    database = open_test_database(databases.new(tmp_path))
    yield FeedRig(database, EventFeed(database, lambda principals: principals))
    database.close()


async def read(feed: EventFeed, after: int, count: int) -> list[int]:
    """Return the ids of the first events."""
    got: list[int] = []
    follower = feed.follow(after, READER)
    async for events in follower:
        got += [event.id for event in events]
        if len(got) >= count:
            break
    await follower.aclose()  # type: ignore[attr-defined]
    return got


Result = TypeVar("Result")


def run(work: Callable[[], Awaitable[Result]]) -> Result:
    async def within() -> Result:
        async with asyncio.timeout(DEADLINE_S):
            return await work()

    return asyncio.run(within())


def test_subscribers_get_all_events_in_order_from_any_position(feed_rig: FeedRig) -> None:
    feed_rig.publish_events(300)

    async def work() -> list[list[int]]:
        subscribers = [
            asyncio.create_task(read(feed_rig.feed, after, 700 - after)) for after in (0, 150, 300, 0)
        ]
        for _ in range(40):
            await asyncio.to_thread(feed_rig.publish_events, 10)
        # A late subscriber is served from the database first.
        subscribers.append(asyncio.create_task(read(feed_rig.feed, 10, 690)))
        return await asyncio.gather(*subscribers)

    starts = (0, 150, 300, 0, 10)
    assert run(work) == [list(range(start + 1, 701)) for start in starts]
    assert feed_rig.feed.subscribers == 0


def test_events_beyond_the_buffer_come_from_the_database(
    feed_rig: FeedRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    feed_rig.feed._newest = type(feed_rig.feed._newest)(maxlen=5)

    async def work() -> list[int]:
        fast = asyncio.create_task(read(feed_rig.feed, 0, 50))
        slow = feed_rig.feed.follow(0, READER)
        await asyncio.to_thread(feed_rig.publish_events, 3)
        await anext(slow)
        got = [event.id for event in await anext(slow)]
        await asyncio.to_thread(feed_rig.publish_events, 47)
        await fast
        while len(got) < 50:
            got += [event.id for event in await anext(slow)]
        await slow.aclose()  # type: ignore[attr-defined]
        return got

    assert run(work) == list(range(1, 51))


def test_subscriber_can_start_at_the_newest_event(feed_rig: FeedRig) -> None:
    feed_rig.publish_events(5)

    async def work() -> list[int]:
        now = await asyncio.to_thread(feed_rig.feed.last_event_id)
        follower = asyncio.create_task(read(feed_rig.feed, now, 2))
        while feed_rig.feed._polled_id is None:
            await asyncio.sleep(0)
        await asyncio.to_thread(feed_rig.publish_events, 2)
        return await follower

    assert run(work) == [6, 7]


def test_future_event_id_does_not_affect_others(feed_rig: FeedRig) -> None:
    async def work() -> list[int]:
        ahead = asyncio.create_task(read(feed_rig.feed, 1 << 40, 1))
        other = asyncio.create_task(read(feed_rig.feed, 0, 2))
        await asyncio.to_thread(feed_rig.publish_events, 2)
        got = await other
        ahead.cancel()
        return got

    assert run(work) == [1, 2]


def test_feed_survives_a_database_outage(feed_rig: FeedRig, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> list[int]:
        follower = asyncio.create_task(read(feed_rig.feed, 0, 1))
        while feed_rig.feed._polled_id is None:
            await asyncio.sleep(0)
        asked = asyncio.Event()
        loop = asyncio.get_running_loop()

        def unavailable(*_: object) -> None:
            loop.call_soon_threadsafe(asked.set)
            raise DatabaseUnavailableError("away")

        with monkeypatch.context() as patched:
            patched.setattr(EventFeed, "events_after", unavailable)
            await asked.wait()
        await asyncio.to_thread(feed_rig.publish_events)
        return await follower

    assert run(work) == [1]


def test_feed_survives_an_unexpected_error(feed_rig: FeedRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed_module, "_HEARTBEAT_S", 0.05)

    async def work() -> list[int]:
        follower = asyncio.create_task(read(feed_rig.feed, 0, 1))
        while feed_rig.feed._polled_id is None:
            await asyncio.sleep(0)
        assert feed_rig.feed._poller is not None

        with monkeypatch.context() as patched:

            def broken(*_: object) -> None:
                # Fail only once: the subscriber may query the database itself before this test continues.
                patched.undo()
                raise ZeroDivisionError

            patched.setattr(EventFeed, "events_after", broken)
            await asyncio.wait([feed_rig.feed._poller])
        await asyncio.to_thread(feed_rig.publish_events)
        return await follower

    assert run(work) == [1]


def test_heartbeats_and_subscriber_limit(feed_rig: FeedRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed_module, "_HEARTBEAT_S", 0.01)
    feed_rig.feed.max_subscribers = 1

    async def work() -> None:
        follower = feed_rig.feed.follow(0, READER)
        assert [await anext(follower), await anext(follower)] == [(), ()]
        with pytest.raises(UnavailableError):
            await anext(feed_rig.feed.follow(0, READER))
        await follower.aclose()  # type: ignore[attr-defined]
        assert feed_rig.feed.subscribers == 0
        assert feed_rig.feed._poller is None

    run(work)


def test_subscriptions_per_member_are_limited(feed_rig: FeedRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(feed_module.MAX_PER_PRINCIPAL, "operator", 2)
    feed_rig.publish_events(1)
    node, other = "0x" + "11" * 20, "0x" + "22" * 20

    async def work() -> int:
        # The limit applies across all of its tokens.
        mine = [Principal(f"token {number}", "operator", 1 << 40, node, token=number) for number in range(5)]
        streams = [feed_rig.feed.follow(0, each) for each in mine]
        got = await asyncio.gather(*(anext(stream) for stream in streams), return_exceptions=True)
        assert sum(isinstance(each, TooManyRequestsError) for each in got) == 3
        await streams[0].aclose()
        for principal in (mine[0], Principal("other", "operator", 1 << 40, other, token=9)):
            streams.append(feed_rig.feed.follow(0, principal))
            await anext(streams[-1])
        for stream in streams:
            await stream.aclose()
        return got.count(())

    assert run(work) == 2


def test_history_is_replayed_by_one_thread_at_a_time(
    feed_rig: FeedRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: eight threads of one member made all other requests fifty times slower."""
    feed_rig.publish_events(3)
    two_at_work, together = threading.Barrier(2), list[int]()
    events_after = EventFeed.events_after

    def met(feed: EventFeed, last_id: int, limit: int) -> tuple[StreamEvent, ...]:
        if last_id == 0:
            with suppress(threading.BrokenBarrierError):
                together.append(two_at_work.wait(0.05))
            two_at_work.reset()
        return events_after(feed, last_id, limit)

    monkeypatch.setattr(EventFeed, "events_after", met)

    async def work() -> list[list[int]]:
        return await asyncio.gather(*(read(feed_rig.feed, 0, 3) for _ in range(4)))

    assert run(work) == [[1, 2, 3]] * 4
    assert not together


def test_repeated_replays_are_rate_limited_per_principal(
    feed_rig: FeedRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other principals are not delayed."""
    feed_rig.feed._replay_limiter = RateLimiter(2, 1000.0)
    monkeypatch.setattr(feed_module, "_HEARTBEAT_S", 5.0)
    feed_rig.publish_events(1)

    async def work() -> list[bool]:
        async def receives_event(principal: Principal) -> bool:
            stream = feed_rig.feed.follow(0, principal)
            try:
                async with asyncio.timeout(1.0):
                    await anext(stream)
                    return bool(await anext(stream))
            except TimeoutError:
                return False
            finally:
                await stream.aclose()  # type: ignore[attr-defined]

        again = [await receives_event(READER) for _ in range(3)]
        return [*again, await receives_event(replace(READER, name="another"))]

    assert run(work) == [True, True, False, True]
