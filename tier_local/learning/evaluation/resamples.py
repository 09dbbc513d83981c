"""Metrics on the resamples of a test set, and the paired differences between models.

Shapes: R the test set itself, followed by its resamples.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np
from numpy.typing import NDArray

from tier_local.learning.data.records import Record
from tier_local.learning.evaluation.intervals import PatientBootstrap
from tier_local.learning.evaluation.results import Interval


@dataclass(frozen=True, eq=False)
class ResampledMetric:
    """One model's values of a metric, `(R,)`, and the number of records that it covers."""

    values: NDArray[np.float64]
    bootstrap: PatientBootstrap
    records: int

    def compare(self, reference: Self, *, is_proportion: bool) -> tuple[Interval, Interval]:
        """Return the metric, and its difference from that of another model on the same resamples."""
        summarize = compare = self.bootstrap.summarize
        # A plugin may report its accuracy in percent.
        if is_proportion and np.max([self.values, reference.values]) <= 1:
            summarize = self.bootstrap.summarize_proportion
            compare = self.bootstrap.summarize_proportion_difference
        return summarize(self.values), compare(self.values - reference.values)


@dataclass(frozen=True, eq=False)
class Resamples:
    """All that one evaluation has resampled.

    Attributes:
        records: The test records that its task could use.
        metrics: By model, and then by name.
        proportions: The names of the metrics that are fractions of the records.
    """

    records: Sequence[Record]
    metrics: Mapping[str, Mapping[str, ResampledMetric]]
    proportions: Collection[str]

    def has_same_records(self, other: Self) -> bool:
        """Return whether two tasks have read the same records of the same data."""
        return [each.identity for each in self.records] == [each.identity for each in other.records]

    def subtract(self, model: str, other: Self, reference: str) -> dict[str, Interval]:
        """Return a model's differences from a model of any evaluation that has the same records."""
        own, others = self.metrics[model], other.metrics[reference]
        return {
            name: each.compare(others[name], is_proportion=name in self.proportions)[1]
            for name, each in own.items()
            if own is not others and name in others and each.records == others[name].records
        }
