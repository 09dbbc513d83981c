"""95% confidence intervals for proportions, paired differences and means.

Shapes: B examples.
"""

import numpy as np
from numpy.typing import NDArray
from pydantic import BaseModel, ConfigDict

from contracts.api.confidence_intervals import wilson

_NORMAL_QUANTILE_95 = 1.959963984540054
MIN_RECORDS = 10
"""With fewer values, the coverage of a bootstrap interval is far below 95%."""
_RESAMPLES = 2000
_MAX_DRAWN = 1_000_000
SEED = 20260101


class Interval(BaseModel):
    """An estimate with its 95% confidence interval. The bounds are None if the data is too sparse."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    value: float
    low: float | None
    high: float | None


def wilson_interval(correct_B: NDArray[np.bool_]) -> Interval:
    """Return the proportion of true values, with its Wilson score interval."""
    low, high = wilson(int(correct_B.sum()), len(correct_B))
    return Interval(value=float(correct_B.mean()), low=low, high=high)


def paired_difference_interval(delta_B: NDArray[np.float64]) -> Interval:
    """Return the difference of two paired proportions, with the Bonett-Price (2012) interval.

    The method adds one discordant pair in each direction, so the interval has a width even if all pairs
    agree.

    Args:
        delta_B: The difference for each example: 1, 0 or -1.
    """
    records = len(delta_B) + 2
    middle, discordant = float(delta_B.sum()) / records, (np.count_nonzero(delta_B) + 2) / records
    half_width = _NORMAL_QUANTILE_95 * float(np.sqrt((discordant - middle**2) / records))
    low, high = max(-1.0, middle - half_width), min(1.0, middle + half_width)
    return Interval(value=float(delta_B.mean()), low=low, high=high)


def bootstrap_mean(values_B: NDArray[np.float64], strata_B: NDArray[np.int64] | None = None) -> Interval:
    """Return the mean with a 95% percentile bootstrap interval (Efron 1979), using a fixed seed.

    The bounds are None if there are too few values or they do not vary.

    Args:
        values_B: The value of each example.
        strata_B: The index of the subset (stratum) that each example belongs to. If given, the estimate is
            the mean of the subsets' means, and resampling is done within each subset.
    """
    parts = [values_B] if strata_B is None else [values_B[strata_B == each] for each in np.unique(strata_B)]
    value = float(np.mean([part.mean() for part in parts]))
    if sum(len(part) for part in parts if part.min() < part.max()) < MIN_RECORDS:
        return Interval(value=value, low=None, high=None)
    # NumPy guarantees a stable stream for RandomState, but not for Generator.
    random = np.random.RandomState(SEED)
    low, high = np.quantile(
        np.mean([_resample_means(part, random) for part in parts], axis=0), [0.025, 0.975]
    )
    return Interval(value=value, low=float(low), high=float(high))


def _resample_means(values: NDArray[np.float64], random: np.random.RandomState) -> NDArray[np.float64]:
    """Return the means of all bootstrap resamples, computed in chunks to limit memory."""
    chunk_size = max(1, _MAX_DRAWN // len(values))
    means = [
        values[random.randint(len(values), size=(min(chunk_size, _RESAMPLES - done), len(values)))].mean(
            axis=1
        )
        for done in range(0, _RESAMPLES, chunk_size)
    ]
    return np.concatenate(means)
