"""Pools reports that nobody can verify, so that a single one cannot decide the main metric.

A report *supports* a result that lies within its own 95% interval, widened by a margin: a factor of 2 in an
error or in the odds of a proportion, and at least 0.05 of a proportion. Reports are added up as they are,
unless most of them contradict the sum:

* If leaving out one report, which is itself an outlier, gives a result that most support, it is left out.
* Otherwise, and always with two reports, nothing tells which is false. The result is then disputed.

Of three or more, it is also disputed if one report moves it beyond the others' result by a narrower margin.

Capping the stated sizes, as training does, would change every honest result of unequal networks. It would
also not limit an error, of which one small report can state any amount.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate
from statistics import median
from typing import Literal

from contracts.task.data import Data, is_builtin_kind, list_metrics, predicts_risk
from contracts.validation.estimates import Estimate
from contracts.validation.ratios import divide_sums, get_limit, name_result, rank_metric
from contracts.validation.risks import RiskTable
from contracts.validation.statistics import CohortStatistics, ValidationStatistics

MAX_FACTOR, MIN_MARGIN = 2.0, 0.05
MAX_SHIFT_FACTOR = 1.25
"""The narrower margin. Honest networks differ by more, but seldom move the sum of the others that far."""
_MIN_REPORTS = 3

Dispute = Literal["left out", "unresolved"]
"""Whether a result leaves out a report that the others contradict, or rests on one that none can confirm."""


@dataclass(frozen=True, eq=False)
class Pool:
    """The reports of several networks, or of a network's hospitals, about the same kind of patients.

    Attributes:
        reports: By their senders' names.
        metric: The sum that is checked; see `choose_main_metric`.
        is_withheld: Whether the task's sizes leave the sum of these senders without that metric.
        for_round: As in `divide_sums`.
    """

    reports: Mapping[str, CohortStatistics]
    metric: str
    is_withheld: Callable[[CohortStatistics, Collection[str]], bool] = lambda *_: False
    for_round: bool = False

    @cached_property
    def outlier(self) -> str | None:
        """The sender whose report is left out."""
        if len(self._senders) < _MIN_REPORTS:
            return None
        witnesses = [each for each in self._own.values() if each]
        if not self._is_majority(sum(not self._supports(each, self.result) for each in witnesses)):
            return None
        middle = median(each.value for each in witnesses)
        distances = {
            name: abs(others.value - middle)
            for name, others in self._without.items()
            # Unlike case mix can lift a pooled AUROC above that of every report.
            if others
            and self._is_confirmed(others)
            and not (self.result and self._is_confirmed(self._own[name]))
        }
        return min(distances, key=distances.__getitem__, default=None)

    @cached_property
    def total(self) -> CohortStatistics:
        """The sum of the reports that count."""
        total = CohortStatistics.total([each for name, each in self.reports.items() if name != self.outlier])
        # Risks that one report has added would take the place of all other metrics.
        return total if self.metric == "auroc" else total.model_copy(update={"risks": ()})

    @cached_property
    def result(self) -> Estimate | None:
        """The metric of all reports, including any outlier; None if it has no value."""
        return self._measure_sum(CohortStatistics.total(list(self.reports.values())), self.reports)

    @cached_property
    def influence(self) -> tuple[str, Estimate] | None:
        """The sender whose report is left out or moves the metric most, and the metric of the others."""
        found = {name: each for name, each in self._without.items() if each}
        if self.outlier is not None:
            return self.outlier, found[self.outlier]
        if result := self.result:
            return max(found.items(), key=lambda each: abs(each[1].value - result.value), default=None)
        # Of many noisy sums that may have a value, this would pick the luckiest.
        if len(self._senders) >= _MIN_REPORTS and sum(each.has_noise for each in self.reports.values()) > 1:
            return None
        return min(found.items(), key=lambda each: each[1].high - each[1].low, default=None)

    @cached_property
    def rivals(self) -> list[Estimate]:
        """The results of all but one report that contradict `result`, unless a majority prefers that."""
        if self.outlier is not None or not (result := self.result):
            return []
        # A report whose interval is wide enough to support both decides nothing.
        backers = [each for each in self._own.values() if each and self._supports(each, result)]
        factor = MAX_SHIFT_FACTOR if len(self._senders) >= _MIN_REPORTS else MAX_FACTOR
        return [
            rival
            for rival in self._without.values()
            if rival
            and not self._supports(rival, _to_point(result), factor)
            and not self._is_majority(sum(not self._supports(each, _to_point(rival)) for each in backers))
        ]

    @cached_property
    def _senders(self) -> list[str]:
        return [name for name, each in self.reports.items() if each != CohortStatistics()]

    @cached_property
    def _own(self) -> dict[str, Estimate | None]:
        return {name: self._measure(self.reports[name]) for name in self._senders}

    @cached_property
    def _without(self) -> dict[str, Estimate | None]:
        """The metric without each report. Running sums keep the time linear in the number of reports."""
        if len(self._senders) < 2:
            return {}
        parts = [self.reports[name] for name in self._senders]
        before, after = (
            list(accumulate(each, lambda *pair: CohortStatistics.total(pair), initial=CohortStatistics()))
            for each in (parts[:-1], parts[:0:-1])
        )
        return {
            name: self._measure_sum(CohortStatistics.total(pair), self.reports.keys() - {name})
            for name, *pair in zip(self._senders, before, reversed(after), strict=True)
        }

    def _measure_sum(self, cohort: CohortStatistics, senders: Collection[str]) -> Estimate | None:
        return None if self.is_withheld(cohort, senders) else self._measure(cohort)

    def _measure(self, cohort: CohortStatistics) -> Estimate | None:
        if self.metric == "auroc" and not self.for_round:
            table = RiskTable.from_statistics(cohort)
            return table.compute_discrimination()["auroc"] if table.has_both_outcomes else None
        others = cohort.metrics.keys() - {self.metric}
        found = divide_sums(cohort, others, for_round=self.for_round).get(name_result(self.metric))
        return None if found is None or found.is_undetermined else found

    def _is_majority(self, count: int) -> bool:
        # A report that is too small for a value abstains. A noisy one does not, or the luckiest would decide.
        voters = sum(bool(own) or self.reports[name].has_noise for name, own in self._own.items())
        return count > max(1, voters / 2)

    def _is_confirmed(self, result: Estimate | None) -> bool:
        return self._is_majority(sum(self._supports(each, result) for each in self._own.values() if each))

    def _supports(self, own: Estimate, result: Estimate | None, factor: float = MAX_FACTOR) -> bool:
        if result is None:
            return False
        if math.isinf(limit := get_limit(self.metric)):
            return own.low / factor <= result.low and result.high <= own.high * factor
        low, high = 1 - _add_margin(1 - own.low / limit, factor), _add_margin(own.high / limit, factor)
        return low * limit <= result.low and result.high <= high * limit


def pool_subgroups(reports: Mapping[str, ValidationStatistics], metric: str) -> dict[str, dict[str, Pool]]:
    """Return a pool for each subgroup, by column, because a report can be false in only one of them."""
    groups = defaultdict[str, defaultdict[str, dict[str, CohortStatistics]]](lambda: defaultdict(dict))
    for sender, report in reports.items():
        for column, own in report.subgroups.items():
            for name, each in own.items():
                groups[column][name][sender] = each
    return {
        column: {name: Pool(each, metric) for name, each in own.items()} for column, own in groups.items()
    }


def choose_main_metric(reports: Collection[CohortStatistics], data: Data | None) -> str:
    """Return the sum behind the headline: the task's own, or else the first that half of the reports have."""
    names = [{"auroc"} if each.risks else set(each.metrics) for each in reports if each.risks or each.metrics]
    if data and (predicts_risk(data) or is_builtin_kind(data.kind)):
        main, *_ = list_metrics(data)
        # Too few records may have had a completion.
        if any(main in each for each in names):
            return main
    shared = [name for name in set().union(*names) if 2 * sum(name in each for each in names) >= len(names)]
    return min(shared, key=lambda name: (name != "auroc", rank_metric(name)), default="auroc")


def _to_point(result: Estimate) -> Estimate:
    return Estimate(value=result.value, low=result.value, high=result.value)


def _add_margin(share: float, factor: float) -> float:
    return max(share + MIN_MARGIN, factor * share / (1 + (factor - 1) * share))
