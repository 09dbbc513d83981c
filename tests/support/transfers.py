"""Observes the files that travel between a server and its sites in this process."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO
from unittest.mock import patch

from tier_local.messages import FileReference
from tier_local.runners.in_process import _FolderTransport


@contextmanager
def record_transfers() -> Iterator[list[int]]:
    """Yield a list that receives the size of each file that a site or a server downloads."""
    sizes_bytes, fetch = list[int](), _FolderTransport.fetch

    def record(transport: _FolderTransport, reference: FileReference, into: BinaryIO, size: int) -> None:
        sizes_bytes.append((transport.folder / reference.reference).stat().st_size)
        fetch(transport, reference, into, size)

    with patch.object(_FolderTransport, "fetch", record):
        yield sizes_bytes
