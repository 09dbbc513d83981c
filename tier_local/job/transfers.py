"""Adapters between a network's server and its sites: files that one offers and the other fetches.

NVFlare would carry an adapter in the message itself, and hold it in memory where many meet: at the server. So
messages only say where a file can be fetched (``FileReference``), and the file goes in pieces, by NVFlare's
download service: from disk to disk. Nobody holds more than a few pieces for each fetch.
"""

import mmap
import os
import tempfile
from pathlib import Path
from typing import Any, BinaryIO, Protocol

from nvflare.apis.signal import Signal
from nvflare.fuel.f3.cellnet.cell import Cell
from nvflare.fuel.f3.streaming.download_service import Consumer, Downloadable, ProduceRC, download_object
from nvflare.fuel.f3.streaming.obj_downloader import ObjectDownloader

from contracts.adapter.manifest import FloatArray, Manifest, Tensors
from tier_local.errors import JobFailedError
from tier_local.job.exchange import FileReference

CHUNK_BYTES = 512 << 10
"""On its way a piece lies in the server's memory several times, for each site that fetches."""

_IDLE_SECONDS = 7 * 24 * 3600.0
"""A file is offered until ``close``; NVFlare wants a time after which nobody came for it."""

_START = "start"


class FileTransport(Protocol):
    """Files to and from the other processes of a job."""

    def publish(self, file: BinaryIO) -> FileReference:
        """Let others fetch the file, which is this object's from now on, and does not change any more."""

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        """Write the file that another process offers.

        Raises:
            JobFailedError: it is of another size, it is not offered, or the other stopped sending.
        """


def publish_adapter(
    transport: FileTransport, manifest: Manifest, adapter: Tensors, folder: Path
) -> FileReference:
    """Let others fetch the adapter; its canonical file lies in the folder.

    Raises:
        InvalidAdapterError: as ``Manifest.check``.
        OSError: there is no room for it.
    """
    # Without a name: of a process that is killed nothing stays.
    file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 # the wire's
    file.writelines(manifest.iter_chunks(adapter))
    return transport.publish(file)


def fetch_adapter(
    transport: FileTransport,
    manifest: Manifest,
    reference: FileReference,
    folder: Path,
    digest: str | None = None,
) -> dict[str, FloatArray]:
    """The adapter that another process offers: views of a file in the folder, which takes no memory.

    Raises:
        JobFailedError: as ``FileTransport.fetch``.
        AdapterDigestMismatchError, InvalidAdapterError, NotSafetensorsError, NonCanonicalFileError: as ``Manifest.decode``.
        OSError: there is no room for it.
    """
    with tempfile.TemporaryFile(dir=folder) as file:
        transport.fetch(reference, file, manifest.file_bytes)
        file.flush()
        # The map stays when the file, which has no name, is closed.
        data = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        return manifest.decode(data, digest=digest)


class CellTransport:
    """A ``FileTransport`` over NVFlare's connections."""

    def __init__(self, cell: Cell, stop: Signal, chunk_timeout_seconds: float) -> None:
        """``chunk_timeout_seconds``: how long the other may take for one piece; NVFlare asks four times."""
        self._cell, self._stop, self._chunk_timeout_seconds = cell, stop, chunk_timeout_seconds
        self._published: list[tuple[ObjectDownloader, BinaryIO]] = []

    def publish(self, file: BinaryIO) -> FileReference:
        """As in ``FileTransport``."""
        file.flush()
        downloads = ObjectDownloader(cell=self._cell, timeout=_IDLE_SECONDS, num_receivers=0)
        self._published.append((downloads, file))
        return FileReference(
            holder=self._cell.get_fqcn(), reference=downloads.add_object(_ChunkProducer(file))
        )

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        """As in ``FileTransport``."""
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
            raise JobFailedError("a file did not come: its holder's answer makes no sense") from error
        if consumer.error is None and consumer.remaining_bytes:
            consumer.error = f"{consumer.remaining_bytes} bytes are missing"
        if consumer.error is not None:
            raise JobFailedError(f"a file did not come: {consumer.error}")
        into.flush()

    def close(self) -> None:
        """Offer nothing any more."""
        for downloads, file in self._published:
            downloads.delete_transaction()
            file.close()
        self._published.clear()


class _ChunkProducer(Downloadable):  # type: ignore[misc] # NVFlare ships no types
    """A file as its holder gives it, piece by piece, to any number of others at the same time."""

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(file)
        self._file = file

    def produce(self, state: dict[str, Any], requester: str) -> tuple[str, bytes | None, dict[str, int]]:
        """The piece that begins where the last one ended."""
        start = state.get(_START, 0) if state else 0
        if type(start) is not int or start < 0:
            return ProduceRC.ERROR, None, {}
        chunk = os.pread(self._file.fileno(), CHUNK_BYTES, start)
        if not chunk:
            return ProduceRC.EOF, None, {}
        return ProduceRC.OK, chunk, {_START: start + len(chunk)}


class _ChunkConsumer(Consumer):  # type: ignore[misc] # NVFlare ships no types
    """A file as it comes."""

    # The next piece is asked for while this one is written: what is asked does not depend on it.
    supports_pipelining = True

    def __init__(self, into: BinaryIO, size_bytes: int) -> None:
        super().__init__()
        self._into, self.remaining_bytes = into, size_bytes
        self.error: str | None = None

    def consume(self, ref_id: str, state: dict[str, Any], data: Any) -> dict[str, Any]:
        """Write one piece."""
        # Whole pieces but for the last: else a holder could send for ever, in pieces of nothing.
        if not isinstance(data, bytes) or not data or len(data) != min(CHUNK_BYTES, self.remaining_bytes):
            raise ValueError("it is not of the size, or not in the pieces, that it should be")
        self._into.write(data)
        self.remaining_bytes -= len(data)
        return state

    def download_completed(self, ref_id: str) -> None:
        """All of it is here."""

    def download_failed(self, ref_id: str, reason: str) -> None:
        """It will not come."""
        self.error = reason
