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
    """Coefficients of nearly the point with the least Σ weight · ‖x − point‖₂ over N contributions.

    Weiszfeld 1937, "Sur le point pour lequel la somme des distances de n points donnés est minimum", smoothed
    as in Pillutla et al. 2022, "Robust Aggregation for Federated Learning" (arXiv:1912.13445): each step
    is the mean by weight / max(smoothing, distance from the last point). The first point takes for the
    distance each contribution's median distance from the others, not the mean of all: an attacker moves a
    mean as far as it likes, and a fixed number of steps could not walk all the way back.
    """
    smoothing = smoothing_millionths / MILLION
    distances = _median_distances(squared_distances(products_NN))
    for _ in range(iterations):
        distances = _distances_from(products_NN, _coefficients(weights_N, distances, smoothing))
    return _coefficients(weights_N, distances, smoothing)


def _median_distances(squared_NN: Float64Array) -> list[float]:
    """Each contribution's lower median distance from the others; 0 where there is no other."""
    indices = range(len(squared_NN))
    medians: list[float] = []
    for index in indices:
        others = sorted(float(squared_NN[index, other]) for other in indices if other != index)
        medians.append(math.sqrt(others[(len(others) - 1) // 2]) if others else 0.0)
    return medians


def _distances_from(products_NN: Float64Array, coefficients_N: Sequence[float]) -> list[float]:
    """The distance of each contribution from the point Σ coefficient · x / Σ coefficient."""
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
