"""A streaming response that always closes its source."""

from collections.abc import AsyncGenerator, AsyncIterator, Generator, Mapping
from http import HTTPStatus

from starlette.responses import Content, StreamingResponse
from starlette.types import Receive, Scope, Send

from collegium.common.web.errors import TooManyRequestsError, UnavailableError
from collegium.common.web.problems import to_problem_response


class ClosingStream(StreamingResponse):
    """Streams a generator, and closes it when the response completes, fails or is cancelled.

    An unclosed generator would keep its file or its slot until garbage collection.

    The first chunk is read before the headers are sent. A source with a concurrency limit takes its slot
    there, so a request over the limit gets an error status instead of an empty 200.

    Args:
        chunks: The response body.
        headers: Response headers.
        media_type: Value of `Content-Type`.
        status_code: HTTP status.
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
        """Send the response, or the problem that its source raises before the first chunk."""
        try:
            rest = aiter(self.body_iterator)
            try:
                first = await anext(rest, b"")
            except (TooManyRequestsError, UnavailableError) as error:
                # Kept alive, refused connections would fill the client's connection limit and push out its
                # accepted streams.
                refusal = to_problem_response(error)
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
