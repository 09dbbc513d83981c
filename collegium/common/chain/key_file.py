"""Private key files: one line of 0x and 64 hex digits, accessible only to the owner."""

import os
import re
import stat
from pathlib import Path

from collegium.common.system.text_file import decode_text

_KEY = re.compile(r"0x[0-9a-fA-F]{64}")
_MAX_BYTES = 256


class ChainKeyError(ValueError):
    """A key file cannot be used. The message never contains the key."""


def read_key(path: Path) -> str:
    """Read a private key from a file and return it as a 0x-prefixed hex string.

    Raises:
        ChainKeyError: It is unreadable, is not a regular file, has another owner, grants access to group or
            others, or is not one line of 0x and 64 hex digits.
    """
    try:
        # Check the open descriptor, not the path, so that the file cannot be swapped between check and read.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError as error:
        raise ChainKeyError(f"key file {path} cannot be read: {error.strerror}") from error
    try:
        require_private(path, os.fstat(descriptor))
        line = decode_text(os.read(descriptor, _MAX_BYTES)).strip()
    except OSError as error:
        raise ChainKeyError(f"key file {path}: {error.strerror}") from error
    finally:
        os.close(descriptor)
    if _KEY.fullmatch(line) is None:
        raise ChainKeyError(f"key file {path} does not hold 0x and 64 hex digits")
    return line


def require_private(path: Path, status: os.stat_result) -> None:
    """Raise ``ChainKeyError`` unless ``status`` is of a regular file that only this user can access."""
    if not stat.S_ISREG(status.st_mode):
        raise ChainKeyError(f"key file {path} is not a regular file")
    if status.st_uid != os.geteuid():
        raise ChainKeyError(f"key file {path} belongs to another user: run this as that user, or chown it")
    if stat.S_IMODE(status.st_mode) & 0o077:
        raise ChainKeyError(
            f"key file {path} is accessible to other users; its mode must be 0600 (chmod 600)"
        )
