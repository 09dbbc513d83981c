"""File transport built on NVFlare's internal download service.

Extends: `Downloadable` and `Consumer` of `nvflare.fuel.f3.streaming.download_service`. Nothing is replaced.

Why: NVFlare's public API sends model weights inside messages, which the server holds in memory. This
transport copies files from disk to disk, and holds only a few chunks per download.

Tests: `tests/integration/tier_local/nvflare/test_file_transfer.py`.
"""

import os
from typing import Any, BinaryIO

from nvflare.apis.signal import Signal
from nvflare.fuel.f3.cellnet.cell import Cell
from nvflare.fuel.f3.streaming.download_service import Consumer, Downloadable, ProduceRC, download_object
from nvflare.fuel.f3.streaming.obj_downloader import ObjectDownloader

from contracts.traffic import Traffic, TrafficMeter
from tier_local.errors import JobFailedError
from tier_local.messages import FileReference
from tier_local.transfers import CHUNK_BYTES

_IDLE_SECONDS = 7 * 24 * 3600.0
"""NVFlare requires an idle timeout. In practice a file stays published until `close`."""

_START = "start"


class CellTransport:
    """`FileTransport` over NVFlare's download service.

    Args:
        cell: This process's NVFlare cell.
        stop: Cancels downloads when triggered.
        chunk_timeout_seconds: Timeout of one chunk request. NVFlare makes four attempts.
        meter: Counts every chunk that is served or downloaded, including repeated ones.
    """

    def __init__(
        self, cell: Cell, stop: Signal, chunk_timeout_seconds: float, meter: TrafficMeter | None = None
    ) -> None:
        self._meter = meter or TrafficMeter()
        self._cell, self._stop, self._chunk_timeout_seconds = cell, stop, chunk_timeout_seconds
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
            reference=downloads.add_object(_ChunkProducer(file, self._meter)),
        )

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        """Download, in chunks, a file that another process has published, and write it to `into`.

        Args:
            reference: The address that `publish` returned in that process.
            into: The file to write to.
            size_bytes: The exact size that the download must have.

        Raises:
            JobFailedError: The size differs, a chunk is malformed, or the download fails or is cancelled.
        """
        consumer = _ChunkConsumer(into, size_bytes)
        try:
            download_object(
                from_fqcn=reference.owner_cell,
                ref_id=reference.reference,
                per_request_timeout=self._chunk_timeout_seconds,
                cell=self._cell,
                consumer=consumer,
                abort_signal=self._stop,
            )
        except (TypeError, ValueError, AssertionError) as error:
            raise JobFailedError("file download failed: the sender's reply is malformed") from error
        finally:
            self._meter.add(Traffic(received_bytes=size_bytes - consumer.remaining_bytes))
        if consumer.error is None and consumer.remaining_bytes:
            consumer.error = f"{consumer.remaining_bytes} bytes are missing"
        if consumer.error is not None:
            raise JobFailedError(f"file download failed: {consumer.error}")
        into.flush()

    def close(self) -> None:
        """Unpublish and close all files."""
        for downloads, file in self._published:
            downloads.delete_transaction()
            file.close()
        self._published.clear()


class _ChunkProducer(Downloadable):  # type: ignore[misc] # NVFlare ships no types
    """Serves a file in chunks to any number of concurrent downloaders."""

    def __init__(self, file: BinaryIO, meter: TrafficMeter) -> None:
        super().__init__(file)
        self._file, self._meter = file, meter

    def produce(self, state: dict[str, Any], requester: str) -> tuple[str, bytes | None, dict[str, int]]:
        """Return the chunk at the offset in `state`, and the state for the next request."""
        start = state.get(_START, 0) if state else 0
        if type(start) is not int or start < 0:
            return ProduceRC.ERROR, None, {}
        chunk = os.pread(self._file.fileno(), CHUNK_BYTES, start)
        if not chunk:
            return ProduceRC.EOF, None, {}
        self._meter.add(Traffic(sent_bytes=len(chunk)))
        return ProduceRC.OK, chunk, {_START: start + len(chunk)}


class _ChunkConsumer(Consumer):  # type: ignore[misc] # NVFlare ships no types
    """Writes downloaded chunks to a file, enforcing the expected size."""

    # The next request does not depend on this chunk, so it can be sent while this one is written.
    supports_pipelining = True

    def __init__(self, into: BinaryIO, size_bytes: int) -> None:
        super().__init__()
        self._into, self.remaining_bytes = into, size_bytes
        self.error: str | None = None

    def consume(self, ref_id: str, state: dict[str, Any], data: Any) -> dict[str, Any]:
        """Write one chunk; raise `ValueError` unless it is a full chunk or exactly the file's remainder."""
        # Require full chunks except for the last, or a sender could trickle data forever.
        if not isinstance(data, bytes) or not data or len(data) != min(CHUNK_BYTES, self.remaining_bytes):
            raise ValueError("the chunk has an unexpected type or size")
        self._into.write(data)
        self.remaining_bytes -= len(data)
        return state

    def download_completed(self, ref_id: str) -> None:
        """Do nothing; `CellTransport.fetch` checks the size."""

    def download_failed(self, ref_id: str, reason: str) -> None:
        """Store the reason for the failure."""
        self.error = reason
