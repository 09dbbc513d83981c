"""Atomic writes, private (mode 0600) files and advisory file locks.

An atomic write goes to a temporary file in the same folder, which is then renamed, so a killed process never
leaves a truncated file. Locks use ``flock(2)``; the kernel releases them when their holder dies. They apply
to a descriptor that the caller opens, because callers lock folders and data files, and choose the flags
(``O_NOFOLLOW``, no truncation).
"""

import fcntl
import os
import secrets
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, BinaryIO

from collegium.common.system.text_file import decode_text
from contracts.buffers import split_buffer

PARTIAL_PREFIX = ".partial-"
"""Name prefix of temporary files; a killed writer may leave one behind."""
_MAX_PRIVATE_BYTES = 1 << 16


class PrivateFileError(Exception):
    """A secret's file is unreadable, empty, or accessible to other users."""


@contextmanager
def atomic_writer(path: Path, *, is_private: bool = False, overwrite: bool = True) -> Iterator[BinaryIO]:
    """Yield a temporary file that becomes ``path`` if the block succeeds.

    Readers see the old content or the new, never a part. The data is synced to disk before the rename.

    Args:
        path: The destination; its folder must exist.
        is_private: Create the file with mode 0600.
        overwrite: Replace an existing file.

    Raises:
        FileExistsError: ``path`` exists and ``overwrite`` is false.
        OSError: The file cannot be written.
    """
    temporary = partial_path(path)
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600 if is_private else 0o666)
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        if overwrite:
            temporary.replace(path)
        else:
            # Unlike a rename, a hard link fails if the name is taken.
            os.link(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)


def atomic_write(path: Path, data: bytes | memoryview, *, is_private: bool = False) -> None:
    """Create or replace a file atomically: write a temporary file, sync it to disk, and rename it.

    Args:
        path: The destination; its folder must exist.
        data: The new content.
        is_private: Create the file with mode 0600.

    Raises:
        OSError: The file cannot be written.
    """
    with atomic_writer(path, is_private=is_private) as file:
        file.writelines(split_buffer(data))


def partial_path(path: Path) -> Path:
    """Return a random temporary path in the same folder as ``path``."""
    return path.with_name(f"{PARTIAL_PREFIX}{secrets.token_hex(8)}")


@contextmanager
def staging_folder(folder: Path) -> Iterator[Path]:
    """Yield a private sibling of ``folder`` that can be renamed into place, and remove it otherwise."""
    staging = folder.with_name(PARTIAL_PREFIX + folder.name).absolute()
    shutil.rmtree(staging, ignore_errors=True)  # left by a killed process
    staging.mkdir(mode=0o700, parents=True)
    try:
        yield staging
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def sync_folder(folder: Path) -> None:
    """Flush a folder's entries to disk, so that a new or renamed file survives a power failure."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def write_private(path: Path, text: str, *, overwrite: bool = True) -> None:
    """Write a one-line secret atomically to a file with mode 0600.

    Args:
        path: The destination; its folder must exist.
        text: The secret, without a trailing newline.
        overwrite: Replace an existing file.

    Raises:
        FileExistsError: ``path`` exists and ``overwrite`` is false.
        OSError: The file cannot be written.
    """
    with atomic_writer(path, is_private=True, overwrite=overwrite) as file:
        file.write(f"{text}\n".encode())


def read_private(path: Path) -> str:
    """Return the secret in a file that only its owner can access, without surrounding whitespace.

    Raises:
        PrivateFileError: The file is unreadable, accessible to other users, empty, or not text.
    """
    try:
        with path.open("rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            text = decode_text(file.read(_MAX_PRIVATE_BYTES)).strip()
    except OSError as error:
        raise PrivateFileError(f"{path} cannot be read: {error.strerror}") from error
    if mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise PrivateFileError(f"{path} can be read by others: run chmod 600 on it")
    if not text:
        raise PrivateFileError(f"{path} is empty")
    return text


def wait_for_lock(file: IO[Any] | int) -> None:
    """Block until an open file or descriptor is locked exclusively. Closing it releases the lock."""
    fcntl.flock(file, fcntl.LOCK_EX)


def read_untrusted_file(path: Path, max_bytes: int = 8 << 20) -> bytes:
    """Read the last ``max_bytes`` of a file that a sandboxed process could replace with a symlink or a pipe.

    Raises:
        OSError: The file is unreadable, a symlink or a pipe.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        size_bytes = os.fstat(descriptor).st_size
        return os.pread(descriptor, min(max_bytes, size_bytes), max(0, size_bytes - max_bytes))
    finally:
        os.close(descriptor)


def try_lock(file: IO[Any] | int, *, shared: bool = False) -> bool:
    """Lock an open file or descriptor without waiting. Closing it releases the lock.

    Args:
        file: The file or descriptor.
        shared: Take a shared lock instead of an exclusive one.

    Returns:
        False if a conflicting lock is held.
    """
    try:
        fcntl.flock(file, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def try_instance_lock(file: IO[Any]) -> bool:
    """Lock a service's file exclusively; return False if another instance holds it.

    Retries briefly, because a status query holds a shared lock for a moment.
    """
    for _ in range(20):
        if try_lock(file):
            return True
        time.sleep(0.025)
    return False


@contextmanager
def locked_folder(folder: Path, *, blocking: bool = True) -> Iterator[None]:
    """Hold an exclusive lock on a folder within the block.

    Args:
        folder: An existing folder; no lock file is created in it.
        blocking: Wait for the lock.

    Raises:
        BlockingIOError: The folder is locked and ``blocking`` is false.
    """
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX if blocking else fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)
