"""Streamed answers that let go of what they read from, however the answer ends."""

from collections.abc import AsyncGenerator, AsyncIterator, Generator, Mapping
from http import HTTPStatus

from starlette.responses import Content, StreamingResponse
from starlette.types import Receive, Scope, Send

from orchestrator.common.errors import TooManyRequestsError, UnavailableError
from orchestrator.web.problems import as_problem


class ClosingStream(StreamingResponse):
    """Streams pieces, and closes their source when the answer is complete, refused or given up.

    A generator that nobody closes keeps its file open, or its follower counted, until the garbage collector
    comes by.

    The first piece is read before the headers are sent. A source with a concurrency limit takes its slot
    there, so a request over the limit gets an error status instead of a 200 without content.
    """

    def __init__(
        self,
        chunks: Generator[bytes] | AsyncGenerator[str],
        headers: Mapping[str, str],
        media_type: str,
        status_code: int = HTTPStatus.OK,
    ) -> None:
        super().__init__(chunks, status_code, headers, media_type)
        self._chunks = chunks

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response, or the problem that its source raises before the first piece."""
        try:
            rest = aiter(self.body_iterator)
            try:
                first = await anext(rest, b"")
            except (TooManyRequestsError, UnavailableError) as error:
                # Kept alive, refused connections would fill the client's connection limit and push out its
                # accepted streams.
                refusal = as_problem(error)
                assert refusal is not None, "both errors have a problem document"
                refusal.headers["Connection"] = "close"
                await refusal(scope, receive, send)
            else:
                self.body_iterator = _prepend(first, rest)
                await super().__call__(scope, receive, send)
        finally:
            if isinstance(self._chunks, AsyncGenerator):
                await self._chunks.aclose()
            else:
                self._chunks.close()


async def _prepend(first: Content, rest: AsyncIterator[Content]) -> AsyncIterator[Content]:
    yield first
    async for chunk in rest:
        yield chunk
