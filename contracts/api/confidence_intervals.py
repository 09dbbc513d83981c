"""Confidence intervals for a proportion, and for the difference of two proportions."""

from math import hypot, sqrt
from statistics import NormalDist

_ALPHA = 0.05


def wilson(correct: float, records: float, num_comparisons: int = 1) -> tuple[float, float]:
    """Return the 95% Wilson score interval of `correct / records` (Wilson 1927).

    Unlike the normal approximation, it stays valid for small samples and for proportions of 0 or 1.

    Args:
        correct: Number of successes.
        records: Number of trials; at least 1.
        num_comparisons: Number of intervals that must hold simultaneously (Bonferroni correction).
    """
    z, found = NormalDist().inv_cdf(1 - _ALPHA / num_comparisons / 2), correct / records
    middle, scale = found + z**2 / (2 * records), 1 + z**2 / records
    half_width = z * sqrt(found * (1 - found) / records + z**2 / (4 * records**2))
    # Clamp, so that rounding neither exceeds [0, 1] nor excludes an observed 0 or 1.
    return (
        0.0 if correct == 0 else max(0.0, (middle - half_width) / scale),
        1.0 if correct == records else min(1.0, (middle + half_width) / scale),
    )


def newcombe_interval(
    first: tuple[int, int], second: tuple[int, int], num_comparisons: int = 1
) -> tuple[float, float]:
    """Return the 95% interval of the second proportion minus the first.

    Uses method 10 of Newcombe 1998 (Statistics in Medicine 17, 873-890), which assumes independent samples.
    Two models tend to fail on the same records, so for one shared test set the interval is conservative.

    Args:
        first: Successes and trials of the first sample.
        second: Successes and trials of the second sample.
        num_comparisons: Number of intervals that must hold simultaneously (Bonferroni correction).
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
