"""Stratified losses: the sums that a hospital reports, and the loss that its network computes from them.

A hospital clips each record's loss. If the task's ``loss_weights`` are equal for all strata, it reports one
sum and one count per stratum, and pools the records of strata with too few patients. Otherwise, as in every
classification task, it reports a single sum.

Shapes: B records, S strata (in the order of ``contracts.task.data.get_strata``).
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Self

import numpy as np
from numpy.typing import NDArray

from contracts.task.data import StratumWeights

MAX_LOSS_NATS = 8.0
"""Clip value of one record's loss. Guessing among 1,000 labels, a task's maximum, costs 6.9 nats."""
POOLED_RECORDS_PER_STRATUM = 5
"""The pool holds the rare strata, so it weighs as one stratum for every this many records."""
LOSS_DECIMALS = 2
"""Precision of the losses that leave a hospital. Further digits would only serve as a fingerprint."""


def clip_losses(losses_B: NDArray[np.float64]) -> NDArray[np.float64]:
    """Clip records' losses (nats) to [0, MAX_LOSS_NATS]; a non-finite loss counts as the clip value."""
    return np.where(np.isfinite(losses_B), np.clip(losses_B, 0.0, MAX_LOSS_NATS), MAX_LOSS_NATS)


def average_groups(losses_B: NDArray[np.float64], sizes: Sequence[int]) -> NDArray[np.float64]:
    """Return the mean of each group of consecutive losses, such as a patient's, given the groups' sizes."""
    return np.bincount(np.repeat(range(len(sizes)), sizes), losses_B) / np.array(sizes, dtype=np.float64)


def compute_training_weights(strata_B: NDArray[np.int64], weights: StratumWeights) -> NDArray[np.float64]:
    """Return the loss weight of an example of each stratum, `(S,)`, so that training lowers a vote's loss.

    The mean weight of the examples is 1. As in a vote, a stratum of very few records counts only in part, so
    that no single patient stands for a whole stratum.
    """
    counts_S = np.bincount(strata_B)
    if weights != "equal":
        return np.ones(len(counts_S))
    sizes_S = np.maximum(counts_S, POOLED_RECORDS_PER_STRATUM)
    return len(strata_B) / (float((counts_S / sizes_S).sum()) * sizes_S)


