"""Reading memory-mapped files of any size with little resident memory.

A mapped page stays resident once it is read. These helpers release the pages as they go, which is safe for a
read-only map: the kernel reloads a page on the next access.
"""

import mmap
import os
from collections.abc import Iterator
from typing import IO

_CHUNK_BYTES = 4 << 20
_MIN_RELEASED_BYTES = 32 << 20
"""Smaller maps stay resident, because they are read many times and reloading takes time."""


def map_file(file: IO[bytes]) -> memoryview:
    """Return a read-only memory map of an open file, which stays valid if the file is closed or deleted."""
    file.flush()
    is_empty = not os.fstat(file.fileno()).st_size
    return memoryview(b"" if is_empty else mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))


def release_pages(view: object) -> None:
    """Release the resident pages of the large read-only map behind a memoryview or NumPy array, if any."""
    while view is not None and not isinstance(view, mmap.mmap):
        view = view.obj if isinstance(view, memoryview) else getattr(view, "base", None)
    if view is not None and len(view) >= _MIN_RELEASED_BYTES and memoryview(view).readonly:
        view.madvise(mmap.MADV_DONTNEED)


def split_buffer(data: bytes | memoryview, chunk_bytes: int = _CHUNK_BYTES) -> Iterator[memoryview]:
    """Yield consecutive views of ``data``, releasing mapped pages after each."""
    view = memoryview(data)
    for start in range(0, len(view), chunk_bytes):
        yield view[start : start + chunk_bytes]
        release_pages(view)
