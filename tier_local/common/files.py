"""File helpers of the local tier: reading inputs, memory mapping, and output folders."""

import os
import tempfile
from collections.abc import Iterable
from pathlib import Path

from collegium.common.system.files import PARTIAL_PREFIX, partial_path
from collegium.common.system.text_file import MAX_BYTES, read_text
from contracts.buffers import map_file
from contracts.errors import ProtocolError
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from tier_local.common.errors import InvalidInputError, explain_os_error

USER_CACHE = "~/.cache/collegium"
# The leading slash keeps the path absolute for a user without a home folder.
DEFAULT_CACHE = Path(os.environ.get("COLLEGIUM_MODEL_CACHE") or Path("/", os.path.expanduser(USER_CACHE)))
"""The default folder of base models and plugins.

Plugins in it are trusted, so it is not in the working directory, which may have come from someone else.
"""

_CHUNK_BYTES = 1 << 20


def atomic_write_unsynced(path: Path, data: bytes) -> None:
    """Replace a file atomically but without fsync, for files that change often, such as progress.

    If `path` is a symlink, its target is replaced.
    """
    path = path.resolve()
    temporary = partial_path(path)
    try:
        temporary.write_bytes(data)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


def read_input(path: Path, what: str) -> bytes:
    """Read a file as bytes; `what` describes it in the error message.

    Raises:
        InvalidInputError: The file cannot be read.
    """
    with explain_os_error(f"cannot read {what} {path}"):
        return path.read_bytes()


def read_user_text(path: Path, what: str, max_bytes: int = MAX_BYTES) -> str:
    """Read a hand-edited text file of limited size, and return its decoded text.

    Args:
        path: The file.
        what: Describes the file in the error message.
        max_bytes: Maximum file size.

    Raises:
        InvalidInputError: The file is unreadable, larger than `max_bytes`, or not text.
    """
    with explain_os_error(f"cannot read {what} {path}"):
        return read_text(path, max_bytes)


def mmap_chunks(chunks: Iterable[bytes | memoryview], folder: Path | None = None) -> memoryview:
    """Concatenate chunks in an anonymous temporary file, and return a read-only memory map of it.

    The data uses only page cache, which the kernel can reclaim. The file disappears with its last view.

    Args:
        chunks: The data.
        folder: Where to create the file. Defaults to the system's temporary folder.

    Raises:
        OSError: The disk is full.
    """
    with tempfile.TemporaryFile(dir=folder) as file:
        file.writelines(chunks)
        return map_file(file)


def mmap_file(path: Path) -> memoryview:
    """Return a read-only memory map of a file that does not change."""
    with path.open("rb") as file:
        return map_file(file)


def mmap_copy(path: Path, folder: Path | None = None) -> memoryview:
    """Return a memory-mapped private copy of a file, which cannot change after it is validated.

    Args:
        path: The file.
        folder: Where to keep the copy. Defaults to the system's temporary folder, which may be in RAM.
    """
    with path.open("rb") as file:
        return mmap_chunks(iter(lambda: file.read(_CHUNK_BYTES), b""), folder)


def make_output_folder(path: Path) -> None:
    """Create a folder and its parents, unless it exists.

    Raises:
        InvalidInputError: The folder cannot be created.
    """
    with explain_os_error(f"cannot create the output folder {path}"):
        path.mkdir(parents=True, exist_ok=True)


def list_newest_first(folder: Path) -> list[Path]:
    """List a folder's files, most recently modified first, skipping half-written temporary files."""
    files = [file for file in folder.iterdir() if not file.name.startswith(PARTIAL_PREFIX)]
    return sorted(files, key=lambda file: file.lstat().st_mtime_ns, reverse=True)


def read_spec(path: Path) -> TaskSpec:
    """Read a complete task spec from a JSON file.

    Raises:
        InvalidInputError: The file is unreadable or invalid.
    """
    try:
        return TaskSpec.parse(read_user_text(path, "the task spec", MAX_SPEC_BYTES).encode())
    except ProtocolError as error:
        raise InvalidInputError(f"task spec {path}: {error}") from error
