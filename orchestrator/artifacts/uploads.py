"""Streams upload bodies to worker threads, with concurrency limits and a minimum speed.

These threads wait for slow clients, so they are separate from the pool that handles other requests.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import TypeVar

import anyio
import anyio.from_thread
import anyio.to_thread
from fastapi import Request
from starlette.requests import ClientDisconnect

from collegium.common.web.errors import RequestTimeoutError, TooManyRequestsError, UnavailableError
from orchestrator.web.access.principal import Principal

MIN_PROGRESS_BYTES = 1 << 16
CHUNK_BYTES = 1 << 20
MAX_UPLOADS = 16
MAX_PER_PRINCIPAL = 12
MAX_PER_NODE = 2
"""Not counted against `MAX_UPLOADS`, so that proposers cannot block each other."""
PROGRESS_TIMEOUT_S = 20.0
_LATER_S = 5

Result = TypeVar("Result")


class Uploads:
    """Runs uploads in dedicated threads.

    Args:
        limit: Maximum number of concurrent uploads by callers other than nodes.
        progress_timeout_s: Time for each 64 KiB of a body to arrive.
    """

    def __init__(self, limit: int = MAX_UPLOADS, progress_timeout_s: float = PROGRESS_TIMEOUT_S) -> None:
        self.progress_timeout_s = progress_timeout_s
        self._limit = limit
        self._per_account = Counter[str]()
        self._shared = 0

    async def run(
        self, request: Request, principal: Principal, work: Callable[[Iterable[bytes]], Result]
    ) -> Result:
        """Stream a request's body to `work` in its own thread, and return the result.

        Args:
            request: The upload request.
            principal: The uploader.
            work: Consumes the body's chunks.

        Raises:
            TooManyRequestsError: The principal has too many uploads in progress.
            UnavailableError: The hub has too many uploads in progress.
            RequestTimeoutError: The body arrives too slowly.
            ClientDisconnect: The client disconnected.
        """
        shares = principal.node is None
        if self._per_account[principal.account] >= (limit := MAX_PER_PRINCIPAL if shares else MAX_PER_NODE):
            raise TooManyRequestsError(f"at most {limit} concurrent uploads are allowed", _LATER_S)
        if shares and self._shared >= self._limit:
            raise UnavailableError("too many uploads are under way already; try again later")
        self._per_account[principal.account] += 1
        self._shared += shares
        try:
            own_thread = anyio.CapacityLimiter(1)
            body = _Body(request, self.progress_timeout_s)
            chunks = iter(lambda: anyio.from_thread.run(body.next_chunk), b"")
            return await anyio.to_thread.run_sync(work, chunks, limiter=own_thread)
        finally:
            self._per_account[principal.account] -= 1
            self._shared -= shares


class _Body:
    """Reads a body in chunks that are large enough to be worth a thread switch."""

    def __init__(self, request: Request, progress_timeout_s: float) -> None:
        self._stream = request.stream()
        self._progress_timeout_s = progress_timeout_s
        self._failure: Exception | None = None

    async def next_chunk(self) -> bytes:
        """Return the next chunk. Bytes received before a failure are returned before it is raised."""
        if self._failure is not None:
            raise self._failure
        chunk = bytearray()
        try:
            while len(chunk) < CHUNK_BYTES and await self._read_more(chunk):
                pass
        except (RequestTimeoutError, ClientDisconnect) as error:
            if not chunk:
                raise
            self._failure = error
        return bytes(chunk)

    async def _read_more(self, chunk: bytearray) -> bool:
        """Read at least 64 KiB more into the chunk. Return False at the end of the body."""
        enough = len(chunk) + MIN_PROGRESS_BYTES
        try:
            with anyio.fail_after(self._progress_timeout_s):
                while len(chunk) < enough:
                    received = await anext(self._stream, None)
                    if received is None:
                        return False
                    chunk += received
        except TimeoutError as error:
            message = (
                f"{MIN_PROGRESS_BYTES} bytes of the body did not arrive in {self._progress_timeout_s:.0f} s"
            )
            raise RequestTimeoutError(message) from error
        return True
