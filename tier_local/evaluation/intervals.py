"""Means over records with their 95 % intervals.

Shapes: B records.
"""

import numpy as np
from numpy.typing import NDArray
from pydantic import BaseModel, ConfigDict

from contracts.api.confidence_intervals import wilson

_NORMAL_QUANTILE_95 = 1.959963984540054
_MIN_RECORDS = 10
"""With fewer, the bootstrap's interval misses far more often than once in twenty."""
_RESAMPLES = 2000
_MAX_DRAWN = 1_000_000
_SEED = 20260101


class Interval(BaseModel):
    """A figure, and the two ends of its 95 % interval; None where the records cannot tell them."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    value: float
    low: float | None
    high: float | None


def wilson_interval(correct_B: NDArray[np.bool_]) -> Interval:
    """How many are right, with Wilson's interval."""
    low, high = wilson(int(correct_B.sum()), len(correct_B))
    return Interval(value=float(correct_B.mean()), low=low, high=high)


def paired_difference_interval(delta_B: NDArray[np.float64]) -> Interval:
    """One share less another of the same records, each 1, 0 or -1, with Bonett and Price's interval (2012).

    It counts one record more on either side, so that it has a width also where all records agree.
    """
    records = len(delta_B) + 2
    middle, discordant = float(delta_B.sum()) / records, (np.count_nonzero(delta_B) + 2) / records
    half_width = _NORMAL_QUANTILE_95 * float(np.sqrt((discordant - middle**2) / records))
    low, high = max(-1.0, middle - half_width), min(1.0, middle + half_width)
    return Interval(value=float(delta_B.mean()), low=low, high=high)


def bootstrap_mean(values_B: NDArray[np.float64], strata_B: NDArray[np.int64] | None = None) -> Interval:
    """The mean, or the mean of the strata's means, with the bootstrap's interval (Efron 1979).

    Records are drawn again within their stratum. The draws are always the same, so that a figure is too.
    Drawing shows only the spread that is there: few records, or all with one value, give no interval.
    """
    parts = [values_B] if strata_B is None else [values_B[strata_B == each] for each in np.unique(strata_B)]
    value = float(np.mean([part.mean() for part in parts]))
    if sum(len(part) for part in parts if part.min() < part.max()) < _MIN_RECORDS:
        return Interval(value=value, low=None, high=None)
    # RandomState and not Generator: numpy promises that its stream never changes.
    random = np.random.RandomState(_SEED)
    low, high = np.quantile(
        np.mean([_resample_means(part, random) for part in parts], axis=0), [0.025, 0.975]
    )
    return Interval(value=value, low=float(low), high=float(high))


def _resample_means(values: NDArray[np.float64], random: np.random.RandomState) -> NDArray[np.float64]:
    """The means of all resamples, some of them at a time."""
    chunk_size = max(1, _MAX_DRAWN // len(values))
    means = [
        values[random.randint(len(values), size=(min(chunk_size, _RESAMPLES - done), len(values)))].mean(
            axis=1
        )
        for done in range(0, _RESAMPLES, chunk_size)
    ]
    return np.concatenate(means)
