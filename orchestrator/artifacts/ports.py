"""The base class of the folder and S3 artifact stores."""

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from io import FileIO

from collegium.common.web.errors import TooLargeError
from orchestrator.artifacts import receiving


@dataclass(frozen=True)
class UploadRange:
    """The byte range `[start, stop)` of an upload. A `start` of None only queries the progress."""

    start: int | None
    stop: int
    total_bytes: int

    @property
    def max_bytes(self) -> int:
        """Number of bytes in the range."""
        return 0 if self.start is None else self.stop - self.start


@dataclass(frozen=True)
class UploadProgress:
    """Progress of a resumable upload. `is_new` is true if this request added the artifact to the store."""

    offset_bytes: int
    is_complete: bool
    is_new: bool = False


@dataclass(frozen=True)
class StoreUsage:
    """Number and total size of stored artifacts."""

    artifacts: int
    size_bytes: int


class ArtifactStore(ABC):
    """Immutable storage for files, addressed by their SHA-256."""

    def __init__(self, space: receiving.Space) -> None:
        self._space = space

    def put(self, digest: str, chunks: Iterable[bytes], length_bytes: int | None = None) -> bool:
        """Store an artifact. On any error, nothing is stored.

        Args:
            digest: Expected SHA-256, as 0x-prefixed hex.
            chunks: The content.
            length_bytes: Its size if known, so that a lack of space is detected early.

        Returns:
            Whether the artifact is new.

        Raises:
            DigestMismatchError: The content does not match the digest.
            TooLargeError: It exceeds the size limit.
            StorageFullError: The quota or disk is full.
        """
        receiving.require_valid_digest(digest)
        with self._open_temporary_file(length_bytes or 0) as file:
            sha256 = hashlib.sha256()
            receiving.write_chunks(file, chunks, self._space, sha256=sha256)
            receiving.require_digest(sha256, digest)
            return self._publish(digest, file)

    def append(
        self, digest: str, uploader: str, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        """Add a chunk to a resumable upload. The last chunk verifies and stores the artifact.

        If the source fails midway, the bytes received so far are kept. The errors of `put` discard the
        upload. An artifact that is already stored is reported as complete at once.

        Args:
            digest: Expected SHA-256 of the whole artifact.
            uploader: The uploader's account; each has its own partial uploads.
            upload_range: Where the chunk belongs.
            chunks: The chunk's content.

        Raises:
            ConflictError: The offset is wrong, another chunk is in progress, or too many uploads are
                unfinished.
            ChunkLengthError: There are more bytes than announced. The upload is discarded.
        """
        receiving.require_valid_digest(digest)
        self._space.require_size(upload_range.total_bytes)
        return self._append(digest, hashlib.sha256(uploader.encode()).hexdigest()[:16], upload_range, chunks)

    @abstractmethod
    def size_bytes(self, digest: str) -> int:
        """Return an artifact's size, or raise `NotFoundError`."""

    def chunks(self, digest: str, start: int = 0, stop: int | None = None) -> Generator[bytes]:
        """Stream a byte range of an artifact.

        Args:
            digest: The artifact's digest.
            start: First byte.
            stop: End of the range, exclusive; the end of the artifact if None.

        Raises:
            NotFoundError: The artifact is not stored. Raised by this call, before streaming starts.
        """
        return self._read_span(digest, range(self.size_bytes(digest))[start:stop])

    def read(self, digest: str, limit_bytes: int) -> bytes:
        """Read a whole artifact into memory.

        Raises:
            NotFoundError: It is not stored.
            TooLargeError: It is larger than `limit_bytes`.
        """
        if (size_bytes := self.size_bytes(digest)) > limit_bytes:
            raise TooLargeError(
                f"artifact {digest} has {size_bytes} bytes, at most {limit_bytes} are expected"
            )
        return b"".join(self.chunks(digest))

    @abstractmethod
    def map(self, digest: str) -> memoryview:
        """Return a read-only memory map of an artifact, or raise `NotFoundError`."""

    @abstractmethod
    def usage(self) -> StoreUsage:
        """Return the number and total size of complete artifacts."""

    @abstractmethod
    def list_unused_since(self, unix_s: int) -> Iterator[str]:
        """Yield the digests of artifacts that were last uploaded before `unix_s`."""

    @abstractmethod
    def remove_if_unused(self, digest: str, unix_s: int) -> bool:
        """Delete an artifact unless it was uploaded again since `unix_s`. Return whether it was deleted."""

    @abstractmethod
    def restore_interrupted_removals(self) -> None:
        """Restore artifacts whose removal was interrupted by a crash. No removal may be running."""

    @abstractmethod
    def remove_stale_uploads(self, unix_s: int) -> None:
        """Delete unfinished uploads that have made no progress since `unix_s`."""

    @abstractmethod
    def _read_span(self, digest: str, span: range) -> Generator[bytes]:
        """Stream a byte range that lies within a stored artifact."""

    @abstractmethod
    def _append(
        self, digest: str, owner: str, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        """Continue the upload of `owner`, a hash of the uploader. Digest and total size are valid."""

    @abstractmethod
    def _open_temporary_file(self, expected_bytes: int) -> AbstractContextManager[FileIO]:
        """Check that there is room, and open an unbuffered file that is deleted after the block."""

    @abstractmethod
    def _publish(self, digest: str, file: FileIO) -> bool:
        """Store a verified file as an artifact. Return False if it was already stored."""
