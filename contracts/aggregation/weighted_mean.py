"""The weighted mean: each contribution times its weight, summed in float64, divided once, cast once."""

from collections.abc import Sequence
from itertools import compress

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
        sum_B = _sum_weighted(rows_N, weights_N, scratch)
        return np.divide(sum_B, total, out=sum_B)

    return map_blocks(adapters_N, kernel)


def imputed_mean(
    parent: Tensors, adapters_N: Sequence[Tensors], weights_N: Sequence[int]
) -> dict[str, FloatArray]:
    """Return the weighted mean, after imputing each value that an adapter left unchanged.

    A network gets no gradient for a label or a category that it lacks, and would dilute what the others
    learned (compare HeteroFL, arXiv:2010.01264). It gets the smallest of their changes instead, or none if
    their signs differ. So one honest change limits what is imputed. With their mean, a shift of all logits,
    which no voter can see, would reach some labels more than others.

    Args:
        parent: The adapter that the others were trained from.
        adapters_N: Adapters with the parent's names, shapes and dtypes.
        weights_N: Weight of each adapter, below 2²⁹. One with the weight 0 is left out.

    Raises:
        NonFiniteError: The result contains NaN or infinity.
    """
    scratch, positive_N = Scratch(), [weight for weight in weights_N if weight]

    def kernel(rows: Sequence[FloatArray]) -> Float64Array:
        parent_B, *rows_N = rows
        sum_B = _sum_weighted(rows_N, positive_N, scratch)
        is_unchanged_NB = np.stack([row == parent_B for row in rows_N])
        # U values that only some of the adapters changed.
        at_U = np.flatnonzero(is_unchanged_NB.any(axis=0) & ~is_unchanged_NB.all(axis=0))
        parent_U, unchanged_weight_U = parent_B[at_U].astype(np.float64), np.zeros(at_U.size)
        lowest_U = highest_U = np.full(at_U.size, np.nan)
        for row, weight, is_unchanged_U in zip(rows_N, positive_N, is_unchanged_NB[:, at_U], strict=True):
            change_U = np.where(is_unchanged_U, np.nan, row[at_U] - parent_U)
            lowest_U, highest_U = np.fmin(lowest_U, change_U), np.fmax(highest_U, change_U)
            unchanged_weight_U += weight * is_unchanged_U
        sum_B[at_U] += unchanged_weight_U * np.clip(0, lowest_U, highest_U)
        return np.divide(sum_B, sum(positive_N), out=sum_B)

    return map_blocks([parent, *compress(adapters_N, weights_N)], kernel)


def _sum_weighted(rows_N: Sequence[FloatArray], weights_N: Sequence[float], scratch: Scratch) -> Float64Array:
    sum_B = scratch.zeros(rows_N[0].size)
    for row, weight in zip(rows_N, weights_N, strict=True):
        wide = scratch.widened(row)
        if weight != 1:  # Only saves time.
            np.multiply(wide, weight, out=wide)
        np.add(sum_B, wide, out=sum_B)
    return sum_B
