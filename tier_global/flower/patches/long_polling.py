"""Long polling for the HTTP APIs of the SuperLink and the SuperNode.

A client opts in with the header ``Prefer: wait=SECONDS`` (RFC 7240). Flower authenticates and handles the
request as usual. If its response is empty, that response is held back until there is something to fetch, and
the client then asks again. A held request has claimed nothing, so a broken connection loses no message.

Replaces: ``uvicorn.Server.main_loop`` in Flower's daemons. Also sets a header on the private ``_client`` of
Flower's HTTP clients.

Why: Flower's clients poll, which costs CPU time when idle and delays each message by up to three seconds.
uvicorn wakes ten times per second, and would wait for the held responses when it shuts down.

Tests: ``tests/unit/tier_global/flower/patches/test_long_polling.py``,
``tests/integration/tier_global/test_flower.py``.
"""

import asyncio
import re
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus

from flwr.supercore.protobuf.client import ProtobufClient
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from collegium.common.system.patching import patch

MAX_WAIT_S = 25
"""The longest hold. Flower's clients time out after 30 seconds, and then ask again."""
ACQUIRE_TASK_PATH = "/v1/runtime/acquire-task"
_PREFERENCE = re.compile(rb"wait=(\d{1,4})")
_SERVER_TICK_S = 1.0


def set_wait(client: ProtobufClient, wait_s: int) -> None:
    """Let the server hold a Flower client's empty polls for up to ``wait_s`` seconds; 0 turns that off."""
    client._client.headers["Prefer"] = f"wait={wait_s}"


class LongPolls:
    """The long polls that one server is holding, by the topic that each waits for."""

    def __init__(self) -> None:
        self._waiting: dict[asyncio.Event, Hashable] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_closed = False

    async def serve(self, topic: Hashable, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        """Forward a poll, and hold an empty response until ``topic`` is notified or the wait is over.

        Args:
            topic: What the client is waiting for.
            app: Handles the request.
            scope: The request's ASGI scope.
            receive: Its ASGI receive channel.
            send: Its ASGI send channel.
        """
        preference = _PREFERENCE.fullmatch(dict(scope["headers"]).get(b"prefer", b""))
        wait_s = min(int(preference[1]), MAX_WAIT_S) if preference else 0
        response: list[Message] = []

        async def buffer(part: Message) -> None:
            response.append(part)

        # Subscribe first, so that nothing is missed while Flower handles the request.
        with self._subscribe(topic) as notified:
            await app(scope, receive, buffer)
            if wait_s and _is_empty(response) and not self._is_closed:
                with suppress(TimeoutError):
                    await asyncio.wait_for(notified.wait(), wait_s)
        for part in response:
            await send(part)

    def notify(self, *topics: Hashable) -> None:
        """Release the long polls that wait for one of the topics. Thread-safe."""
        if self._loop is not None and not self._is_closed:
            self._loop.call_soon_threadsafe(self._release, set(topics))

    def close(self) -> None:
        """Release all long polls, and hold no further ones. Call it in the server's event loop."""
        self._is_closed = True
        self._release(set(self._waiting.values()))

    def _release(self, topics: set[Hashable]) -> None:
        for event, topic in self._waiting.items():
            if topic in topics:
                event.set()

    @contextmanager
    def _subscribe(self, topic: Hashable) -> Iterator[asyncio.Event]:
        self._loop, event = asyncio.get_running_loop(), asyncio.Event()
        self._waiting[event] = topic
        try:
            yield event
        finally:
            del self._waiting[event]


def patch_uvicorn(polls: LongPolls) -> None:
    """Make uvicorn's server class wake only once per second, and release the long polls when it stops."""
    # Imported late, because the clients that use this module run no server.
    from uvicorn import Server

    async def main_loop(self: Server) -> None:
        while not await self.on_tick(0):
            await asyncio.sleep(_SERVER_TICK_S)
        polls.close()

    patch(Server, "main_loop", "13e1246be198").replace(main_loop)


def _is_empty(response: list[Message]) -> bool:
    """Return whether a response is a protobuf message without fields, which has no bytes."""
    return all(
        part.get("status", HTTPStatus.OK) == HTTPStatus.OK and not part.get("body") for part in response
    )
