"""Scales and histogram bins of features. They are part of the task, so all sites use the same."""

import math
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Annotated, Self

import numpy as np
from numpy.typing import ArrayLike
from pydantic import Field

from contracts.spec_model import SpecModel
from contracts.task.dictionary import Column
from tier_local.learning.data.disclosure import MIN_PATIENTS, find_contribution_limit, find_shared_maximum

UNUSUAL_BINS = ("(other)", "(missing)")
_OUTLIER_RANGES = 10
"""A value this many times the central 90% range from the median is taken for a placeholder such as 99999."""
_MAX_INTEGER_BINS = 10
_TOKENS_STEP = 64
_TOKENS_HEADROOM = 1.25
"""Leaves room for the longest records of a small sample, whose own lengths a draft must not show."""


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


class IntegerBins(Bins):
    """One bin for each of some consecutive integers. The edges are all of them but the lowest."""

    @cached_property
    def names(self) -> list[str]:
        """The integers, and the name for missing values."""
        return [*map(str, [self.edges[0] - 1, *self.edges]), UNUSUAL_BINS[-1]]


TOKEN_BINS = Bins([16, 32, 64, 128, 256, 512, 1024, 2048, 4096])


class Scale(SpecModel):
    """The mean and standard deviation by which a number is standardized."""

    mean: float
    std: Annotated[float, Field(gt=0)]

    @classmethod
    def fit(cls, values: ArrayLike, patients: ArrayLike | None = None) -> Self:
        """Estimate a rounded scale that shows no patient's own value. Too few patients give 0 and 1.

        Args:
            values: Numbers, `(N,)`. NaN and placeholders such as 99999 are ignored.
            patients: The index of each value's patient, `(N,)`. Default: each is another patient's.
        """
        values_N = np.asarray(values, dtype=np.float64)
        patients_N = np.arange(len(values_N)) if patients is None else np.asarray(patients)
        if not (is_kept_N := ~np.isnan(values_N)).any():
            return cls(mean=0.0, std=1.0)
        low, median, high = np.quantile(values_N[is_kept_N], [0.05, 0.5, 0.95])
        if low < high:
            is_kept_N &= abs(values_N - median) <= _OUTLIER_RANGES * (high - low)
        values_N, patients_N = values_N[is_kept_N], np.unique(patients_N[is_kept_N], return_inverse=True)[1]
        distances_P = np.sqrt(np.bincount(patients_N, (values_N - median) ** 2) / np.bincount(patients_N))
        limit, distances_N = find_contribution_limit(distances_P.tolist()), distances_P[patients_N]
        # With a limit of 0, the mean is the median itself, so enough patients must share that value.
        if limit == 0 and np.count_nonzero(distances_P == 0) < MIN_PATIENTS:
            return cls(mean=0.0, std=1.0)
        # Top-coding: move the values of an outlying patient towards the median.
        is_far_N = distances_N > limit
        values_N[is_far_N] = median + (values_N[is_far_N] - median) * limit / distances_N[is_far_N]
        std = round_to_two_digits(float(values_N.std())) if np.ptp(values_N) else 1.0
        return cls(mean=round(float(values_N.mean()), 1 - math.floor(math.log10(std))), std=std)

    @property
    def bins(self) -> Bins:
        """Bins that are one standard deviation wide."""
        return _build_bins(self.mean, self.std)


# A data check needs them for every cell.
@lru_cache(maxsize=4096)
def _build_bins(mean: float, std: float) -> Bins:
    return Bins([mean + distance * std for distance in range(-2, 3)])


def choose_bins(scale: Scale, column: Column | None) -> Bins:
    """Return a number's bins, except those that its dictionary entry rules out, which noise would fill."""
    if column is None:
        return scale.bins
    low, high = column.constraints.minimum, column.constraints.maximum
    if column.type == "integer" and low is not None and high is not None:
        first, last = math.ceil(low), math.floor(high)
        if 0 < last - first < _MAX_INTEGER_BINS:
            return IntegerBins(range(first + 1, last + 1))
    edges = [edge for edge in scale.bins.edges if edge in column.constraints and edge != low]
    return Bins(edges) if edges else scale.bins


def round_shares(counts: Mapping[str, int]) -> dict[str, float]:
    """Return each label's share of the records, to two significant digits."""
    total = sum(counts.values())
    return {label: round_to_two_digits(count / total) for label, count in counts.items()}


def round_to_two_digits(value: float) -> float:
    """Round to two significant digits."""
    return float(f"{value:.2g}")


def fit_max_tokens(lengths: Sequence[int]) -> int:
    """Return a limit that most records meet and that a draft may show, given one length for each patient."""
    is_small = len(lengths) < 100 * MIN_PATIENTS
    longest = _TOKENS_HEADROOM * find_shared_maximum(lengths) if is_small else np.percentile(lengths, 99)
    return math.ceil(longest / _TOKENS_STEP) * _TOKENS_STEP
