"""File transport built on NVFlare's internal download service.

Extends: `Downloadable` of `nvflare.fuel.f3.streaming.download_service`. Nothing is replaced.

Why: NVFlare's public API sends model weights inside messages, which the server holds in memory. This
transport copies files from disk to disk, and holds only a few chunks per download. It requests them itself,
because NVFlare's `download_object` waits a round trip for each.

Tests: `tests/integration/tier_local/nvflare/test_file_transfer.py`.
"""

import os
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, BinaryIO

from nvflare.apis.signal import Signal
from nvflare.fuel.f3.cellnet.cell import Cell
from nvflare.fuel.f3.cellnet.defs import MessageHeaderKey, ReturnCode
from nvflare.fuel.f3.streaming.download_service import Downloadable, ProduceRC, request_download_chunk
from nvflare.fuel.f3.streaming.obj_downloader import ObjectDownloader

from tier_local.common.errors import JobFailedError
from tier_local.messages import FileReference
from tier_local.transfers import CHUNK_BYTES

MAX_WINDOW = 4
"""Chunks in flight per download: 335 Mbit/s at a round trip of 50 ms."""
MAX_CHUNKS_IN_FLIGHT = 16
"""Limit on the chunks that a process serves at once. Its peers share them, as they share its link."""
_ATTEMPTS = 2
"""Attempts per chunk. `MAX_WINDOW` times this must not exceed `inbound_limiter.MAX_PENDING_REQUESTS`."""
_IDLE_SECONDS = 7 * 24 * 3600.0
"""NVFlare requires an idle timeout. In practice a file stays published until `close`."""

_START, _SIZE = "start", "size"


class CellTransport:
    """`FileTransport` over NVFlare's download service.

    Args:
        cell: This process's NVFlare cell.
        stop: Cancels downloads when triggered.
        chunk_timeout_seconds: Timeout of one request, whose chunk may queue behind the rest of its window.
        peers: The number of processes that download from this one at the same time.
    """

    def __init__(self, cell: Cell, stop: Signal, chunk_timeout_seconds: float, peers: int = 1) -> None:
        self._cell, self._stop, self._chunk_timeout_seconds = cell, stop, chunk_timeout_seconds
        self._window = min(max(MAX_CHUNKS_IN_FLIGHT // max(peers, 1), 1), MAX_WINDOW)
        self._published: list[tuple[ObjectDownloader, BinaryIO]] = []

    def publish(self, file: BinaryIO) -> FileReference:
        """Offer a file for download by the job's other processes, and return its address.

        Takes ownership of the file, which must not change afterwards. It stays available until `close`.
        """
        file.flush()
        downloads = ObjectDownloader(cell=self._cell, timeout=_IDLE_SECONDS, num_receivers=0)
        self._published.append((downloads, file))
        return FileReference(
            owner_cell=self._cell.get_fqcn(),
            reference=downloads.add_object(_ChunkProducer(file)),
            window=self._window,
        )

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        """Download, several chunks at a time, a file that another process has published.

        Args:
            reference: The address that `publish` returned in that process.
            into: The file to write to.
            size_bytes: The exact size that the download must have.

        Raises:
            JobFailedError: The size differs, a chunk is malformed, or the download fails or is cancelled.
        """
        window, stop = min(reference.window, MAX_WINDOW), Signal(parent=self._stop)
        in_flight: deque[Future[bytes]] = deque()
        with ThreadPoolExecutor(window) as pool:
            try:
                # Even an empty file takes a request, which confirms its size.
                for start in range(0, size_bytes or 1, CHUNK_BYTES):
                    if len(in_flight) == window:
                        into.write(in_flight.popleft().result())
                    in_flight.append(pool.submit(self._fetch_chunk, reference, start, size_bytes, stop))
                into.writelines(chunk.result() for chunk in in_flight)
            finally:
                stop.trigger(True)
        into.flush()

    def close(self) -> None:
        """Unpublish and close all files."""
        for downloads, file in self._published:
            downloads.delete_transaction()
            file.close()
        self._published.clear()

    def _fetch_chunk(self, reference: FileReference, start: int, size_bytes: int, stop: Signal) -> bytes:
        try:
            reply = self._request_chunk(reference, start, stop)
            is_expected = (reply["status"], reply["state"]) == (ProduceRC.OK, {_SIZE: size_bytes})
            chunk = reply["data"]
        except (LookupError, TypeError, ValueError, AssertionError) as error:
            raise JobFailedError("file download failed: the sender's reply is malformed") from error
        if not (is_expected and type(chunk) is bytes and len(chunk) == min(CHUNK_BYTES, size_bytes - start)):
            raise JobFailedError(f"file download failed: the chunk is not from a file of {size_bytes} bytes")
        return chunk

    def _request_chunk(self, reference: FileReference, start: int, stop: Signal) -> Any:
        """Return the payload of the owner's reply, unvalidated."""
        for _ in range(_ATTEMPTS):
            reply = request_download_chunk(
                from_fqcn=reference.owner_cell,
                ref_id=reference.reference,
                state={_START: start},
                per_request_timeout=self._chunk_timeout_seconds,
                cell=self._cell,
                abort_signal=stop,
            )
            if stop.triggered:
                raise JobFailedError("file download failed: it was cancelled")
            if (code := reply.get_header(MessageHeaderKey.RETURN_CODE)) == ReturnCode.OK:
                return reply.payload
            if code != ReturnCode.TIMEOUT:
                break
        raise JobFailedError(f"file download failed: the request to {reference.owner_cell} ended with {code}")


class _ChunkProducer(Downloadable):  # type: ignore[misc] # NVFlare ships no types
    """Serves a file in chunks to any number of concurrent downloaders."""

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(file)
        self._file = file
        self._size_bytes = os.fstat(file.fileno()).st_size

    def produce(self, state: dict[str, Any], requester: str) -> tuple[str, bytes | None, dict[str, int]]:
        """Return the chunk at the offset in `state`, and the file's size."""
        start = state.get(_START) if state else None
        if type(start) is not int or not 0 <= start <= self._size_bytes:
            return ProduceRC.ERROR, None, {}
        return ProduceRC.OK, os.pread(self._file.fileno(), CHUNK_BYTES, start), {_SIZE: self._size_bytes}
