"""Artifact store in a folder. Files are named by their SHA-256, in subfolders by its first two digits.

A file is written under a temporary name, verified, synced and then renamed, so a crash leaves at most a stray
temporary file. Resumable uploads keep one partial file per uploader and digest.
"""

import hashlib
import os
import tempfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from io import FileIO
from pathlib import Path

from collegium.common.system.files import locked_folder, sync_folder, try_lock
from collegium.common.web.errors import ConflictError, NotFoundError
from contracts.buffers import map_file
from orchestrator.artifacts import receiving
from orchestrator.artifacts.ports import ArtifactStore, StoreUsage, UploadProgress, UploadRange
from orchestrator.artifacts.receiving import Space, file_sizes, translate_disk_errors
from orchestrator.common.errors import ChunkLengthError, DigestMismatchError, StorageFullError

_SUB_FOLDERS = "[0-9a-f][0-9a-f]"
_PARTS = "incoming"
_SET_ASIDE = ".removed"


class FolderArtifactStore(ArtifactStore):
    """An `ArtifactStore` in a local folder.

    Args:
        folder: Root of the store.
        limit_bytes: Maximum size of one artifact.
        quota_bytes: Maximum total size; None for no quota.
        reserve_bytes: Disk space that must stay free.
    """

    def __init__(
        self, folder: Path, limit_bytes: int, *, quota_bytes: int | None = None, reserve_bytes: int = 0
    ) -> None:
        self._folder = folder
        super().__init__(Space(folder, limit_bytes, quota_bytes, reserve_bytes))

    @contextmanager
    def _open_temporary_file(self, expected_bytes: int) -> Iterator[FileIO]:
        self._space.require_room(expected_bytes)
        with translate_disk_errors():
            descriptor, temporary = tempfile.mkstemp(dir=self._parts_folder())
        try:
            with FileIO(temporary, "wb", opener=lambda *_: descriptor) as file:
                yield file
        finally:
            Path(temporary).unlink(missing_ok=True)

    def _append(
        self, digest: str, owner: str, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        if _touch(self._path(digest)):
            return UploadProgress(upload_range.total_bytes, is_complete=True)
        with self._open_partial_file(digest, owner) as (part, file):
            offset_bytes = file.seek(0, os.SEEK_END)
            receiving.require_offset(upload_range.start, offset_bytes)
            try:
                self._space.require_room(upload_range.total_bytes - offset_bytes)
                receiving.write_chunks(file, chunks, self._space, upload_range.max_bytes)
                if file.tell() < upload_range.total_bytes:
                    return UploadProgress(file.tell(), is_complete=False)
                file.seek(0)
                receiving.require_digest(hashlib.file_digest(file, "sha256"), digest)
                is_new = self._publish(digest, file)
            except (ChunkLengthError, DigestMismatchError, StorageFullError):
                part.unlink(missing_ok=True)
                raise
        return UploadProgress(upload_range.total_bytes, is_complete=True, is_new=is_new)

    def size_bytes(self, digest: str) -> int:
        """Return an artifact's size, or raise `NotFoundError`."""
        with suppress(FileNotFoundError, DigestMismatchError):
            return self._path(digest).stat().st_size
        raise NotFoundError(f"artifact {digest[:80]} is not stored")

    def map(self, digest: str) -> memoryview:
        """Return a read-only memory map of an artifact, or raise `NotFoundError`."""
        with suppress(FileNotFoundError), self._path(digest).open("rb") as file:
            return map_file(file)
        raise NotFoundError(f"artifact {digest} is not stored")

    def usage(self) -> StoreUsage:
        """Return the number and total size of complete artifacts."""
        with translate_disk_errors():
            folders = self._folder.iterdir() if self._folder.exists() else ()
            sizes = [size for folder in folders if folder.match(_SUB_FOLDERS) for size in file_sizes(folder)]
        return StoreUsage(len(sizes), sum(sizes))

    def list_unused_since(self, unix_s: int) -> Iterator[str]:
        """Yield the digests of artifacts that were last uploaded before `unix_s`."""
        for folder in sorted(self._folder.glob(_SUB_FOLDERS)):
            for file in sorted(folder.iterdir()):
                with suppress(FileNotFoundError):
                    if file.stat().st_mtime < unix_s:
                        yield "0x" + file.name

    def remove_if_unused(self, digest: str, unix_s: int) -> bool:
        """Delete an artifact unless it was uploaded again since `unix_s`. Return whether it was deleted."""
        path = self._path(digest)
        # Move it first: a later upload stores it again, and an earlier one shows in its mtime.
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
        """Restore artifacts whose removal was interrupted. No removal may be running."""
        for aside in self._parts_folder().glob(f"*{_SET_ASIDE}"):
            _restore(aside, self._path("0x" + aside.name.removesuffix(_SET_ASIDE)))

    def remove_stale_uploads(self, unix_s: int) -> None:
        """Delete unfinished uploads that have made no progress since `unix_s`."""
        for file in self._parts_folder().iterdir():
            with suppress(FileNotFoundError):
                if file.stat().st_mtime < unix_s:
                    file.unlink()

    @contextmanager
    def _open_partial_file(self, digest: str, owner: str) -> Iterator[tuple[Path, FileIO]]:
        """Open and lock the partial file of an upload. The lock is released if the process dies."""
        part = self._parts_folder() / f"{digest[2:]}.{owner}.part"
        if not part.exists():
            receiving.require_upload_slot(len([*part.parent.glob(f"*.{owner}.part")]))
        with translate_disk_errors():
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
                    "another chunk of this upload is in progress; retry when it has finished",
                    code="upload_under_way",
                )
            yield part, file

    def _read_span(self, digest: str, span: range) -> Generator[bytes]:
        with self._path(digest).open("rb") as file:
            file.seek(span.start)
            left_bytes = len(span)
            while left_bytes > 0 and (chunk := file.read(min(receiving.CHUNK_BYTES, left_bytes))):
                left_bytes -= len(chunk)
                yield chunk

    def _publish(self, digest: str, file: FileIO) -> bool:
        temporary, path = Path(file.name), self._path(digest)
        if _touch(path):
            temporary.unlink(missing_ok=True)
            return False
        # Locked, because the quota check would miss a file that another upload moves meanwhile.
        with translate_disk_errors(), locked_folder(self._folder):
            self._space.require_room(0)
            _rename_durably(temporary, path)
        return True

    def _parts_folder(self) -> Path:
        folder = self._folder / _PARTS
        with translate_disk_errors():
            folder.mkdir(parents=True, exist_ok=True)
        return folder

    def _path(self, digest: str) -> Path:
        receiving.require_valid_digest(digest)
        return self._folder / digest[2:4] / digest[2:]


def _rename_durably(file: Path, path: Path) -> None:
    with translate_disk_errors():
        path.parent.mkdir(parents=True, exist_ok=True)
        os.replace(file, path)
        sync_folder(path.parent)


def _restore(aside: Path, path: Path) -> None:
    """Move an artifact back, unless it was uploaded again meanwhile. Works on a full disk."""
    if _touch(path):
        aside.unlink(missing_ok=True)
    else:
        _rename_durably(aside, path)


def _touch(path: Path) -> bool:
    """Update a stored file's mtime. Return False if it does not exist."""
    try:
        os.utime(path)
    except FileNotFoundError:
        return False
    return True
