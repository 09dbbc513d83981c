"""A metric's value with its confidence interval."""

import math
from operator import not_
from statistics import NormalDist
from typing import Self

from pydantic import Field

from contracts.api.base import ResponseModel

Z_95 = NormalDist().inv_cdf(0.975)
_MAX_LOG_FACTOR = 20.0


def wilson(successes: float, trials: float) -> tuple[float, float]:
    """Return the 95% Wilson score interval of `successes / trials` (Wilson 1927).

    Unlike the normal approximation, it stays valid for small samples and for proportions of 0 or 1.
    """
    found = successes / trials
    middle, scale = found + Z_95**2 / (2 * trials), 1 + Z_95**2 / trials
    half_width = Z_95 * math.sqrt(found * (1 - found) / trials + Z_95**2 / (4 * trials**2))
    # Clamp, so that rounding neither exceeds [0, 1] nor excludes an observed 0 or 1.
    return (
        0.0 if successes == 0 else max(0.0, (middle - half_width) / scale),
        1.0 if successes == trials else min(1.0, (middle + half_width) / scale),
    )


class Estimate(ResponseModel):
    """A value with its 95% confidence interval, which covers sampling and any privacy noise.

    If it `is_undetermined`, noise hides the metric: the interval is its whole range, and `value` is merely
    the middle of that.
    """

    value: float
    low: float
    high: float
    is_undetermined: bool = Field(False, exclude_if=not_)

    @classmethod
    def from_range(cls, low: float, high: float) -> Self:
        """Return an undetermined estimate, given all values that the metric can have."""
        return cls(value=(low + high) / 2, low=low, high=high, is_undetermined=True)

    @classmethod
    def from_normal(cls, value: float, error: float) -> Self:
        """Return a normal interval, given the standard error."""
        return cls(value=value, low=value - Z_95 * error, high=value + Z_95 * error)

    @classmethod
    def from_ratio(cls, value: float, log_error: float) -> Self:
        """Return a log-normal interval, given the standard error of the logarithm."""
        factor = math.exp(min(Z_95 * log_error, _MAX_LOG_FACTOR))
        return cls(value=value, low=value / factor, high=value * factor)

    @classmethod
    def from_proportion(cls, value: float, error: float, trials: float = math.inf) -> Self:
        """Return an interval within 0 and 1: Wilson's, for the sample size that has this standard error.

        Args:
            value: The proportion, which noise may have pushed beyond 0 or 1.
            error: Its standard error.
            trials: The sample size to assume at 0 and 1, where the standard error shows only the noise.
        """
        value = min(1.0, max(0.0, round(value, 12)))
        if 0 < value < 1:
            trials = value * (1 - value) / max(error, 1e-9) ** 2
        else:
            trials = min(trials, Z_95 / max(error, 1e-9))
        low, high = wilson(value * (trials := max(trials, 1e-9)), trials)
        return cls(value=value, low=min(low, value), high=max(high, value))

    @classmethod
    def from_quotient(
        cls, numerator: float, denominator: float, variance: tuple[float, float, float]
    ) -> Self:
        """Return Fieller's interval (JRSS B 16, 1954): each r where `numerator - r × denominator` may be 0.

        Args:
            numerator: An estimate.
            denominator: Another. It must exceed `Z_95 × √c`, or the interval would have no ends.
            variance: The terms (a, b, c) of that difference's variance, a + b r + c r².
        """
        value = numerator / denominator
        a, b, c = (Z_95**2 * each / denominator**2 for each in variance)
        middle = (value + b / 2) / (1 - c)
        half_width = math.sqrt(max(0, middle**2 - (value**2 - a) / (1 - c)))
        return cls(value=value, low=min(value, middle - half_width), high=max(value, middle + half_width))

    def __format__(self, spec: str) -> str:
        value = "?" if self.is_undetermined else format(self.value, spec)
        return f"{value} [{self.low:{spec}}, {self.high:{spec}}]"
