"""Transfer of adapters between a network's server and its sites, as files.

NVFlare would put an adapter in the message itself, so the server would hold every site's adapter in memory.
Instead a message carries only a `FileReference`, and the receiver downloads the file in chunks, from disk to
disk. `tier_local.nvflare.file_transfer` implements the transport.
"""

import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO, Protocol

from contracts.adapter.manifest import Buffer, FloatArray, Manifest
from contracts.buffers import map_file
from tier_local.messages import FileReference

CHUNK_BYTES = 512 << 10
"""Kept small, because the server holds several copies of a chunk for each downloading site."""


class FileSource(Protocol):
    """The receiving half of a transport."""

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        """Download a file that another process has published.

        Args:
            reference: The file's address.
            into: The file to write to.
            size_bytes: The exact size that it must have.

        Raises:
            JobFailedError: The size differs, the file is not published, or the sender stopped.
        """


class FileTransport(FileSource, Protocol):
    """Transport of files between the processes of a job."""

    def publish(self, file: BinaryIO) -> FileReference:
        """Make a file available for download. Takes ownership of it; it must not change afterwards."""


def publish_chunks(transport: FileTransport, chunks: Iterable[Buffer], folder: Path) -> FileReference:
    """Write data to a temporary file, offer it for download, and return its address.

    Args:
        transport: Serves the file.
        chunks: The file's contents.
        folder: Where to create the temporary file.
    """
    # An unnamed file leaves nothing behind if the process is killed.
    file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 # owned by the transport
    file.writelines(chunks)
    return transport.publish(file)


def fetch_adapter(
    transport: FileSource,
    manifest: Manifest,
    reference: FileReference,
    folder: Path,
    digest: str | None = None,
) -> dict[str, FloatArray]:
    """Download and validate an adapter, and return its tensors as memory-mapped views.

    Args:
        transport: Downloads the file.
        manifest: The expected tensor names, shapes and dtypes.
        reference: The file's address.
        folder: Where to create the temporary file.
        digest: The digest that the file must have, or None to accept any.

    Raises:
        JobFailedError: The download fails.
        ProtocolError: The file's tensors differ from the manifest or are not finite, or its digest is wrong.
        OSError: The disk is full.
    """
    return manifest.decode(fetch_file(transport, reference, manifest.file_bytes, folder), digest=digest)


def fetch_file(transport: FileSource, reference: FileReference, size_bytes: int, folder: Path) -> memoryview:
    """Download a file into an unnamed temporary file, and return a memory map of it, unvalidated.

    Args:
        transport: Downloads the file.
        reference: The file's address.
        size_bytes: The exact size that it must have.
        folder: Where to create the temporary file.

    Raises:
        JobFailedError: The download fails.
    """
    with tempfile.TemporaryFile(dir=folder) as file:
        transport.fetch(reference, file, size_bytes)
        return map_file(file)
