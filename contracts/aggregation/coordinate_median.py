"""The coordinate-wise median."""

from collections.abc import Sequence

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.trimmed_mean import trimmed_mean


def coordinate_median(adapters_N: Sequence[Tensors]) -> dict[str, FloatArray]:
    """Return the coordinate-wise median of N ≥ 1 adapters.

    Yin et al. 2018, "Byzantine-Robust Distributed Learning" (arXiv:1803.01498). Implemented as a maximally
    trimmed mean. For even N, the middle two values are averaged in float64, which cannot overflow.

    Raises:
        NonFiniteError: A contribution or the result is not finite.
    """
    return trimmed_mean(adapters_N, len(adapters_N))
