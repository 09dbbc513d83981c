"""Processing tensors in slices, so that memory use does not depend on the largest tensor.

One embedding matrix of a fully fine-tuned model can take gigabytes. A tensor of at most ``SLICE_VALUES``
values is its own only slice, and keeps its shape. A larger one is flattened in row-major order and split.
"""

import math
from abc import abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from contracts.buffers import release_pages
from contracts.errors import FloatingPointModeError

SLICE_VALUES = 1 << 20
"""A multiple of every block length in aggregation and compression, so that slicing changes no result."""

_Array = NDArray[Any]


class TensorLayout(NamedTuple):
    """A tensor's shape and dtype."""

    shape: tuple[int, ...]
    dtype: np.dtype[Any]

    @property
    def size(self) -> int:
        """The number of values."""
        return math.prod(self.shape)


class LazyTensors(Mapping[str, _Array]):
    """Base of mappings that read or decode a tensor at every lookup, and can do so in slices.

    Args:
        layouts: Each tensor's shape and dtype, by name.
    """

    def __init__(self, layouts: Mapping[str, TensorLayout]) -> None:
        self.layouts = layouts

    @abstractmethod
    def read_values(self, name: str, start: int, stop: int) -> _Array:
        """Return a range of a flattened tensor.

        Args:
            name: The tensor's name.
            start: The first index, a multiple of ``SLICE_VALUES``.
            stop: The index after the last, a multiple of ``SLICE_VALUES`` or the tensor's size.
        """

    def __getitem__(self, name: str) -> _Array:
        layout = self.layouts[name]
        return self.read_values(name, 0, layout.size).reshape(layout.shape)

    def __contains__(self, name: object) -> bool:
        # The inherited method would read the tensor.
        return name in self.layouts

    def __iter__(self) -> Iterator[str]:
        return iter(self.layouts)

    def __len__(self) -> int:
        return len(self.layouts)


def get_layout(tensors: Mapping[str, _Array], name: str) -> TensorLayout:
    """Return a tensor's shape and dtype without reading its values."""
    if isinstance(tensors, LazyTensors):
        return tensors.layouts[name]
    tensor = tensors[name]
    return TensorLayout(tensor.shape, tensor.dtype)


def iter_slices(tensors: Mapping[str, _Array], name: str) -> Iterator[_Array]:
    """Yield one tensor: whole if it is small, otherwise as consecutive flat slices."""
    if isinstance(tensors, LazyTensors) and (size := tensors.layouts[name].size) > SLICE_VALUES:
        for start in range(0, size, SLICE_VALUES):
            yield tensors.read_values(name, start, min(start + SLICE_VALUES, size))
        return
    tensor = tensors[name]
    starts = range(SLICE_VALUES, tensor.size, SLICE_VALUES)
    for values in np.split(tensor.reshape(-1), starts) if starts else [tensor]:
        yield values
        release_pages(tensor)


def iter_named_slices(tensors: Mapping[str, _Array]) -> Iterator[tuple[str, _Array]]:
    """Yield the slices of all tensors as ``(name, values)`` pairs, in order of name."""
    return ((name, values) for name in sorted(tensors) for values in iter_slices(tensors, name))


def join_slices(
    slices: Iterable[tuple[str, _Array]], layouts: Mapping[str, TensorLayout]
) -> dict[str, _Array]:
    """Assemble whole tensors with the given layouts from ``(name, values)`` slices."""
    tensors: dict[str, _Array] = {}
    filled: dict[str, int] = {}
    for name, values in slices:
        if values.shape == layouts[name].shape:
            tensors[name] = values
            continue
        if name not in tensors:
            tensors[name], filled[name] = np.empty(*layouts[name]), 0
        tensors[name].reshape(-1)[filled[name] : filled[name] + values.size] = values
        filled[name] += values.size
    return tensors


def require_ieee_arithmetic() -> None:
    """Check that this thread does not flush subnormal numbers to zero.

    Loading a library built with ``-ffast-math`` can enable that mode, which would change results.

    Raises:
        FloatingPointModeError: Subnormal numbers are flushed.
    """
    smallest_normal = np.array([np.finfo(np.float64).tiny])
    subnormal = np.array([np.finfo(np.float32).smallest_subnormal])
    if not (np.multiply(smallest_normal, 0.5)[0] and subnormal.astype(np.float64)[0]):
        raise FloatingPointModeError("this process flushes subnormal numbers to zero")
