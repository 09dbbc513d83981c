"""The geometric median, by a fixed number of smoothed Weiszfeld steps."""

import math
from collections.abc import Sequence
from statistics import median_low

import numpy as np

from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.inner_products import neighbour_distances, ordered_sum
from contracts.aggregation.spec import MILLION, GeometricMedian


def geometric_median(
    products_NN: Float64Array, weights_N: Sequence[int], rule: GeometricMedian
) -> tuple[list[float], float]:
    """Return coefficients that approximate the point minimizing Σ weight · ‖x − point‖₂.

    Uses Weiszfeld's algorithm (1937), smoothed as in Pillutla et al. 2022, "Robust Aggregation for Federated
    Learning" (arXiv:1912.13445): each step is a mean weighted by weight / max(smoothing, distance to the
    previous point). The first step uses each contribution's median distance to the others. Starting from the
    mean would be unsafe: an attacker can move it further than a fixed number of steps can undo.

    The median resists only fewer than half of the contributions: that of two is their mean. With
    ``clip_to_median``, even half of them cannot make the result longer than the longest of the others.

    Args:
        products_NN: Gram matrix of the N updates.
        weights_N: Weight of each contribution.
        rule: The number of steps, the smoothing, and whether to clip.

    Returns:
        One coefficient per contribution, and their divisor. The parent gets the share that was clipped away.
    """
    scales_N = _compute_clip_scales(products_NN) if rule.clip_to_median else np.ones(len(products_NN))
    products_NN, smoothing = products_NN * np.outer(scales_N, scales_N), rule.smoothing_millionths / MILLION
    distances = [math.sqrt(median_low(others or [0.0])) for others in neighbour_distances(products_NN)]
    for _ in range(rule.iterations):
        distances = _distances_from(products_NN, _coefficients(weights_N, distances, smoothing))
    coefficients_N = _coefficients(weights_N, distances, smoothing)
    return (scales_N * coefficients_N).tolist(), ordered_sum(coefficients_N)


def _compute_clip_scales(products_NN: Float64Array) -> Float64Array:
    """Return the factors that shorten each update to the lower median of the norms."""
    norms_N = [math.sqrt(max(0.0, square)) for square in np.diag(products_NN)]
    max_norm = median_low(norms_N)
    return np.array([1.0 if norm <= max_norm else max_norm / norm for norm in norms_N])


def _distances_from(products_NN: Float64Array, coefficients_N: Sequence[float]) -> list[float]:
    """Return each contribution's distance to the mean weighted by ``coefficients_N``."""
    total, with_point_N = ordered_sum(coefficients_N), np.zeros(len(products_NN))
    for coefficient, products_N in zip(coefficients_N, products_NN, strict=True):
        with_point_N += coefficient * products_N
    with_point_N /= total
    square = ordered_sum(np.multiply(coefficients_N, with_point_N))
    squared_N = np.diag(products_NN) - 2 * with_point_N + square / total
    return [math.sqrt(max(0.0, squared)) for squared in squared_N]


def _coefficients(weights: Sequence[int], distances: Sequence[float], smoothing: float) -> list[float]:
    return [weight / max(smoothing, distance) for weight, distance in zip(weights, distances, strict=True)]
