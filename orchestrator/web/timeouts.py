"""Request timeouts, and idle timeouts for streaming responses.

An ordinary request must finish within `REQUEST_TIMEOUT_S`. Artifacts, exports and event streams may take
longer, but the client must read each chunk within `IDLE_TIMEOUT_S`.

A timeout does not stop the handler's thread. A client that retries with the same `Idempotency-Key` gets the
result once it is ready.
"""

import asyncio
import logging
from dataclasses import dataclass
from http import HTTPStatus

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from collegium.common.web.problems import problem_response

REQUEST_TIMEOUT_S = 60.0
IDLE_TIMEOUT_S = 60.0
CHUNK_BYTES = 1 << 16
_STREAM_TYPES = ("text/event-stream", "application/zip", "application/x-ndjson")

logger = logging.getLogger(__name__)


class _SlowClientError(Exception):
    """The client did not read a chunk in time. Not an `OSError`, which would mean a disconnect."""


async def _send_in_chunks(message: Message, send: Send) -> None:
    """Send a large body in chunks, so that the server does not buffer a copy for a slow client."""
    body: bytes = message.get("body", b"")
    for start in range(0, len(body) - CHUNK_BYTES, CHUNK_BYTES):
        await send({"type": message["type"], "body": body[start : start + CHUNK_BYTES], "more_body": True})
    if len(body) > CHUNK_BYTES:
        message = {**message, "body": body[(len(body) - 1) // CHUNK_BYTES * CHUNK_BYTES :]}
    await send(message)


@dataclass(frozen=True)
class TimeoutMiddleware:
    """Responds with 503 on timeout, or closes the connection if the response has already started.

    Attributes:
        app: The wrapped application.
        streamed_prefixes: Path prefixes of streaming routes, which have only an idle timeout.
        request_timeout_s: Total time for an ordinary request.
        idle_timeout_s: Time for the client to read one chunk of a stream.
    """

    app: ASGIApp
    streamed_prefixes: tuple[str, ...]
    request_timeout_s: float = REQUEST_TIMEOUT_S
    idle_timeout_s: float = IDLE_TIMEOUT_S

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if scope["type"] != "http":
            await self.app(scope, receive, send)
            return
        is_stream = scope["path"].startswith(self.streamed_prefixes)
        has_begun = False

        async def send_in_time(message: Message) -> None:
            nonlocal is_stream, has_begun
            if message["type"] == "http.response.start":
                has_begun = True
                if Headers(raw=message["headers"]).get("content-type", "").startswith(_STREAM_TYPES):
                    is_stream = True
                    whole.reschedule(None)
            if not is_stream:
                await _send_in_chunks(message, send)
                return
            try:
                async with asyncio.timeout(self.idle_timeout_s):
                    await send(message)
            except TimeoutError:
                raise _SlowClientError from None

        try:
            async with asyncio.timeout(None if is_stream else self.request_timeout_s) as whole:
                await self.app(scope, receive, send_in_time)
        except (TimeoutError, _SlowClientError):
            if has_begun:
                # uvicorn closes the connection of an incomplete response.
                logger.warning("a client did not read its response in time")
                return
            detail = f"the hub could not respond within {self.request_timeout_s:.0f} s"
            late = problem_response(HTTPStatus.SERVICE_UNAVAILABLE, "deadline_exceeded", detail)
            await late(scope, receive, send)
