"""Long polls: which responses are held, and what releases them."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from tier_global.flower.patches import long_polling
from tier_global.flower.patches.long_polling import LongPolls

TOPIC = 7


async def start_poll(polls: LongPolls, app: ASGIApp, preference: bytes = b"wait=9999") -> asyncio.Task[None]:
    """Start a poll, and let it run until it is done or held."""
    messages = asyncio.Queue[Message]()
    scope = {"type": "http", "headers": [(b"prefer", preference)]}
    poll = asyncio.create_task(polls.serve(TOPIC, app, scope, messages.get, messages.put))
    await run_ready_tasks()
    assert messages.empty() != poll.done()
    return poll


async def run_ready_tasks() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


@pytest.mark.parametrize(
    ("status", "body", "preference", "is_held"),
    [
        (200, b"", b"wait=20", True),
        (200, b"a message", b"wait=20", False),
        (401, b"", b"wait=20", False),
        (200, b"", b"", False),
        (200, b"", b"wait=0", False),
        (200, b"", b"wait=inf", False),
    ],
)
def test_only_an_accepted_empty_poll_is_held(
    status: int, body: bytes, preference: bytes, is_held: bool
) -> None:
    async def scenario() -> None:
        poll = await start_poll(LongPolls(), Response(body, status), preference)
        assert poll.done() != is_held

    asyncio.run(scenario())


@pytest.mark.parametrize("release", [lambda polls: polls.notify(TOPIC), LongPolls.close])
def test_poll_is_released_by_its_own_topic_or_a_shutdown(release: Callable[[LongPolls], None]) -> None:
    async def scenario() -> None:
        polls = LongPolls()
        poll = await start_poll(polls, Response())
        polls.notify(TOPIC + 1)
        await run_ready_tasks()
        assert not poll.done()
        release(polls)
        await run_ready_tasks()
        assert poll.done()

    asyncio.run(scenario())


def test_notification_from_another_thread_during_the_request_is_not_missed() -> None:
    polls = LongPolls()

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        with ThreadPoolExecutor() as thread:
            thread.submit(polls.notify, TOPIC).result()
        await asyncio.sleep(0)
        await Response()(scope, receive, send)

    async def scenario() -> None:
        assert (await start_poll(polls, app)).done()

    asyncio.run(scenario())


def test_server_limits_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_polling, "MAX_WAIT_S", 0.01)

    async def scenario() -> None:
        await asyncio.wait_for(await start_poll(LongPolls(), Response()), 60)

    asyncio.run(scenario())
