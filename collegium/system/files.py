"""Files that are whole or absent, wherever a process is killed: written beside, then renamed."""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

PARTIAL_PREFIX = ".partial-"
"""How the name of a file begins that a killed process may have left."""


@contextmanager
def atomic_writer(path: Path, *, is_private: bool = False) -> Iterator[BinaryIO]:
    """A file to write into, which is at ``path`` when the block ends without an error.

    Readers see the old content or the new, never a part. The data reach the disk before the name does. Only
    its owner can read a private file.
    """
    beside = partial_path(path)
    try:
        descriptor = os.open(beside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600 if is_private else 0o666)
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        beside.replace(path)
    finally:
        beside.unlink(missing_ok=True)


def atomic_write(path: Path, data: bytes | memoryview, *, is_private: bool = False) -> None:
    """Put ``data`` at ``path`` in one step, as ``atomic_writer`` does. Raises OSError."""
    with atomic_writer(path, is_private=is_private) as file:
        file.write(data)


def partial_path(path: Path) -> Path:
    """A new name in the same folder, for a file that is not whole yet."""
    return path.with_name(f"{PARTIAL_PREFIX}{secrets.token_hex(8)}")
