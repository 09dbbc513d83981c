"""Exemption of memory-mapped model files from the process's memory limit.

safetensors maps a file copy-on-write. `RLIMIT_DATA` counts all of such a mapping, although its pages belong
to the page cache, which the kernel can reclaim. The limit is therefore raised by the size of these mappings.
"""

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def count_mapped_bytes() -> int:
    """Return the total size of this process's copy-on-write mappings of safetensors files."""
    total = 0
    for line in Path("/proc/self/maps").read_bytes().splitlines():
        addresses, permissions, _ = line.split(maxsplit=2)
        if permissions == b"rw-p" and line.endswith(b".safetensors"):
            start, end = addresses.split(b"-")
            total += int(end, 16) - int(start, 16)
    return total


def set_data_limit(limit_bytes: int) -> None:
    """Limit this process's writable memory (soft `RLIMIT_DATA`) to `limit_bytes`, within the hard limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    # Linux treats a soft limit of 0 as none.
    soft = max(1, limit_bytes if hard == resource.RLIM_INFINITY else min(limit_bytes, hard))
    resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


@contextmanager
def exempt_from_memory_limit(folder: Path) -> Iterator[None]:
    """Raise this process's memory limit, if any, by the size of the weights in `folder` while they load.

    After the `with` block, the limit stays raised only by the size of the files that remain memory-mapped.
    Weights that were copied, for example to another dtype, count against it in full.
    """
    limit_bytes, _ = resource.getrlimit(resource.RLIMIT_DATA)
    if limit_bytes == resource.RLIM_INFINITY:
        yield
        return
    mapped_bytes = count_mapped_bytes()
    set_data_limit(limit_bytes + sum(file.stat().st_size for file in folder.glob("*.safetensors")))
    try:
        yield
    finally:
        set_data_limit(limit_bytes + count_mapped_bytes() - mapped_bytes)
