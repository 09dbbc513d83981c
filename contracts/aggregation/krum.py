"""Krum and multi-Krum: the contributions that are nearest to their neighbours."""

from collections.abc import Sequence

from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.inner_products import squared_distances


def krum(products_NN: Float64Array, byzantine: int) -> list[float]:
    """Coefficients that take the contribution with the least Krum score and no other.

    Blanchard et al. 2017, "Machine Learning with Adversaries" (NeurIPS; arXiv:1703.02757). The proof needs
    N > 2 · byzantine + 2; with fewer contributions the rule goes on as ``ranking`` says and promises nothing.
    """
    best = ranking(products_NN, byzantine)[0]
    return [float(index == best) for index in range(len(products_NN))]


def multi_krum(products_NN: Float64Array, weights_N: Sequence[int], byzantine: int, keep: int) -> list[float]:
    """The weights of the ``keep`` contributions with the least Krum scores, and 0 for the others.

    Blanchard et al. 2017, section 4; scored once, as they do. With too few contributions it keeps
    N − byzantine of them, at least one, so that a round that lost honest proposals does not average in what
    a full round would have left out. If those that are kept weigh nothing, they weigh the same.
    """
    kept = set(ranking(products_NN, byzantine)[: max(1, min(keep, len(weights_N) - byzantine))])
    equal = not any(weights_N[index] for index in kept)
    return [float(equal or weight) if index in kept else 0.0 for index, weight in enumerate(weights_N)]


def ranking(products_NN: Float64Array, byzantine: int) -> list[int]:
    """Places of the N contributions from the best Krum score to the worst, ties by place.

    A score is the sum of the squared distances to the N − byzantine − 2 nearest others, at least one of
    them (0 where there is no other), added from the nearest on in float64. So two contributions tie, and the
    first of them by node wins.
    """
    distances_NN = squared_distances(products_NN)
    count = len(distances_NN)
    neighbours = max(1, count - byzantine - 2)
    scores: list[float] = []
    for index in range(count):
        others = sorted(float(distances_NN[index, other]) for other in range(count) if other != index)
        score = 0.0
        for distance in others[:neighbours]:
            score += distance
        scores.append(score)
    return sorted(range(count), key=lambda index: (scores[index], index))
