"""Exact matrix products, which are bit-identical for every BLAS, CPU and thread count.

Inputs are rounded to integer multiples of a power of two (the unit), with so few bits that every product and
partial sum fits in the 53 bits of a float64. No operation then rounds, so neither summation order nor fused
multiply-add affects the result. Based on Ozaki et al. 2012, "Error-free transformations of matrix
multiplication by using fast routines of matrix multiplication" (Numerical Algorithms 59), with one slice per
number instead of several.

Shape suffixes: Q rows, D inner dimension, S columns.
"""

import contextlib
from functools import cache
from typing import Any

import numpy as np
from numpy.typing import NDArray

from contracts.aggregation.blocks import Float64Array
from contracts.errors import NonFiniteError

FLOAT64_BITS = 53
BITS = 20
"""Bits kept by rounding, relative to the largest magnitude that shares the unit."""
TERMS = 1 << (FLOAT64_BITS - 2 * BITS)
"""The number of products of rounded values that can be summed exactly."""


def rounding_unit(values: NDArray[np.floating], bits: int = BITS, axis: int | None = None) -> Float64Array:
    """Return the power of two ``unit`` for which the largest magnitude is at most ``2**bits * unit``.

    Args:
        values: The values to be rounded.
        bits: The precision to keep.
        axis: Compute one unit per slice along this axis, or None for a single unit.

    Returns:
        A float64 array that broadcasts against ``values``.

    Raises:
        NonFiniteError: ``values`` contains NaN or infinity.
    """
    greatest = np.maximum(values.max(axis=axis, keepdims=True), -values.min(axis=axis, keepdims=True))
    if not np.isfinite(greatest).all():
        raise NonFiniteError("a contribution holds NaN or an infinity")
    units: Float64Array = np.ldexp(1.0, np.frexp(greatest)[1] - bits)
    return units


def round_to(units: Float64Array, values: Float64Array) -> None:
    """Round ``values`` in place to integer multiples of ``units``, with ties to even."""
    # The last bit of this addend is worth one unit: adding it rounds, and subtracting it is exact.
    addend = units * (1.5 * 2.0 ** (FLOAT64_BITS - 1))
    np.add(values, addend, out=values)
    np.subtract(values, addend, out=values)


def product(left_QD: Float64Array, right_DS: Float64Array) -> Float64Array:
    """Return ``left_QD @ right_DS``, with shape (Q, S), bit-identical on every machine.

    Each row of ``left_QD`` and each column of ``right_DS`` must first be rounded with ``rounding_unit`` and
    ``round_to``. Sums of up to ``TERMS`` products are then exact in float64, and these are added in order.
    """
    total_QS = left_QD[:, :TERMS] @ right_DS[:TERMS]
    for start in range(TERMS, right_DS.shape[0], TERMS):
        total_QS += left_QD[:, start : start + TERMS] @ right_DS[start : start + TERMS]
    return total_QS


def single_threaded_blas() -> contextlib.AbstractContextManager[object]:
    """Return a context manager that limits BLAS to one thread; its spin-waiting is slow under load."""
    limits: contextlib.AbstractContextManager[object] = _thread_pools().limit(limits=1, user_api="blas")
    return limits


@cache
def _thread_pools() -> Any:
    """Return the controller of the loaded libraries' thread pools; cached, as discovery takes 1 ms."""
    # Imported lazily: only rules that multiply matrices need it.
    from threadpoolctl import ThreadpoolController

    return ThreadpoolController()
