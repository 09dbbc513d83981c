"""Disk space limits, writing and validation of uploads, shared by the folder and S3 stores."""

import errno
import hashlib
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from io import FileIO
from pathlib import Path

from collegium.common.web.errors import ConflictError, TooLargeError, UnavailableError
from contracts.digests import is_digest
from orchestrator.common.errors import ChunkLengthError, DigestMismatchError, StorageFullError

CHUNK_BYTES = 1 << 20
MAX_UNFINISHED_UPLOADS = 32
"""Per uploader."""
_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


@contextmanager
def translate_disk_errors() -> Iterator[None]:
    """Translate an `OSError` in the block into `StorageFullError` or `UnavailableError`."""
    try:
        yield
    except OSError as error:
        if error.errno in _FULL:
            raise StorageFullError("the artifact store's disk is full; nothing was stored") from error
        raise UnavailableError(f"the artifact store does not work: {error.strerror}") from error


@dataclass(frozen=True)
class Space:
    """A folder's size limit per artifact, its total quota, and the disk space that must stay free."""

    CHECK_EVERY_BYTES = 8 << 20
    """Uploads check the free space again at this interval, since others write concurrently."""

    folder: Path
    limit_bytes: int
    quota_bytes: int | None = None
    reserve_bytes: int = 0

    def require_size(self, size_bytes: int) -> None:
        """Raise `TooLargeError` if a size exceeds the limit for one artifact."""
        if size_bytes > self.limit_bytes:
            raise TooLargeError(f"an artifact has at most {self.limit_bytes} bytes")

    @translate_disk_errors()
    def require_room(self, more_bytes: int) -> None:
        """Raise `StorageFullError` unless `more_bytes` fit in the artifact folder's quota and on its disk.

        Unfinished uploads count as used space.
        """
        if self.quota_bytes is not None:
            used_bytes = sum(file_sizes(self.folder))
            if used_bytes + more_bytes > self.quota_bytes:
                raise StorageFullError(
                    f"the artifact store holds {used_bytes} of at most {self.quota_bytes} bytes; nothing "
                    "was stored. Raise the quota, or shorten the days of retention"
                )
        if self.reserve_bytes and self.folder.exists():
            free_bytes = shutil.disk_usage(self.folder).free
            if free_bytes - more_bytes < self.reserve_bytes:
                raise StorageFullError(
                    f"{free_bytes} bytes are free on the artifact store's disk, and {self.reserve_bytes} "
                    "must stay free; nothing was stored"
                )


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
            space.require_size(written_bytes)
            if sha256 is not None:
                sha256.update(chunk)
            _write_all(file, chunk)
            if written_bytes - checked_bytes >= Space.CHECK_EVERY_BYTES:
                checked_bytes = written_bytes
                space.require_room(0)
    finally:
        with translate_disk_errors():
            os.fsync(file.fileno())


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


def _write_all(file: FileIO, chunk: bytes) -> None:
    # Unbuffered, so that a full disk is noticed now and not on close.
    left = memoryview(chunk)
    while left:
        with translate_disk_errors():
            left = left[file.write(left) :]


def file_sizes(folder: Path) -> Iterator[int]:
    """Yield the size of each file below a folder, skipping files that are deleted meanwhile."""
    try:
        entries = os.scandir(folder)
    except FileNotFoundError:
        return
    with entries:
        for entry in entries:
            try:
                if entry.is_dir(follow_symlinks=False):
                    yield from file_sizes(Path(entry.path))
                else:
                    yield entry.stat(follow_symlinks=False).st_size
            except FileNotFoundError:
                continue
