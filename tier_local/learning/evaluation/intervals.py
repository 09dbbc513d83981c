"""95% confidence intervals from resampling patients, because one patient's records are correlated.

Shapes: R the test set itself, followed by its resamples.
"""

import math
from collections.abc import Hashable, Iterator, Sequence

import numpy as np
from numpy.typing import NDArray
from scipy.special import ndtr, stdtrit

from contracts.validation.estimates import wilson
from tier_local.learning.evaluation.results import Interval

MIN_PATIENTS = 10
"""With fewer, the coverage of a bootstrap interval is far below 95%."""
RESAMPLES = 1000
_MIN_DEFINED_FRACTION = 0.95
_NORMAL_QUANTILE = 1.96
_SEED = 20260101


class PatientBootstrap:
    """A cluster bootstrap. Every iteration yields the same resamples, so differences of models are paired.

    Args:
        patients: Each record's patient. A record with None counts as a patient of its own.
        resample: False yields only the test set itself, and gives no bounds.
    """

    def __init__(self, patients: Sequence[Hashable | None], *, resample: bool = True) -> None:
        numbers: dict[Hashable, int] = {}
        keys = (object() if patient is None else patient for patient in patients)
        self._owners = np.array([numbers.setdefault(key, len(numbers)) for key in keys])
        self.patients, self._resample = len(numbers), resample
        # Kish's effective sample size if each patient's records were identical.
        self._min_sample_size = len(patients) ** 2 / float(np.square(np.bincount(self._owners)).sum())

    def __len__(self) -> int:
        return 1 + (RESAMPLES if self._resample and self.patients >= MIN_PATIENTS else 0)

    def __iter__(self) -> Iterator[NDArray[np.int64]]:
        """Yield the indices of all records, and then those of each resample."""
        indices = np.arange(len(self._owners))
        yield indices
        # NumPy guarantees a stable stream for RandomState, but not for Generator.
        random = np.random.RandomState(_SEED)
        for _ in range(len(self) - 1):
            draws = np.bincount(random.randint(self.patients, size=self.patients), minlength=self.patients)
            yield indices.repeat(draws[self._owners])

    def summarize(self, values_R: NDArray[np.float64]) -> Interval:
        """Return a metric with its expanded percentile interval (arXiv:1411.5279).

        The plain percentile interval is too narrow for few patients. There are no bounds if the metric does
        not vary, or is undefined in many resamples.
        """
        defined = values_R[1:][np.isfinite(values_R[1:])]
        if len(defined) < _MIN_DEFINED_FRACTION * len(values_R) or _is_constant(defined):
            return Interval(value=values_R[0], low=None, high=None)
        tail = ndtr(-self._critical_value)
        low, high = np.quantile(defined, [tail, 1 - tail])
        return Interval(value=values_R[0], low=low, high=high)

    def summarize_proportion(self, values_R: NDArray[np.float64]) -> Interval:
        """Return a fraction of the records, with the Wilson interval at its effective sample size.

        Unlike percentiles, this holds near 0 and 1 (Korn and Graubard 1998). If resampling cannot measure the
        correlation, a patient's records count as one.
        """
        value, size = float(values_R[0]), self._min_sample_size
        if not _is_constant(values_R):
            size = min(max(size, value * (1 - value) / self._estimate_variance(values_R)), len(self._owners))
        low, high = wilson(value * size, size)
        return Interval(value=value, low=low, high=high)

    def summarize_proportion_difference(self, values_R: NDArray[np.float64]) -> Interval:
        """Return the difference of two models' fractions, with the interval of Bonett and Price (2012).

        It adds one patient in favour of each model, so that a few disagreements are not significant.
        """
        value, size = float(values_R[0]), self._min_sample_size
        if self.patients < MIN_PATIENTS:
            return Interval(value=value, low=None, high=None)
        squares = size * (size * self._estimate_variance(values_R) + value**2) + 2
        middle = size * value / (size + 2)
        half_width = _NORMAL_QUANTILE * math.sqrt((squares / (size + 2) - middle**2) / (size + 2))
        return Interval(value=value, low=max(-1, middle - half_width), high=min(1, middle + half_width))

    def _estimate_variance(self, values_R: NDArray[np.float64]) -> float:
        """Return the resamples' variance, widened so that the normal quantile applies."""
        return float(values_R[1:].var()) * (self._critical_value / _NORMAL_QUANTILE) ** 2

    @property
    def _critical_value(self) -> float:
        """Student's 97.5% quantile, corrected for the bootstrap's underestimate of the variance."""
        return math.sqrt(self.patients / (self.patients - 1)) * float(stdtrit(self.patients - 1, 0.975))


def _is_constant(values: NDArray[np.float64]) -> bool:
    return np.allclose(values, values[0], rtol=1e-9, atol=1e-12)
