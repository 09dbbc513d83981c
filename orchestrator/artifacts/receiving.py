"""Bytes on their way into a store: written to a file within bounds, and held against their name."""

import errno
import hashlib
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from io import FileIO

from contracts.digests import is_digest
from orchestrator.artifacts.ports import ChunkLengthError, StorageFullError
from orchestrator.artifacts.space import Space
from orchestrator.common.errors import ConflictError, DigestMismatchError, TooLargeError, UnavailableError

CHUNK_BYTES = 1 << 20
MAX_UNFINISHED_UPLOADS = 32
"""Uploads in pieces that one uploader may have begun."""
_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def receive(
    file: FileIO,
    chunks: Iterable[bytes],
    space: Space,
    max_bytes: int | None = None,
    sha256: "hashlib._Hash | None" = None,
) -> None:
    """Write an artifact or a piece, and bring it to the disk; also what came before its source failed.

    Raises:
        TooLargeError, ChunkLengthError, StorageFullError, Unavailable: and whatever the source raises.
    """
    written_bytes = checked_bytes = 0
    try:
        # Errors of the chunks' source are not the disk's.
        for chunk in chunks:
            written_bytes += len(chunk)
            if max_bytes is not None and written_bytes > max_bytes:
                raise ChunkLengthError(f"the piece has more than the {max_bytes} bytes that it said")
            require_size(written_bytes, space)
            if sha256 is not None:
                sha256.update(chunk)
            _write_all(file, chunk)
            if written_bytes - checked_bytes >= Space.CHECK_EVERY_BYTES:
                checked_bytes = written_bytes
                require_room(0, space)
    finally:
        with disk_errors():
            os.fsync(file.fileno())


def require_size(size_bytes: int, space: Space) -> None:
    """Raises TooLargeError where no artifact may have so many bytes."""
    if size_bytes > space.limit_bytes:
        raise TooLargeError(f"an artifact has at most {space.limit_bytes} bytes")


def require_room(more_bytes: int, space: Space) -> None:
    """Raises StorageFullError, Unavailable."""
    with disk_errors():
        space.require(more_bytes)


def require_valid_digest(digest: str) -> str:
    """The digest. Raises DigestMismatchError where it is none."""
    if not is_digest(digest):
        raise DigestMismatchError(f"{digest[:80]!r} is not a digest: 0x and 64 lower-case hex digits")
    return digest


def require_digest(sha256: "hashlib._Hash", digest: str) -> None:
    """Raises DigestMismatchError."""
    if "0x" + sha256.hexdigest() != digest:
        raise DigestMismatchError(f"the bytes have the SHA-256 0x{sha256.hexdigest()}, not {digest}")


def require_offset(start: int | None, offset_bytes: int) -> None:
    """Raises ConflictError for a piece that does not begin where its upload stands."""
    if start not in (None, offset_bytes):
        raise ConflictError(
            f"{offset_bytes} bytes were uploaded so far; go on from there", code="wrong_offset"
        )


def require_few_uploads(others: int) -> None:
    """Raises ConflictError for an uploader who has so many other uploads that are unfinished."""
    if others >= MAX_UNFINISHED_UPLOADS:
        raise ConflictError(f"{others} uploads of yours are unfinished; finish one", code="too_many_uploads")


@contextmanager
def disk_errors() -> Iterator[None]:
    """Turn the block's OSError into StorageFullError or Unavailable."""
    try:
        yield
    except OSError as error:
        if error.errno in _FULL:
            raise StorageFullError("the artifact store's disk is full; nothing was stored") from error
        raise UnavailableError(f"the artifact store does not work: {error.strerror}") from error


def _write_all(file: FileIO, chunk: bytes) -> None:
    # Not buffered: what a full disk refuses is known at once, and not when the file is closed.
    left = memoryview(chunk)
    while left:
        with disk_errors():
            left = left[file.write(left) :]
