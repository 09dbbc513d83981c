"""Adapters that stay in their files: a process holds a few tensors of each, however large they are."""

import copy
import mmap
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Self

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest, NamedTensor
from contracts.errors import MissingTensorError

_CHUNK_BYTES = 1 << 20


class FileTensors(Mapping[str, FloatArray]):
    """Read-only tensors over a memory map. Asking for one frees the pages of those before it.

    These stay valid: the kernel brings a page again when it is read. The file must not change meanwhile.
    """

    def __init__(self, manifest: Manifest, path: Path) -> None:
        """Raises InvalidAdapterError as ``Manifest.decode``, and OSError."""
        with path.open("rb") as file:
            chunks = iter(partial(file.read, _CHUNK_BYTES), b"")
            manifest.check_file(path.stat().st_size, chunks)
            self._map = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self.data = memoryview(self._map)
        self._views = manifest.views(self.data)

    def subset(self, names: Iterable[str], prefix: str = "") -> Self:
        """The tensors called ``prefix`` and one of the names, under that name."""
        subset = copy.copy(self)
        subset._views = {name: self._views[prefix + name] for name in names}
        return subset

    def __getitem__(self, name: str) -> FloatArray:
        self._map.madvise(mmap.MADV_DONTNEED)
        return self._views[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._views)

    def __len__(self) -> int:
        return len(self._views)


def write_tensors(manifest: Manifest, tensors: Iterable[NamedTensor], path: Path) -> None:
    """Write the canonical file of tensors that come one after the other, in any order.

    Raises:
        InvalidAdapterError: as ``Manifest.check``; the file is not whole then.
        OSError: it cannot be written.
    """
    remaining = {spec.name: (spec, start) for spec, start in manifest.offsets()}
    with path.open("wb") as file:
        file.write(manifest.file_header())
        for name, tensor in tensors:
            spec, start = remaining.pop(name)
            Manifest(tensors=(spec,)).check({name: tensor})
            file.seek(start)
            file.write(np.ascontiguousarray(tensor).data)
    for name in remaining:
        raise MissingTensorError(f"tensor {name} is missing")
