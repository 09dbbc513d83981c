"""Input and output files: with a clear error where they can't be read or made."""

import mmap
import tempfile
from collections.abc import Iterable
from pathlib import Path

from collegium.system.files import PARTIAL_PREFIX, partial_path
from collegium.system.text_file import MAX_BYTES, read_text
from tier_local.errors import InvalidInputError

_CHUNK_BYTES = 1 << 20


def atomic_write_unsynced(path: Path, data: bytes) -> None:
    """As ``collegium.system.files.atomic_write``, but not waiting for the disk: for progress rewritten all the time.

    Where ``path`` is a link, the file that it names is replaced.
    """
    path = path.resolve()
    temporary = partial_path(path)
    try:
        temporary.write_bytes(data)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


def read_input(path: Path, what: str) -> bytes:
    """The bytes of an input file; ``what`` names it in the error.

    Raises:
        InvalidInputError: the file cannot be read.
    """
    try:
        return path.read_bytes()
    except OSError as error:
        raise InvalidInputError(f"cannot read {what} {path}: {error.strerror}") from error


def read_user_text(path: Path, what: str, max_bytes: int = MAX_BYTES) -> str:
    """The text of a file that people edit, as ``collegium.system.text_file`` reads it. Raises InvalidInputError."""
    try:
        return read_text(path, max_bytes)
    except OSError as error:
        raise InvalidInputError(f"cannot read {what} {path}: {error.strerror}") from error


def mmap_chunks(chunks: Iterable[bytes | memoryview], folder: Path | None = None) -> memoryview:
    """The pieces as one, read-only; they take no memory but pages that the kernel can give to others.

    They lie in ``folder`` or the temporary one, in a file without a name, which goes with its last view.

    Raises:
        OSError: there is no room for it.
    """
    with tempfile.TemporaryFile(dir=folder) as file:
        file.writelines(chunks)
        file.flush()
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if file.tell() else b"")


def mmap_copy(path: Path) -> memoryview:
    """A file's bytes, ``mmap_chunks``: what was checked stays, whatever becomes of the file. Raises OSError."""
    with path.open("rb") as file:
        return mmap_chunks(iter(lambda: file.read(_CHUNK_BYTES), b""))


def make_output_folder(path: Path) -> None:
    """Create ``path`` if need be.

    Raises:
        InvalidInputError: it cannot be created or is no folder.
    """
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise InvalidInputError(f"cannot create the output folder {path}: {error.strerror}") from error


def list_newest_first(folder: Path) -> list[Path]:
    """List the complete files of a folder by modification time, newest first."""
    files = [file for file in folder.iterdir() if not file.name.startswith(PARTIAL_PREFIX)]
    return sorted(files, key=lambda file: file.lstat().st_mtime_ns, reverse=True)


def keep_newest(file: Path, max_files: int) -> None:
    """Keep `file` and the newest files beside it, `max_files` in all, and delete the rest.

    This includes partial files of killed writers, so the caller must hold the lock that writers take.
    """
    others = [other for other in list_newest_first(file.parent) if other != file]
    for other in set(file.parent.iterdir()) - {file, *others[: max_files - 1]}:
        other.unlink()