@dataclass(frozen=True)
class StratumSums:
    """One adapter's summed losses and record counts, per stratum and for the pool.

    Attributes:
        loss_sums: Sum of the clipped losses in nats, float64 `(S,)`.
        record_counts: Number of records, `(S,)`. Counts are fractional only after `scale`.
        pooled_loss_sum: Sum of the clipped losses of the pooled records.
        pooled_records: Number of pooled records.
        classified_records: The weight of the task's `heldout_metric`, in records; 0 if it was not measured.
        correct_records: That metric times those records. Neither count enters a loss.
    """

    loss_sums: NDArray[np.float64]
    record_counts: NDArray[np.int64 | np.float64]
    pooled_loss_sum: float = 0.0
    pooled_records: float = 0
    classified_records: float = 0
    correct_records: float = 0

    @classmethod
    def from_losses(
        cls,
        losses_B: NDArray[np.float64],
        strata_B: NDArray[np.int64],
        is_pooled_B: NDArray[np.bool_],
        strata: int,
    ) -> Self:
        """Clip per-record losses to `MAX_LOSS_NATS`, and sum and count them per stratum.

        A stratum is a named subset of the records, such as a specialty.

        Args:
            losses_B: Loss of each record, in nats. One that is not finite counts as the maximum.
            strata_B: Stratum index of each record.
            is_pooled_B: Whether to add the record to one extra sum across strata (the pool) instead of to its
                own stratum, which hides rare strata.
            strata: Number of strata, S.
        """
        cells_B = np.where(is_pooled_B, strata, strata_B)
        sums = np.bincount(cells_B, weights=clip_losses(losses_B), minlength=strata + 1).astype(np.float64)
        counts = np.bincount(cells_B, minlength=strata + 1)
        return cls(sums[:strata], counts[:strata], float(sums[strata]), int(counts[strata]))

    @classmethod
    def zeros(cls, strata: int) -> "StratumSums":
        """Return zero loss sums and record counts for `strata` record subsets, such as specialties."""
        return cls(np.zeros(strata, dtype=np.float64), np.zeros(strata, dtype=np.int64))

    @classmethod
    def total(cls, parts: Sequence["StratumSums"]) -> "StratumSums":
        """Add up several sites' loss sums and record counts, in the given order for reproducibility."""
        total = cls.zeros(len(parts[0].record_counts))
        for part in parts:
            total = cls(
                loss_sums=total.loss_sums + part.loss_sums,
                record_counts=np.add(total.record_counts, part.record_counts),
                pooled_loss_sum=total.pooled_loss_sum + part.pooled_loss_sum,
                pooled_records=total.pooled_records + part.pooled_records,
                classified_records=total.classified_records + part.classified_records,
                correct_records=total.correct_records + part.correct_records,
            )
        return total

    def scale(self, factor: float) -> "StratumSums":
        """Return the sums and counts as if every record counted `factor` times."""
        return StratumSums(
            self.loss_sums * factor,
            self.record_counts.astype(np.float64) * factor,
            self.pooled_loss_sum * factor,
            self.pooled_records * factor,
            self.classified_records * factor,
            self.correct_records * factor,
        )

    @property
    def is_possible(self) -> bool:
        """Whether every sum could be that of the clipped losses of its records."""
        cells = zip(
            (*self.loss_sums, self.pooled_loss_sum), (*self.record_counts, self.pooled_records), strict=True
        )
        return all(0 <= total <= MAX_LOSS_NATS * count for total, count in cells)

    def clip_metric(self) -> Self:
        """Return a copy whose metric lies between 0 and 1, and weighs no more than the losses' records."""
        classified = min(max(0, self.classified_records), self._total_count)
        return replace(
            self, classified_records=classified, correct_records=min(max(0, self.correct_records), classified)
        )

    def rounded(self) -> Self:
        """Return a copy with the loss sums rounded to `LOSS_DECIMALS` decimal places."""
        return replace(
            self,
            loss_sums=self.loss_sums.round(LOSS_DECIMALS),
            pooled_loss_sum=round(self.pooled_loss_sum, LOSS_DECIMALS),
        )

    @property
    def records(self) -> int:
        """The total number of records whose losses were summed."""
        return round(self._total_count)

    @property
    def _total_count(self) -> float:
        return float(self.record_counts.sum(dtype=np.float64)) + self.pooled_records

    def has_group_below(self, min_records: int) -> bool:
        """Return whether any loss sum covers at least one record but fewer than `min_records`."""
        return any(0 < count < min_records for count in (*self.record_counts, self.pooled_records))

    def count_strata(self, min_records: int) -> int:
        """Count the strata (record subsets, such as specialties) with at least `min_records` records."""
        return int((self.record_counts.round() >= min_records).sum())

    def loss_nats(self, min_records: int, weights: StratumWeights = "equal") -> float:
        """Return the loss in nats, macro-averaged over strata (record subsets, such as specialties).

        Strata with fewer than `min_records` records are left out. The pooled records, which are reported
        without a stratum, weigh as one stratum per `POOLED_RECORDS_PER_STRATUM` records. Returns NaN if
        nothing counts. With the weights `examples`, returns the plain mean of all records instead.
        """
        if weights == "examples" and self.records:
            return (float(self.loss_sums.sum()) + self.pooled_loss_sum) / self._total_count
        counted_S = self.record_counts.round() >= max(min_records, 1)
        weight = int(counted_S.sum()) + self.pooled_records / POOLED_RECORDS_PER_STRATUM
        if weight == 0:
            return float("nan")
        means = self.loss_sums[counted_S] / self.record_counts[counted_S]
        return float(means.sum() + self.pooled_loss_sum / POOLED_RECORDS_PER_STRATUM) / weight
