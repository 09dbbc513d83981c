"""Blockwise iteration over adapters, which keeps memory use independent of their number and size.

A block is a run of at most ``block`` elements of one tensor in row-major order. Tensors are visited by name.
Elementwise results do not depend on the block size.

Shape suffixes: N contributions, B elements of a block.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import FloatArray, NamedTensor, Tensors
from contracts.adapter.slices import SLICE_VALUES, get_layout, iter_slices
from contracts.errors import NonFiniteError

Float64Array = NDArray[np.float64]
Kernel = Callable[[Sequence[FloatArray]], Float64Array]
"""Maps one block of each of N adapters, in the tensors' dtype, to the float64 result block."""

BLOCK = 1 << 15
"""Default block length: two float64 rows and one float32 row fit in a core's cache."""


def blocks(
    adapters_N: Sequence[Tensors], block: int, names: Iterable[str] | None = None
) -> Iterator[list[FloatArray]]:
    """Iterate over N adapters in step, yielding the same slice of a flattened tensor from each.

    Tensors come in name order, in slices of at most ``block`` elements. The slices are views, except that a
    non-contiguous tensor is copied. For a tensor above ``SLICE_VALUES``, ``block`` must divide that number.
    With ``names``, the other tensors are left out.
    """
    for name in sorted(adapters_N[0] if names is None else names):
        for slices_N in zip(*(iter_slices(adapter, name) for adapter in adapters_N), strict=True):
            flat_N = [values.reshape(-1) for values in slices_N]
            for start in range(0, flat_N[0].size, block):
                yield [flat[start : start + block] for flat in flat_N]


def map_blocks(adapters_N: Sequence[Tensors], kernel: Kernel, block: int = BLOCK) -> dict[str, FloatArray]:
    """Combine N adapters into one with an elementwise function, one tensor slice (block) at a time.

    Each result block is cast once, to the output dtype. −0 becomes +0, because ``np.minimum`` and
    ``np.maximum`` leave the sign of a zero unspecified.

    Args:
        adapters_N: Adapters with identical names and shapes.
        kernel: Computes one result block from N input blocks.
        block: Elements per block.

    Returns:
        Tensors with the names, shapes and dtypes of the first adapter.

    Raises:
        NonFiniteError: The result contains NaN or infinity, or overflows in the cast.
    """
    result: dict[str, FloatArray] = {}
    rows_of_block = blocks(adapters_N, block)
    with np.errstate(over="ignore", under="ignore", invalid="ignore"):
        for name in sorted(adapters_N[0]):
            tensor = np.empty(*get_layout(adapters_N[0], name))
            flat = tensor.reshape(-1)
            for start in range(0, flat.size, block):
                output = flat[start : start + block]
                np.copyto(output, kernel(next(rows_of_block)), casting="same_kind")
                np.add(output, output.dtype.type(0), out=output)
                if not np.isfinite(output).all():
                    raise NonFiniteError(f"the aggregate's tensor {name} is not finite")
            result[name] = tensor
    return result


def map_slices(
    combine: Callable[[Sequence[Tensors]], Tensors], adapters_N: Sequence[Tensors]
) -> Iterator[NamedTensor]:
    """Apply an elementwise rule to a few megabytes of N adapters at a time, in order of tensor name.

    Yields ``(name, values)`` pairs: small tensors whole, large ones as consecutive flat slices.
    """
    groups: list[list[str]] = []
    free_values = 0
    for name in sorted(adapters_N[0]):
        size = get_layout(adapters_N[0], name).size
        if not groups or size > free_values:
            groups.append([])
            free_values = SLICE_VALUES
        groups[-1].append(name)
        free_values -= size

    def iter_parts(adapter: Tensors, names: list[str]) -> Iterator[Tensors]:
        for slices in zip(*(iter_slices(adapter, name) for name in names), strict=True):
            yield dict(zip(names, slices, strict=True))

    for names in groups:
        for parts_N in zip(*(iter_parts(adapter, names) for adapter in adapters_N), strict=True):
            yield from combine(parts_N).items()
        # Free this group's values before the next group is read.
        del parts_N


class Scratch:
    """Reusable buffers of ``block`` elements for a kernel. Not thread-safe."""

    def __init__(self, block: int = BLOCK) -> None:
        self._total_B = np.empty(block)
        self._wide_B = np.empty(block)
        self._near_B = {dtype: np.empty(block, dtype=dtype) for dtype in (np.float32, np.float16)}

    def zeros(self, length: int) -> Float64Array:
        """Return ``length`` zeros in a reused float64 buffer, to sum into. The next call overwrites them."""
        total = self._total_B[:length]
        total.fill(0.0)
        return total

    def widened(self, row: FloatArray) -> Float64Array:
        """Return ``row`` converted exactly to float64. The next call overwrites the result."""
        wide, near = self._wide_B, self._near_B[row.dtype.type]
        if row.size < wide.size:
            wide, near = wide[: row.size], near[: row.size]
        # CPUs prefetch better for a plain copy than for a conversion, so copying first is faster.
        np.copyto(near, row)
        np.copyto(wide, near)
        return wide
