"""Intervals of a proportion, and of the difference of two, from counts alone."""

from math import hypot, sqrt
from statistics import NormalDist

_ALPHA = 0.05


def wilson(correct: int, records: int, num_comparisons: int = 1) -> tuple[float, float]:
    """The 95 % interval of ``correct / records`` (Wilson 1927), exact enough for few records and for 0 or 1.

    With ``num_comparisons`` it is so wide that so many intervals hold all together (Bonferroni).
    """
    z, found = NormalDist().inv_cdf(1 - _ALPHA / num_comparisons / 2), correct / records
    middle, scale = found + z**2 / (2 * records), 1 + z**2 / records
    half_width = z * sqrt(found * (1 - found) / records + z**2 / (4 * records**2))
    # Rounding must not put an end beyond 0 or 1, nor leave them out.
    return (
        0.0 if correct == 0 else max(0.0, (middle - half_width) / scale),
        1.0 if correct == records else min(1.0, (middle + half_width) / scale),
    )


def newcombe_interval(
    first: tuple[int, int], second: tuple[int, int], num_comparisons: int = 1
) -> tuple[float, float]:
    """The 95 % interval of the second proportion less the first; each is (correct, records).

    Method 10 of Newcombe 1998, Statistics in Medicine 17, 873-890. It takes the samples for independent. Two
    models on the same records tend to fail at the same ones: then it is wider than it need be.
    """
    one, other = first[0] / first[1], second[0] / second[1]
    (one_low, one_high), (other_low, other_high) = (
        wilson(*first, num_comparisons),
        wilson(*second, num_comparisons),
    )
    return (
        other - one - hypot(other - other_low, one_high - one),
        other - one + hypot(other_high - other, one - one_low),
    )
