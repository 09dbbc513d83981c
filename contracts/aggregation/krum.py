"""Krum and multi-Krum: select the contributions that are closest to their neighbours."""

from collections.abc import Sequence

from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.inner_products import neighbour_distances, ordered_sum


def multi_krum(products_NN: Float64Array, weights_N: Sequence[int], byzantine: int, keep: int) -> list[float]:
    """Return the weights of the contributions with the lowest Krum scores, and 0 for the others.

    Blanchard et al. 2017, "Machine Learning with Adversaries" (arXiv:1703.02757). Plain Krum has
    ``keep=1``. Scores are computed once, as in section 4. The guarantee needs N > 2 · byzantine + 2; with
    fewer contributions the rule still runs (see ``ranking``), without it.

    It keeps at most N − byzantine contributions (but at least one), so that a round that lost honest
    proposals does not include what a full round would have excluded.

    Args:
        products_NN: Gram matrix of the N updates.
        weights_N: Weight of each contribution. If all selected weights are 0, they count as equal.
        byzantine: Number of malicious contributions to tolerate.
        keep: Number of contributions to select.
    """
    kept = set(ranking(products_NN, byzantine)[: max(1, min(keep, len(weights_N) - byzantine))])
    equal = not any(weights_N[index] for index in kept)
    return [float(equal or weight) if index in kept else 0.0 for index, weight in enumerate(weights_N)]


def ranking(products_NN: Float64Array, byzantine: int) -> list[int]:
    """Return the contributions' indices from best to worst Krum score, with ties broken by index.

    A score is the sum of the squared distances to the max(1, N − byzantine − 2) nearest other contributions,
    added in ascending order in float64. With N = 2 the scores tie, so the lower node address wins.
    """
    neighbours = max(1, len(products_NN) - byzantine - 2)
    scores = [ordered_sum(others[:neighbours]) for others in neighbour_distances(products_NN)]
    return sorted(range(len(scores)), key=lambda index: (scores[index], index))
