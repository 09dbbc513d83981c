"""Artifacts: what a store of them takes, gives and refuses."""

from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Protocol

from orchestrator.common.errors import OrchestratorError, TooLargeError, UnprocessableError


class StorageFullError(OrchestratorError):
    """The store's quota is used up, or its disk is full."""

    code = "storage_full"
    status = HTTPStatus.INSUFFICIENT_STORAGE


class ChunkLengthError(UnprocessableError):
    """The body has not the length that the piece said."""

    code = "wrong_chunk_length"


@dataclass(frozen=True)
class UploadRange:
    """Bytes ``start`` to ``stop`` of an artifact; ``start`` None asks how far it is."""

    start: int | None
    stop: int
    total_bytes: int

    @property
    def max_bytes(self) -> int:
        """How many bytes come with it."""
        return 0 if self.start is None else self.stop - self.start


@dataclass(frozen=True)
class UploadProgress:
    """How far an upload is; complete means that the artifact is stored, new that it was not before."""

    offset_bytes: int
    is_complete: bool
    is_new: bool = False


@dataclass(frozen=True)
class StoreUsage:
    """What the artifact store holds."""

    artifacts: int
    size_bytes: int


class ArtifactStore(Protocol):
    """Bytes under their own SHA-256; what is stored never changes."""

    def put(self, digest: str, chunks: Iterable[bytes], length_bytes: int | None = None) -> bool:
        """Store the bytes under their digest; True when they were not there before.

        ``length_bytes`` says how many will come, where that is known.

        Raises:
            DigestMismatchError: the bytes have another digest, or the name is none; nothing is stored.
            TooLargeError: more bytes than the limit; nothing is stored.
            StorageFullError: there is no room for them; nothing is stored.
        """

    def append(
        self, digest: str, uploader: str, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        """Add a piece to what an uploader has sent of an artifact; the last piece stores it.

        What arrived of a piece is kept when its source fails, so that the upload can go on from there.

        Raises:
            ConflictError: the piece does not begin where the upload stands, another is on its way, or the
                uploader has begun too many uploads; nothing is added.
            ChunkLengthError: more bytes than the piece said; what was sent so far is forgotten.
            DigestMismatchError, TooLargeError, StorageFullError: as ``put``; what was sent so far is
                forgotten.
        """

    def size_bytes(self, digest: str) -> int:
        """The artifact's size.

        Raises:
            NotFoundError: it is not stored.
        """

    def chunks(self, digest: str, start: int = 0, stop: int | None = None) -> Generator[bytes]:
        """The artifact's bytes in order, from ``start`` to ``stop``; NotFoundError before the first chunk."""

    def read(self, digest: str, limit_bytes: int) -> bytes:
        """The whole artifact. Raises NotFoundError, or TooLargeError when it is larger than the limit."""
        if (size_bytes := self.size_bytes(digest)) > limit_bytes:
            raise TooLargeError(
                f"artifact {digest} has {size_bytes} bytes, at most {limit_bytes} are expected"
            )
        return b"".join(self.chunks(digest))

    def usage(self) -> StoreUsage:
        """How much is stored; what is still coming in is not counted. Raises Unavailable."""

    def list_unused_since(self, unix_s: int) -> Iterator[str]:
        """The digests of the artifacts that nobody has put since a time."""

    def remove_if_unused(self, digest: str, unix_s: int) -> bool:
        """Remove an artifact, unless somebody has put it since a time; whether it is gone."""

    def restore_interrupted_removals(self) -> None:
        """Give back what a ``remove_if_unused`` had in hand when its process died; none may be at work."""

    def remove_stale_uploads(self, unix_s: int) -> None:
        """Remove what unfinished uploads have left, if nothing came since a time."""
