"""The outer optimiser: one SGD step with momentum per round, from the parent towards the aggregate."""

from collections.abc import Sequence

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.blocks import Float64Array, Scratch, map_blocks
from contracts.aggregation.spec import MILLION, Momentum, Nesterov


def new_momentum(
    optimiser: Momentum | Nesterov, parent: Tensors, aggregate: Tensors, momentum: Tensors
) -> dict[str, FloatArray]:
    """Return β · momentum + (parent − aggregate), computed in float64 and cast once to float32.

    The difference acts as a pseudo-gradient, as in FedAvgM (Hsu et al. 2019, arXiv:1909.06335) and DiLoCo
    (Douillard et al. 2023, arXiv:2311.08105).

    Args:
        optimiser: Provides β.
        parent: The adapter that the round started from.
        aggregate: The round's aggregate.
        momentum: The previous momentum, in float32.

    Raises:
        NonFiniteError: The result overflows float32.
    """
    beta = optimiser.momentum_millionths / MILLION
    scratch = Scratch()

    def kernel(rows: Sequence[FloatArray]) -> Float64Array:
        momentum_row, parent_row, aggregate_row = rows
        total = scratch.zeros(momentum_row.size)
        np.add(total, parent_row, out=total)
        np.subtract(total, aggregate_row, out=total)
        return np.add(total, np.multiply(scratch.widened(momentum_row), beta), out=total)

    return map_blocks([momentum, parent, aggregate], kernel)


def step(
    optimiser: Momentum | Nesterov, parent: Tensors, aggregate: Tensors, momentum: Tensors
) -> dict[str, FloatArray]:
    """Apply one server-side SGD step with momentum to the parent, and return the next adapter.

    The result is parent − η · momentum, or with Nesterov parent − η · (parent − aggregate + β · momentum)
    (Sutskever et al. 2013, as used by DiLoCo). Computed in float64 and cast once to the adapter's dtype.

    Args:
        optimiser: Provides η and β.
        parent: The adapter that the round started from.
        aggregate: The round's aggregate.
        momentum: The result of ``new_momentum`` as stored, so that anyone can repeat the step from the files.

    Raises:
        NonFiniteError: The result overflows the adapter's dtype.
    """
    beta = optimiser.momentum_millionths / MILLION
    learning_rate = optimiser.learning_rate_millionths / MILLION
    scratch = Scratch()

    def kernel(rows: Sequence[FloatArray]) -> Float64Array:
        parent_row, aggregate_row, momentum_row = rows
        direction = scratch.widened(momentum_row)
        total = scratch.zeros(parent_row.size)
        if isinstance(optimiser, Nesterov):
            np.multiply(direction, beta, out=direction)
            np.add(total, parent_row, out=total)
            np.subtract(total, aggregate_row, out=total)
            np.add(direction, total, out=direction)
            total.fill(0.0)
        np.multiply(direction, learning_rate, out=direction)
        np.add(total, parent_row, out=total)
        return np.subtract(total, direction, out=total)

    return map_blocks([parent, aggregate, momentum], kernel)
