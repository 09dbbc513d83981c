"""Reading and writing adapter files with only a few tensors in memory at a time."""

import mmap
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest, NamedTensor
from contracts.errors import InvalidAdapterError

_CHUNK_BYTES = 1 << 20


class FileTensors(Mapping[str, FloatArray]):
    """Read-only mapping of an adapter file's tensors, backed by a memory map.

    Each lookup releases the pages read so far. Arrays returned earlier stay valid, because the kernel reloads
    pages on access. The file must not change while it is mapped.

    Args:
        manifest: The tensors that the file must contain.
        path: A canonical adapter file.
        start_bytes: The size of a header that precedes the adapter in the file.

    Raises:
        InvalidAdapterError: The file does not match the manifest.
        OSError: The file cannot be read.
    """

    def __init__(self, manifest: Manifest, path: Path, start_bytes: int = 0) -> None:
        with path.open("rb") as file:
            file.seek(start_bytes)
            chunks = iter(partial(file.read, _CHUNK_BYTES), b"")
            manifest.check_file(max(0, path.stat().st_size - start_bytes), chunks)
            self._map = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self.data = memoryview(self._map)[start_bytes:]
        self._views = manifest.views(self.data)

    def __getitem__(self, name: str) -> FloatArray:
        self._map.madvise(mmap.MADV_DONTNEED)
        return self._views[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._views)

    def __len__(self) -> int:
        return len(self._views)


def write_tensors(manifest: Manifest, tensors: Iterable[NamedTensor], path: Path) -> None:
    """Write a canonical adapter file from a stream of tensors.

    Args:
        manifest: The tensors that the file must contain.
        tensors: ``(name, array)`` pairs in any order. A tensor may come as consecutive flat slices.
        path: The file to write. It is left incomplete if an error is raised.

    Raises:
        InvalidAdapterError: A tensor is missing, does not match the manifest or is not finite.
        OSError: The file cannot be written.
    """
    offsets = {spec.name: (spec, start) for spec, start in manifest.offsets()}
    written_bytes = dict.fromkeys(offsets, 0)
    with path.open("wb") as file:
        file.write(manifest.file_header())
        for name, values in tensors:
            spec, start = offsets[name]
            spec.check_slice(values, written_bytes[name])
            file.seek(start + written_bytes[name])
            written_bytes[name] += file.write(np.ascontiguousarray(values).data)
    for spec in manifest.tensors:
        if written_bytes[spec.name] < spec.size_bytes:
            raise InvalidAdapterError(f"tensor {spec.name} is missing or incomplete", "tensor_missing")
