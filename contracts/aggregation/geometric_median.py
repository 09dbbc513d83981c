"""The geometric median, by a fixed number of smoothed Weiszfeld steps."""

import math
from collections.abc import Sequence

import numpy as np

from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.inner_products import squared_distances
from contracts.aggregation.spec import MILLION


def geometric_median(
    products_NN: Float64Array, weights_N: Sequence[int], iterations: int, smoothing_millionths: int
) -> list[float]:
    """Return coefficients that approximate the point minimizing Σ weight · ‖x − point‖₂.

    Uses Weiszfeld's algorithm (1937), smoothed as in Pillutla et al. 2022, "Robust Aggregation for Federated
    Learning" (arXiv:1912.13445): each step is a mean weighted by weight / max(smoothing, distance to the
    previous point). The first step uses each contribution's median distance to the others. Starting from the
    mean would be unsafe: an attacker can move it further than a fixed number of steps can undo.

    Args:
        products_NN: Gram matrix of the N updates.
        weights_N: Weight of each contribution.
        iterations: Number of Weiszfeld steps.
        smoothing_millionths: Lower limit on distances, times 10⁶.

    Returns:
        One unnormalized coefficient per contribution.
    """
    smoothing = smoothing_millionths / MILLION
    distances = _median_distances(squared_distances(products_NN))
    for _ in range(iterations):
        distances = _distances_from(products_NN, _coefficients(weights_N, distances, smoothing))
    return _coefficients(weights_N, distances, smoothing)


def _median_distances(squared_NN: Float64Array) -> list[float]:
    """Return each contribution's lower median distance to the others, or 0 if it is alone."""
    indices = range(len(squared_NN))
    medians: list[float] = []
    for index in indices:
        others = sorted(float(squared_NN[index, other]) for other in indices if other != index)
        medians.append(math.sqrt(others[(len(others) - 1) // 2]) if others else 0.0)
    return medians


def _distances_from(products_NN: Float64Array, coefficients_N: Sequence[float]) -> list[float]:
    """Return each contribution's distance to the mean weighted by ``coefficients_N``."""
    total, with_point_N = 0.0, np.zeros(len(products_NN))
    for coefficient, products_N in zip(coefficients_N, products_NN, strict=True):
        total += coefficient
        with_point_N += coefficient * products_N
    with_point_N /= total
    square = 0.0
    for coefficient, with_point in zip(coefficients_N, with_point_N, strict=True):
        square += coefficient * float(with_point)
    squared_N = np.diag(products_NN) - 2 * with_point_N + square / total
    return [math.sqrt(max(0.0, squared)) for squared in squared_N]


def _coefficients(weights: Sequence[int], distances: Sequence[float], smoothing: float) -> list[float]:
    return [weight / max(smoothing, distance) for weight, distance in zip(weights, distances, strict=True)]
