"""The coordinate-wise trimmed mean, which is the median if it trims as much as it can."""

from collections.abc import Sequence

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.blocks import Float64Array, Scratch, map_blocks
from contracts.aggregation.sorting import SORTING_BLOCK, Sorter


def trimmed_mean(adapters_N: Sequence[Tensors], trim: int) -> dict[str, FloatArray]:
    """Return the mean of each coordinate without its ``trim`` smallest and ``trim`` largest values.

    Yin et al. 2018, "Byzantine-Robust Distributed Learning" (arXiv:1803.01498), with a count instead of a
    fraction. At most (N − 1) // 2 values are trimmed on each side, so with too few contributions the result
    is the median. The remaining values are summed in ascending order in float64, divided once and cast once.

    Raises:
        NonFiniteError: A contribution or the result is not finite.
    """
    count = len(adapters_N)
    trimmed = min(trim, (count - 1) // 2)
    sorter, scratch = Sorter(count), Scratch(SORTING_BLOCK)
    divisor = np.float64(count - 2 * trimmed)

    def kernel(rows_N: Sequence[FloatArray]) -> Float64Array:
        total = scratch.zeros(rows_N[0].size)
        for row in sorter.sort(rows_N)[trimmed : count - trimmed]:
            np.add(total, scratch.widened(row), out=total)
        return np.divide(total, divisor, out=total)

    return map_blocks(adapters_N, kernel, SORTING_BLOCK)
