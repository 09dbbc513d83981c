"""Artifacts as files named by their SHA-256, in sub-folders by the first two digits.

A file appears under its name only when it is complete, checked and on disk: it is written under a temporary
name, synced and renamed, so that a crash leaves a stray temporary file at worst. What an upload in pieces has
sent so far lies beside the temporary files, one file for each uploader and digest.
"""

import hashlib
import os
import tempfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from io import FileIO
from pathlib import Path

from collegium.system.files import sync_folder, try_lock
from orchestrator.artifacts import receiving
from orchestrator.artifacts.ports import (
    ArtifactStore,
    ChunkLengthError,
    StorageFullError,
    StoreUsage,
    UploadProgress,
    UploadRange,
)
from orchestrator.artifacts.receiving import disk_errors
from orchestrator.artifacts.space import Space, file_sizes
from orchestrator.common.errors import ConflictError, DigestMismatchError, NotFoundError

_SUB_FOLDERS = "[0-9a-f][0-9a-f]"
_PARTS = "incoming"
_SET_ASIDE = ".removed"


class FolderArtifactStore(ArtifactStore):
    """``ArtifactStore`` in one folder.

    ``quota_bytes`` bounds all files together; ``reserve_bytes`` of the disk stay free.
    """

    def __init__(
        self, folder: Path, limit_bytes: int, *, quota_bytes: int | None = None, reserve_bytes: int = 0
    ) -> None:
        self._folder = folder
        self._space = Space(folder, limit_bytes, quota_bytes, reserve_bytes)

    def put(self, digest: str, chunks: Iterable[bytes], length_bytes: int | None = None) -> bool:
        """As ``ArtifactStore.put``."""
        path = self._path(digest)
        receiving.require_room(length_bytes or 0, self._space)
        with disk_errors():
            descriptor, temporary = tempfile.mkstemp(dir=self._parts_folder())
        try:
            with os.fdopen(descriptor, "wb", buffering=0) as file:
                sha256 = hashlib.sha256()
                receiving.receive(file, chunks, self._space, sha256=sha256)
                receiving.require_digest(sha256, digest)
            return self._publish(Path(temporary), path)
        finally:
            Path(temporary).unlink(missing_ok=True)

    def append(
        self, digest: str, uploader: str, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        """As ``ArtifactStore.append``."""
        path = self._path(digest)
        receiving.require_size(upload_range.total_bytes, self._space)
        if _touch(path):
            return UploadProgress(upload_range.total_bytes, is_complete=True)
        with self._part_of(digest, uploader) as (part, file):
            offset_bytes = file.seek(0, os.SEEK_END)
            receiving.require_offset(upload_range.start, offset_bytes)
            try:
                receiving.require_room(upload_range.total_bytes - offset_bytes, self._space)
                receiving.receive(file, chunks, self._space, upload_range.max_bytes)
                if file.tell() < upload_range.total_bytes:
                    return UploadProgress(file.tell(), is_complete=False)
                file.seek(0)
                receiving.require_digest(hashlib.file_digest(file, "sha256"), digest)
                is_new = self._publish(part, path)
            except (ChunkLengthError, DigestMismatchError, StorageFullError):
                part.unlink(missing_ok=True)
                raise
        return UploadProgress(upload_range.total_bytes, is_complete=True, is_new=is_new)

    def size_bytes(self, digest: str) -> int:
        """The artifact's size. Raises NotFoundError."""
        with suppress(FileNotFoundError, DigestMismatchError):
            return self._path(digest).stat().st_size
        raise NotFoundError(f"artifact {digest[:80]} is not stored")

    def chunks(self, digest: str, start: int = 0, stop: int | None = None) -> Generator[bytes]:
        """The bytes in order, from ``start`` to ``stop``. Raises NotFoundError, before the first chunk."""
        size_bytes = self.size_bytes(digest)
        return self._read_chunks(digest, start, size_bytes if stop is None else min(stop, size_bytes))

    def usage(self) -> StoreUsage:
        """How much is stored; what is still coming in is not counted. Raises Unavailable."""
        with disk_errors():
            folders = self._folder.iterdir() if self._folder.exists() else ()
            sizes = [size for folder in folders if folder.match(_SUB_FOLDERS) for size in file_sizes(folder)]
        return StoreUsage(len(sizes), sum(sizes))

    def list_unused_since(self, unix_s: int) -> Iterator[str]:
        """The digests of the artifacts that nobody has put since a time."""
        for folder in sorted(self._folder.glob(_SUB_FOLDERS)):
            for file in sorted(folder.iterdir()):
                with suppress(FileNotFoundError):
                    if file.stat().st_mtime < unix_s:
                        yield "0x" + file.name

    def remove_if_unused(self, digest: str, unix_s: int) -> bool:
        """Remove an artifact, unless somebody has put it since a time; whether it is gone."""
        path = self._path(digest)
        # Set aside first: whoever puts it from now on stores it anew, whoever did before is seen by the time.
        aside = self._parts_folder() / f"{path.name}{_SET_ASIDE}"
        try:
            path.rename(aside)
        except FileNotFoundError:
            return False
        if aside.stat().st_mtime >= unix_s:
            _restore(aside, path)
            return False
        aside.unlink()
        return True

    def restore_interrupted_removals(self) -> None:
        """Give back what a ``remove_if_unused`` had in hand when its process died; none may be at work."""
        for aside in self._parts_folder().glob(f"*{_SET_ASIDE}"):
            _restore(aside, self._path("0x" + aside.name.removesuffix(_SET_ASIDE)))

    def remove_stale_uploads(self, unix_s: int) -> None:
        """Remove what unfinished uploads have left, if nothing came since a time."""
        for file in self._parts_folder().iterdir():
            with suppress(FileNotFoundError):
                if file.stat().st_mtime < unix_s:
                    file.unlink()

    @contextmanager
    def _part_of(self, digest: str, uploader: str) -> Iterator[tuple[Path, FileIO]]:
        """The uploader's file for a digest, for one caller alone; the lock ends with its process."""
        owner = hashlib.sha256(uploader.encode()).hexdigest()[:16]
        part = self._parts_folder() / f"{digest[2:]}.{owner}.part"
        if not part.exists():
            receiving.require_few_uploads(len([*part.parent.glob(f"*.{owner}.part")]))
        with disk_errors():
            file = open(part, "a+b", buffering=0)  # noqa: SIM115 (closed below)
        with file:
            try:
                is_current = (
                    try_lock(file) and part.exists() and part.stat().st_ino == os.fstat(file.fileno()).st_ino
                )
            except OSError:
                is_current = False
            if not is_current:
                raise ConflictError(
                    "another piece of this upload is on its way; ask again when it is done",
                    code="upload_under_way",
                )
            yield part, file

    def _read_chunks(self, digest: str, start: int, stop: int) -> Generator[bytes]:
        with self._path(digest).open("rb") as file:
            file.seek(start)
            left_bytes = stop - start
            while left_bytes > 0 and (chunk := file.read(min(receiving.CHUNK_BYTES, left_bytes))):
                left_bytes -= len(chunk)
                yield chunk

    def _publish(self, temporary: Path, path: Path) -> bool:
        """Give a finished file its name; False when the name is taken, then by the same bytes."""
        if _touch(path):
            temporary.unlink(missing_ok=True)
            return False
        receiving.require_room(0, self._space)
        _rename_durably(temporary, path)
        return True

    def _parts_folder(self) -> Path:
        folder = self._folder / _PARTS
        with disk_errors():
            folder.mkdir(parents=True, exist_ok=True)
        return folder

    def _path(self, digest: str) -> Path:
        receiving.require_valid_digest(digest)
        return self._folder / digest[2:4] / digest[2:]


def _rename_durably(file: Path, path: Path) -> None:
    with disk_errors():
        path.parent.mkdir(parents=True, exist_ok=True)
        os.replace(file, path)
        sync_folder(path.parent)


def _restore(aside: Path, path: Path) -> None:
    """Undo that an artifact was set aside, also on a full disk; somebody may have stored it anew."""
    if _touch(path):
        aside.unlink(missing_ok=True)
    else:
        _rename_durably(aside, path)


def _touch(path: Path) -> bool:
    """Mark a stored file as wanted today; False when it is not stored."""
    try:
        os.utime(path)
    except FileNotFoundError:
        return False
    return True
