"""Elementwise sorting of N rows with a sorting network.

A network compares the same pairs for any input, so it reduces to a few whole-row minimum and maximum
operations. This is Batcher's odd-even merge sort (Batcher 1968, "Sorting networks and their applications")
for arbitrary N: Algorithm M in Knuth, The Art of Computer Programming, volume 3, 5.2.2.
"""

from collections.abc import Sequence
from functools import cache

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import FloatArray
from contracts.errors import NonFiniteError

SORTING_BLOCK = 1 << 13
"""Sixteen float32 rows of this length fit a core's cache."""

_Row = NDArray[np.float32]


@cache
def comparators(count: int) -> tuple[tuple[int, int], ...]:
    """Return the sequence of compare-and-swap pairs (i, j), i < j, that sorts ``count`` values."""
    pairs: list[tuple[int, int]] = []
    top = 1 << max(0, (count - 1).bit_length() - 1)
    p = top
    while count > 1 and p > 0:
        q, r, d = top, 0, p
        while True:
            pairs += [(i, i + d) for i in range(count - d) if i & p == r]
            if q == p:
                break
            q, r, d = q >> 1, p, q - p
        p >>= 1
    return tuple(pairs)


class Sorter:
    """Sorts blocks of ``count`` rows, in ``count + 1`` reusable float32 buffers (exact for float16)."""

    def __init__(self, count: int) -> None:
        self._pairs = comparators(count)
        self._rows_NB = [np.empty(SORTING_BLOCK, dtype=np.float32) for _ in range(count + 1)]

    def sort(self, rows_N: Sequence[FloatArray]) -> list[_Row]:
        """Sort N equally long vectors element-wise, as ``np.sort(rows_N, axis=0)`` does.

        The next call overwrites the returned arrays. The order of −0 and +0 is unspecified, so callers must
        not distinguish them.

        Raises:
            NonFiniteError: A row contains NaN or infinity.
        """
        length = rows_N[0].size
        *sorted_N, spare = [row[:length] for row in self._rows_NB]
        for target, row in zip(sorted_N, rows_N, strict=True):
            np.copyto(target, row)
        for i, j in self._pairs:
            np.minimum(sorted_N[i], sorted_N[j], out=spare)
            np.maximum(sorted_N[i], sorted_N[j], out=sorted_N[j])
            sorted_N[i], spare = spare, sorted_N[i]
        # NaN propagates through every comparison and every input reaches the first row, so any NaN shows up
        # there.
        if not (np.isfinite(sorted_N[0]).all() and np.isfinite(sorted_N[-1]).all()):
            raise NonFiniteError("a contribution holds NaN or an infinity")
        return sorted_N
