"""The weighted mean: each contribution times its weight, summed in float64, divided once, cast once."""

from collections.abc import Sequence

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.blocks import Float64Array, Scratch, map_blocks


def weighted_mean(
    adapters_N: Sequence[Tensors], weights_N: Sequence[float], total: float
) -> dict[str, FloatArray]:
    """Elementwise Σ weight · x / total of N adapters, in the order given, from +0.

    This is the server step of FedAvg (McMahan et al. 2017, arXiv:1602.05629). Where weights are whole
    numbers below 2²⁹, with a float32's 24 bits a product fits the 53 bits of a float64 exactly, so that only
    the additions, the division and the cast round.

    Raises:
        NonFiniteError: the result holds NaN or an infinity.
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
