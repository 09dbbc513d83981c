"""Writing and validation of uploads, shared by the folder and S3 stores."""

import errno
import hashlib
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from io import FileIO

from collegium.web.errors import ConflictError, TooLargeError, UnavailableError
from contracts.digests import is_digest
from orchestrator.artifacts.ports import ChunkLengthError, StorageFullError
from orchestrator.artifacts.space import Space
from orchestrator.common.errors import DigestMismatchError

CHUNK_BYTES = 1 << 20
MAX_UNFINISHED_UPLOADS = 32
"""Per uploader."""
_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def write_chunks(
    file: FileIO,
    chunks: Iterable[bytes],
    space: Space,
    max_bytes: int | None = None,
    sha256: "hashlib._Hash | None" = None,
) -> None:
    """Write chunks to a file and sync it, even if the source fails midway.

    Args:
        file: Unbuffered file to write to.
        chunks: The content.
        space: Size limit and quota to enforce while writing.
        max_bytes: Announced length, if this is one chunk of a resumable upload.
        sha256: Hash to update with the content.

    Raises:
        TooLargeError: The content exceeds the size limit.
        ChunkLengthError: It is longer than `max_bytes`.
        StorageFullError: The quota or disk is full.
    """
    written_bytes = checked_bytes = 0
    try:
        # Iterate outside `translate_disk_errors`, so that the source's errors are not blamed on the disk.
        for chunk in chunks:
            written_bytes += len(chunk)
            if max_bytes is not None and written_bytes > max_bytes:
                raise ChunkLengthError(f"the chunk is longer than the announced {max_bytes} bytes")
            require_size(written_bytes, space)
            if sha256 is not None:
                sha256.update(chunk)
            _write_all(file, chunk)
            if written_bytes - checked_bytes >= Space.CHECK_EVERY_BYTES:
                checked_bytes = written_bytes
                require_room(0, space)
    finally:
        with translate_disk_errors():
            os.fsync(file.fileno())


def require_size(size_bytes: int, space: Space) -> None:
    """Raise `TooLargeError` if a size exceeds the limit for one artifact."""
    if size_bytes > space.limit_bytes:
        raise TooLargeError(f"an artifact has at most {space.limit_bytes} bytes")


def require_room(more_bytes: int, space: Space) -> None:
    """Raise `StorageFullError` unless the quota and disk have room for `more_bytes`."""
    with translate_disk_errors():
        space.require(more_bytes)


def require_valid_digest(digest: str) -> str:
    """Return the digest, or raise `DigestMismatchError` if it is malformed."""
    if not is_digest(digest):
        raise DigestMismatchError(f"{digest[:80]!r} is not a digest: 0x and 64 lower-case hex digits")
    return digest


def require_digest(sha256: "hashlib._Hash", digest: str) -> None:
    """Raise `DigestMismatchError` unless the SHA-256 of the received bytes equals the expected `digest`."""
    if "0x" + sha256.hexdigest() != digest:
        raise DigestMismatchError(f"the bytes have the SHA-256 0x{sha256.hexdigest()}, not {digest}")


def require_offset(start: int | None, offset_bytes: int) -> None:
    """Raise `ConflictError` if a chunk does not start at the upload's current offset."""
    if start not in (None, offset_bytes):
        raise ConflictError(
            f"{offset_bytes} bytes were uploaded so far; go on from there", code="wrong_offset"
        )


def require_upload_slot(others: int) -> None:
    """Raise `ConflictError` if an uploader with `others` unfinished uploads may not start another."""
    if others >= MAX_UNFINISHED_UPLOADS:
        raise ConflictError(f"{others} uploads of yours are unfinished; finish one", code="too_many_uploads")


@contextmanager
def translate_disk_errors() -> Iterator[None]:
    """Translate an `OSError` in the block into `StorageFullError` or `UnavailableError`."""
    try:
        yield
    except OSError as error:
        if error.errno in _FULL:
            raise StorageFullError("the artifact store's disk is full; nothing was stored") from error
        raise UnavailableError(f"the artifact store does not work: {error.strerror}") from error


def _write_all(file: FileIO, chunk: bytes) -> None:
    # Unbuffered, so that a full disk is noticed now and not on close.
    left = memoryview(chunk)
    while left:
        with translate_disk_errors():
            left = left[file.write(left) :]
