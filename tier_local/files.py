"""Input and output files: with a clear error where they can't be read or made."""

import mmap
import tempfile
from collections.abc import Iterable
from pathlib import Path

from contracts.files import partial
from contracts.text_file import MOST_BYTES, read_text
from tier_local.errors import BadInput

_PIECE_BYTES = 1 << 20


def replace_quickly(path: Path, data: bytes) -> None:
    """As ``contracts.files.write_whole``, but not waiting for the disk: for progress rewritten all the time.

    Where ``path`` is a link, the file that it names is replaced.
    """
    path = path.resolve()
    beside = partial(path)
    try:
        beside.write_bytes(data)
        beside.replace(path)
    finally:
        beside.unlink(missing_ok=True)


def read_input(path: Path, what: str) -> bytes:
    """The bytes of an input file; ``what`` names it in the error.

    Raises:
        BadInput: the file cannot be read.
    """
    try:
        return path.read_bytes()
    except OSError as error:
        raise BadInput(f"cannot read {what} {path}: {error.strerror}") from error


def read_edited(path: Path, what: str, most_bytes: int = MOST_BYTES) -> str:
    """The text of a file that people edit, as ``contracts.text_file`` reads it. Raises BadInput."""
    try:
        return read_text(path, most_bytes)
    except OSError as error:
        raise BadInput(f"cannot read {what} {path}: {error.strerror}") from error


def mapped(pieces: Iterable[bytes | memoryview], folder: Path | None = None) -> memoryview:
    """The pieces as one, read-only; they take no memory but pages that the kernel can give to others.

    They lie in ``folder`` or the temporary one, in a file without a name, which goes with its last view.

    Raises:
        OSError: there is no room for it.
    """
    with tempfile.TemporaryFile(dir=folder) as file:
        file.writelines(pieces)
        file.flush()
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if file.tell() else b"")


def mapped_copy(path: Path) -> memoryview:
    """A file's bytes, ``mapped``: what was checked stays, whatever becomes of the file. Raises OSError."""
    with path.open("rb") as file:
        return mapped(iter(lambda: file.read(_PIECE_BYTES), b""))


def make_output_folder(path: Path) -> None:
    """Create ``path`` if need be.

    Raises:
        BadInput: it cannot be created or is no folder.
    """
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise BadInput(f"cannot create the output folder {path}: {error.strerror}") from error
