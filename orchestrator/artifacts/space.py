"""Disk space limits of an artifact folder."""

import os
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from orchestrator.artifacts.ports import StorageFullError


@dataclass(frozen=True)
class Space:
    """A folder's size limit per artifact, its total quota, and the disk space that must stay free."""

    CHECK_EVERY_BYTES = 8 << 20
    """Uploads check the free space again at this interval, since others write concurrently."""

    folder: Path
    limit_bytes: int
    quota_bytes: int | None = None
    reserve_bytes: int = 0

    def require(self, more_bytes: int) -> None:
        """Raise `StorageFullError` unless `more_bytes` fit in the artifact folder's quota and on its disk.

        Unfinished uploads count as used space.
        """
        if self.quota_bytes is not None:
            used_bytes = sum(file_sizes(self.folder))
            if used_bytes + more_bytes > self.quota_bytes:
                raise StorageFullError(
                    f"the artifact store holds {used_bytes} of at most {self.quota_bytes} bytes; nothing "
                    "was stored. Raise the quota, or shorten the days of retention"
                )
        if self.reserve_bytes and self.folder.exists():
            free_bytes = shutil.disk_usage(self.folder).free
            if free_bytes - more_bytes < self.reserve_bytes:
                raise StorageFullError(
                    f"{free_bytes} bytes are free on the artifact store's disk, and {self.reserve_bytes} "
                    "must stay free; nothing was stored"
                )


def file_sizes(folder: Path) -> Iterator[int]:
    """Yield the size of each file below a folder, skipping files that are deleted meanwhile."""
    try:
        entries = os.scandir(folder)
    except FileNotFoundError:
        return
    with entries:
        for entry in entries:
            try:
                if entry.is_dir(follow_symlinks=False):
                    yield from file_sizes(Path(entry.path))
                else:
                    yield entry.stat(follow_symlinks=False).st_size
            except FileNotFoundError:
                continue
