"""Nobody holds the hub up for ever: a deadline for every request, and for each piece of a stream.

A request that is no stream, its body and its answer included, has ``REQUEST_TIMEOUT_S``. Artifacts, exports
and streams of events may last; each piece of what they send has to be taken within ``IDLE_TIMEOUT_S`` (of
what they receive: ``uploads``). A thread that works for a request is not ended by this: the client is told,
and whoever asks again with the same ``Idempotency-Key`` is answered once it is done.
"""

import asyncio
import logging
from http import HTTPStatus

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from orchestrator.web.problems import problem_response

REQUEST_TIMEOUT_S = 60.0
IDLE_TIMEOUT_S = 60.0
CHUNK_BYTES = 1 << 16
_STREAM_TYPES = ("text/event-stream", "application/zip", "application/x-ndjson")

logger = logging.getLogger(__name__)


class _SlowClientError(Exception):
    """A piece of a stream was not taken in time. No OSError: that is a client who left."""


async def _send_in_chunks(message: Message, send: Send) -> None:
    """Hand a large body on as fast as it is taken: the server keeps a copy of what is not."""
    body: bytes = message.get("body", b"")
    for start in range(0, len(body) - CHUNK_BYTES, CHUNK_BYTES):
        await send({"type": message["type"], "body": body[start : start + CHUNK_BYTES], "more_body": True})
    if len(body) > CHUNK_BYTES:
        message = {**message, "body": body[(len(body) - 1) // CHUNK_BYTES * CHUNK_BYTES :]}
    await send(message)


class TimeoutMiddleware:
    """Ends what takes too long: with 503 where nothing was answered yet, else by ending the connection."""

    def __init__(
        self,
        app: ASGIApp,
        streamed_prefix: str,
        request_timeout_s: float = REQUEST_TIMEOUT_S,
        idle_timeout_s: float = IDLE_TIMEOUT_S,
    ) -> None:
        self._app = app
        self._streamed_prefix = streamed_prefix
        self._request_timeout_s = request_timeout_s
        self._idle_timeout_s = idle_timeout_s

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        is_stream = scope["path"].startswith(self._streamed_prefix)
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
                async with asyncio.timeout(self._idle_timeout_s):
                    await send(message)
            except TimeoutError:
                raise _SlowClientError from None

        try:
            async with asyncio.timeout(None if is_stream else self._request_timeout_s) as whole:
                await self._app(scope, receive, send_in_time)
        except (TimeoutError, _SlowClientError):
            if has_begun:
                # The server closes a connection whose answer was not completed.
                logger.warning("an answer was not taken in time")
                return
            detail = f"the hub could not answer within {self._request_timeout_s:.0f} s"
            late = problem_response(HTTPStatus.SERVICE_UNAVAILABLE, "deadline_exceeded", detail)
            await late(scope, receive, send)
