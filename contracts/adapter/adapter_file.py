"""Adapters that stay in their files: a process holds a few tensors of each, however large they are."""

import copy
import mmap
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Self

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest, Named
from contracts.errors import TensorMissing

_PIECE_BYTES = 1 << 20


class FileTensors(Mapping[str, FloatArray]):
    """Read-only tensors over a memory map. Asking for one frees the pages of those before it.

    These stay valid: the kernel brings a page again when it is read. The file must not change meanwhile.
    """

    def __init__(self, manifest: Manifest, path: Path) -> None:
        """Raises InvalidAdapter as ``Manifest.decode``, and OSError."""
        with path.open("rb") as file:
            pieces = iter(partial(file.read, _PIECE_BYTES), b"")
            manifest.check_file(path.stat().st_size, pieces)
            self._map = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self.data = memoryview(self._map)
        self._views = manifest.views(self.data)

    def part(self, names: Iterable[str], prefix: str = "") -> Self:
        """The tensors called ``prefix`` and one of the names, under that name."""
        part = copy.copy(self)
        part._views = {name: self._views[prefix + name] for name in names}
        return part

    def __getitem__(self, name: str) -> FloatArray:
        self._map.madvise(mmap.MADV_DONTNEED)
        return self._views[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._views)

    def __len__(self) -> int:
        return len(self._views)


def write_tensors(manifest: Manifest, tensors: Iterable[Named], path: Path) -> None:
    """Write the canonical file of tensors that come one after the other, in any order.

    Raises:
        InvalidAdapter: as ``Manifest.check``; the file is not whole then.
        OSError: it cannot be written.
    """
    places = {spec.name: (spec, start) for spec, start in manifest.starts()}
    with path.open("wb") as file:
        file.write(manifest.head())
        for name, tensor in tensors:
            spec, start = places.pop(name)
            Manifest(tensors=(spec,)).check({name: tensor})
            file.seek(start)
            file.write(np.ascontiguousarray(tensor).data)
    for name in places:
        raise TensorMissing(f"tensor {name} is missing")
