"""Scales and histogram bins of features. They are part of the task, so all sites use the same."""

import math
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Annotated, Self

import numpy as np
from pydantic import Field

from contracts.spec_model import SpecModel

MIN_SHARED_RECORDS = 5
"""Patients who must share a name, or contribute to a mean, before a draft publishes it."""
UNUSUAL_BINS = ("(other)", "(missing)")
_OUTLIER_RANGES = 10
"""A value this many times the central 90% range from the median is taken for a placeholder such as 99999."""


@dataclass(frozen=True)
class Bins:
    """The bins between ascending edges, one below and one above them, and one for missing values."""

    edges: Sequence[float]

    @cached_property
    def names(self) -> list[str]:
        """The name of each bin. A range includes its lower end."""
        ranges = (f"{low:.10g} to {high:.10g}" for low, high in pairwise(self.edges))
        return [f"< {self.edges[0]:.10g}", *ranges, f"≥ {self.edges[-1]:.10g}", UNUSUAL_BINS[-1]]

    def assign(self, value: float) -> int:
        """Return the index of a value's bin."""
        return len(self.edges) + 1 if math.isnan(value) else bisect_right(self.edges, value)


TOKEN_BINS = Bins([16, 32, 64, 128, 256, 512, 1024, 2048, 4096])


class Scale(SpecModel):
    """The mean and standard deviation by which a number is standardized."""

    mean: float
    std: Annotated[float, Field(gt=0)]

    @classmethod
    def fit(cls, values: Sequence[float]) -> Self:
        """Estimate the scale, without NaN and outliers. It is rounded, because a task is public."""
        present = [value for value in values if not math.isnan(value)]
        if len(present) < MIN_SHARED_RECORDS:
            return cls(mean=0.0, std=1.0)
        low, median, high = np.quantile(present, [0.05, 0.5, 0.95])
        if low < high:
            present = [each for each in present if abs(each - median) <= _OUTLIER_RANGES * (high - low)]
        std = round_to_two_digits(float(np.std(present))) if min(present) < max(present) else 1.0
        return cls(mean=round(float(np.mean(present)), 1 - math.floor(math.log10(std))), std=std)

    @property
    def bins(self) -> Bins:
        """Bins that are one standard deviation wide."""
        return _build_bins(self.mean, self.std)


# A data check needs them for every cell.
@lru_cache(maxsize=4096)
def _build_bins(mean: float, std: float) -> Bins:
    return Bins([mean + distance * std for distance in range(-2, 3)])


def round_shares(counts: Mapping[str, int]) -> dict[str, float]:
    """Return each label's share of the records, to two significant digits."""
    total = sum(counts.values())
    return {label: round_to_two_digits(count / total) for label, count in counts.items()}


def round_to_two_digits(value: float) -> float:
    """Round to two significant digits."""
    return float(f"{value:.2g}")
