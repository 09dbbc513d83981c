"""32-byte digests. As text, a digest is ``0x`` followed by 64 lowercase hex digits."""

import hashlib
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from pydantic import StringConstraints

from contracts.buffers import split_buffer

_DIGEST = re.compile(r"0x[0-9a-f]{64}")

Digest = Annotated[str, StringConstraints(pattern=r"^0x[0-9a-f]{64}$")]

ZERO_DIGEST = "0x" + "00" * 32


def format_digest(digest: bytes) -> str:
    """Format 32 bytes as a ``0x`` hex string."""
    return "0x" + digest.hex()


def sha256_digest(data: bytes | memoryview) -> str:
    """Return the SHA-256 (FIPS 180-4) of ``data`` as a ``0x`` hex string."""
    return digest_chunks(split_buffer(data))


def digest_chunks(chunks: Iterable[bytes | memoryview]) -> str:
    """Return the SHA-256 of the concatenated chunks as a ``0x`` hex string."""
    sha256 = hashlib.sha256()
    for chunk in chunks:
        sha256.update(chunk)
    return format_digest(sha256.digest())


def file_digest(path: Path) -> str:
    """Return the SHA-256 of a file as a ``0x`` hex string, without loading it into memory."""
    with path.open("rb") as file:
        return format_digest(hashlib.file_digest(file, "sha256").digest())


def is_digest(text: str) -> bool:
    """Return whether ``text`` is ``0x`` followed by 64 lowercase hex digits."""
    return _DIGEST.fullmatch(text) is not None
