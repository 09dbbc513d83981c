"""Products of matrices that are exact, so that every BLAS, kernel and number of threads gives the same bits.

Numbers are rounded to whole multiples of a power of two, of so few bits that every product and every partial
sum fits the 53 bits of a float64. Then no step rounds, so no order matters, and a fused multiplication and
addition is no other than two. The idea is from Ozaki et al. 2012, "Error-free transformations of matrix
multiplication by using fast routines of matrix multiplication" (Numerical Algorithms 59); they split a number
into several such parts, and here one is enough.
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
"""Of a rounded number, counted from the greatest of those with the same unit."""
TERMS = 1 << (FLOAT64_BITS - 2 * BITS)
"""So many products of two such numbers are added up exactly."""


def rounding_unit(values: NDArray[np.floating], bits: int = BITS, axis: int | None = None) -> Float64Array:
    """The power of two of which the greatest number is at most 2^bits: of all, or along an axis, which stays.

    Raises:
        NonFiniteError: there is NaN or an infinity.
    """
    greatest = np.maximum(values.max(axis=axis, keepdims=True), -values.min(axis=axis, keepdims=True))
    if not np.isfinite(greatest).all():
        raise NonFiniteError("a contribution holds NaN or an infinity")
    units: Float64Array = np.ldexp(1.0, np.frexp(greatest)[1] - bits)
    return units


def round_to(units: Float64Array, values: Float64Array) -> None:
    """Round to whole multiples of the units, in place; to even where two are as near."""
    # Of this sum the last bit is worth a unit: adding rounds to it, and subtracting is exact.
    addend = units * (1.5 * 2.0 ** (FLOAT64_BITS - 1))
    np.add(values, addend, out=values)
    np.subtract(values, addend, out=values)


def product(left_QD: Float64Array, right_DS: Float64Array) -> Float64Array:
    """left · right; (Q, S). Each row of left and column of right has one unit, and ``BITS``.

    Pieces of ``TERMS`` are exact; they are added one after the other.
    """
    total_QS = left_QD[:, :TERMS] @ right_DS[:TERMS]
    for start in range(TERMS, right_DS.shape[0], TERMS):
        total_QS += left_QD[:, start : start + TERMS] @ right_DS[start : start + TERMS]
    return total_QS


def single_threaded_blas() -> contextlib.AbstractContextManager[object]:
    """Keep BLAS from starting threads: they wait for one another busily, which a loaded machine pays for."""
    limits: contextlib.AbstractContextManager[object] = _thread_pools().limit(limits=1, user_api="blas")
    return limits


@cache
def _thread_pools() -> Any:
    """Those of the libraries that are loaded; to find them takes a millisecond."""
    # Late: only rules that multiply matrices need it.
    from threadpoolctl import ThreadpoolController

    return ThreadpoolController()
