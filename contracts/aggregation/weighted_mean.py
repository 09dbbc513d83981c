"""The weighted mean: each contribution times its weight, summed in float64, divided once, cast once."""

from collections.abc import Sequence

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.blocks import Float64Array, Scratch, map_blocks


def weighted_mean(
    adapters_N: Sequence[Tensors], weights_N: Sequence[float], total: float
) -> dict[str, FloatArray]:
    """Return Σ weight · adapter / total, elementwise, summed in the given order from +0.

    This is FedAvg's server step (McMahan et al. 2017, arXiv:1602.05629). Integer weights below 2²⁹ multiply a
    float32 exactly in float64, so only the additions, the division and the final cast round.

    Args:
        adapters_N: Adapters with identical names, shapes and dtypes.
        weights_N: Weight of each adapter.
        total: The divisor, normally the sum of the weights.

    Raises:
        NonFiniteError: The result contains NaN or infinity.
    """
    scratch = Scratch()

    def kernel(rows_N: Sequence[FloatArray]) -> Float64Array:
        sum_B = scratch.zeros(rows_N[0].size)
        for row, weight in zip(rows_N, weights_N, strict=True):
            wide = scratch.widened(row)
            np.multiply(wide, weight, out=wide)
            np.add(sum_B, wide, out=sum_B)
        return np.divide(sum_B, total, out=sum_B)

    return map_blocks(adapters_N, kernel)


def weighted_mean_of_changes(
    parent: Tensors, adapters_N: Sequence[Tensors], weights_N: Sequence[int]
) -> dict[str, FloatArray]:
    """Return each value's weighted mean over the adapters that changed it, or the parent's if none did.

    A network gets no gradient for a label or a category that it lacks. Counting its unchanged values would
    dilute what the others learned (HeteroFL, arXiv:2010.01264). Where all adapters changed a value, the
    result is that of `weighted_mean`.

    Args:
        parent: The adapter that the others were trained from.
        adapters_N: Adapters with the parent's names, shapes and dtypes.
        weights_N: Weight of each adapter, below 2²⁹.

    Raises:
        NonFiniteError: The result contains NaN or infinity.
    """
    scratch = Scratch()

    def kernel(rows: Sequence[FloatArray]) -> Float64Array:
        parent_B, *rows_N = rows
        sum_B, total_B = scratch.zeros(parent_B.size), np.full(parent_B.size, float(sum(weights_N)))
        for row, weight in zip(rows_N, weights_N, strict=True):
            wide = scratch.widened(row)
            np.multiply(wide, weight, out=wide)
            unchanged = np.flatnonzero(row == parent_B)
            wide[unchanged] = 0
            total_B[unchanged] -= weight
            np.add(sum_B, wide, out=sum_B)
        return np.where(total_B > 0, sum_B / total_B, parent_B)

    return map_blocks([parent, *adapters_N], kernel)
