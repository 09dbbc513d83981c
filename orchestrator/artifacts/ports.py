"""The artifact store's interface and errors."""

from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Protocol

from collegium.web.errors import ApiError, TooLargeError, UnprocessableError


class StorageFullError(ApiError):
    """The store's quota is used up, or its disk is full."""

    code = "storage_full"
    status = HTTPStatus.INSUFFICIENT_STORAGE


class ChunkLengthError(UnprocessableError):
    """The request body's length does not match its `Content-Range`."""

    code = "wrong_chunk_length"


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


class ArtifactStore(Protocol):
    """Immutable storage for files, addressed by their SHA-256."""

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

    def append(
        self, digest: str, uploader: str, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        """Add a chunk to a resumable upload. The last chunk verifies and stores the artifact.

        If the source fails midway, the bytes received so far are kept. The errors of `put` discard the
        upload.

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

    def _read_span(self, digest: str, span: range) -> Generator[bytes]:
        """Stream a byte range that lies within a stored artifact."""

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

    def usage(self) -> StoreUsage:
        """Return the number and total size of complete artifacts."""

    def list_unused_since(self, unix_s: int) -> Iterator[str]:
        """Yield the digests of artifacts that were last uploaded before `unix_s`."""

    def remove_if_unused(self, digest: str, unix_s: int) -> bool:
        """Delete an artifact unless it was uploaded again since `unix_s`. Return whether it was deleted."""

    def restore_interrupted_removals(self) -> None:
        """Restore artifacts whose removal was interrupted by a crash. No removal may be running."""

    def remove_stale_uploads(self, unix_s: int) -> None:
        """Delete unfinished uploads that have made no progress since `unix_s`."""
