"""The unweighted mean: summed in order in float64, divided once, cast once."""

from collections.abc import Sequence

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.blocks import Float64Array, Scratch, map_blocks


def mean(adapters_N: Sequence[Tensors]) -> dict[str, FloatArray]:
    """Return the elementwise mean of N adapters with identical names, shapes and dtypes.

    This is FedAvg's server step (McMahan et al. 2017, arXiv:1602.05629) with equal weights. The sum runs in
    the given order and starts at +0, so a mean of zeros is +0. Every step is an elementwise IEEE 754
    operation, so the result does not depend on the machine, thread count or SIMD width.

    Raises:
        NonFiniteError: The result contains NaN or infinity.
    """
    scratch = Scratch()
    divisor = np.float64(len(adapters_N))

    def kernel(rows_N: Sequence[FloatArray]) -> Float64Array:
        total = scratch.zeros(rows_N[0].size)
        for row in rows_N:
            np.add(total, scratch.widened(row), out=total)
        return np.divide(total, divisor, out=total)

    return map_blocks(adapters_N, kernel)
