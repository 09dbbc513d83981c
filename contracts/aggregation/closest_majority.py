"""The mean of the majority of updates that agree most in direction, each clipped to the median norm."""

import numpy as np

from contracts.aggregation.blocks import Float64Array


def closest_majority(products_NN: Float64Array) -> list[float]:
    """Return coefficients for the N // 2 + 1 best-ranked updates, and 0 for the others.

    An update ranks by its cosine with the least similar of its N // 2 most similar others, with ties broken
    by index. Unlike in Krum's sum of distances, a minority gains nothing by sending near-copies or short
    updates. Selection by angle and clipping to the median follow FLAME (arXiv:2101.02281).

    Args:
        products_NN: Gram matrix of the N updates.

    Returns:
        Coefficients that sum to at most N // 2 + 1. The parent gets the rest.
    """
    half, norms_N = len(products_NN) // 2, np.sqrt(np.maximum(np.diag(products_NN), 0))
    divisors_N = np.where(norms_N > 0, norms_N, np.inf)
    cosines_NN = products_NN / (divisors_N[:, None] * divisors_N)
    kept = np.argsort(np.sort(-cosines_NN, axis=1)[:, half], kind="stable")[: half + 1]
    # Of two updates both are kept, and the upper median would clip neither.
    max_norm = np.sort(norms_N)[half if len(norms_N) > 2 else 0]
    return [
        float(index in kept) * (1.0 if norm <= max_norm else float(max_norm / norm))
        for index, norm in enumerate(norms_N)
    ]
