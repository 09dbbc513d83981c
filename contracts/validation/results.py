"""The metrics of a validated model: overall, by network, by hospital and by subgroup."""

import math
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Self

from pydantic import Field, model_validator

from contracts.api.base import ResponseModel
from contracts.api.statistics import DatasetStatistics, Exclusion
from contracts.digests import Digest
from contracts.sanitize import sanitize_line
from contracts.validation.estimates import Z_95, Estimate
from contracts.validation.risks import RiskCurves, RiskTable
from contracts.validation.statistics import (
    Absence,
    CohortStatistics,
    MetricSums,
    NetworkValidation,
    ValidationStatistics,
)

VALIDATION_FILE = "validation.json"
"""Holds a `Validation` in the folder of a run, or of a download from a hub."""

_PROPORTIONS = ("c_index", "accuracy", "f1", "exact_match")
_RANKS = {"c_index": -3, "accuracy": -3, "f1": -3, "mse": -2, "chrf": -1, "loss_nats": 1}
"""Sorts the metrics by importance. Others have the rank 0."""
_MAX_PRINTED_METRICS = 5


class CohortResult(ResponseModel):
    """A model's metrics on a set of test patients, the most important one first.

    `metrics` is empty if the patients or events are too few. Only risks have `events`, `curves` and
    `baselines`, which are the metrics of predicting the prevalence. The `curves` of networks, hospitals and
    subgroups have no `roc` and few other points, because more would give their risk bins away.
    """

    patients: int
    records: int
    metrics: dict[str, Estimate]
    events: int | None = None
    baselines: dict[str, float] = Field(default_factory=dict)
    curves: RiskCurves | None = None

    @classmethod
    def compute(cls, cohort: CohortStatistics, *, is_part: bool = False) -> Self:
        """Compute the metrics of all test patients or, with `is_part`, of some of them."""
        patients, records = max(0, cohort.patients), max(0, cohort.records)
        table = RiskTable.from_statistics(cohort)
        if not table.is_informative:
            return cls(patients=patients, records=records, metrics=dict(_divide_sums(cohort)))
        return cls(
            patients=patients,
            records=records,
            metrics={
                **table.compute_metrics(),
                "accuracy": table.compute_accuracy(),
                "loss_nats": table.compute_loss(),
            },
            events=round(table.events),
            baselines=table.compute_baselines(),
            curves=table.compute_curves(is_coarse=is_part),
        )


class NetworkResult(ResponseModel):
    """A model's metrics in one network, and at those of its `sites` that consent to being named."""

    sites: int
    external_sites: int
    absent_sites: dict[Absence, int]
    result: CohortResult
    hospitals: dict[str, CohortResult]


class CohortCounts(ResponseModel):
    """The sum of the networks' `DatasetStatistics`, which may exceed the limits of a single report."""

    sites: int
    records: int
    heldout_records: int
    test_records: int
    excluded: dict[Exclusion, int]
    max_rounding_error: int
    patients: int
    labels: dict[str, int]
    features: dict[str, dict[str, int]]


class Validation(ResponseModel):
    """A model's metrics on the test patients of all networks that have reported. It prints as a table.

    `external_sites` counts the `sites` that only validate. `cohort` describes all records of the hospitals
    that it counts. Nobody can verify a report, so no prediction depends on this result.
    """

    task_digest: Digest
    model_digest: Digest
    sites: int
    external_sites: int
    absent_sites: dict[Absence, int]
    overall: CohortResult
    networks: dict[str, NetworkResult]
    subgroups: dict[str, dict[str, CohortResult]]
    cohort: CohortCounts | None

    @model_validator(mode="before")
    @classmethod
    def _refuse_recalibrated(cls, fields: object) -> object:
        if isinstance(fields, dict) and fields.get("recalibration"):
            raise ValueError(
                "its metrics assume a recalibration by release 0.2.0, which no longer applies: download it "
                "again from an upgraded hub, or delete it"
            )
        return fields

    @classmethod
    def combine(cls, reports: Mapping[str, NetworkValidation]) -> Self:
        """Add up the networks' reports, given by name. Raises `ValueError` unless all are about one model."""
        ((task_digest, model_digest),) = {(each.task_digest, each.model_digest) for each in reports.values()}
        total = ValidationStatistics.total([each.statistics for each in reports.values()])
        cohorts = [each.cohort for each in reports.values() if each.cohort is not None]

        def compute_all(groups: Mapping[str, CohortStatistics]) -> dict[str, CohortResult]:
            return {name: CohortResult.compute(each, is_part=True) for name, each in groups.items()}

        return cls(
            task_digest=task_digest,
            model_digest=model_digest,
            sites=total.sites,
            external_sites=total.external_sites,
            absent_sites=sum((Counter(each.absent_sites) for each in reports.values()), Counter()),
            overall=CohortResult.compute(total.test),
            networks={
                name: NetworkResult(
                    sites=each.statistics.sites,
                    external_sites=each.statistics.external_sites,
                    absent_sites=each.absent_sites,
                    result=CohortResult.compute(each.statistics.test, is_part=True),
                    hospitals=compute_all(each.hospitals),
                )
                for name, each in reports.items()
            },
            subgroups={column: compute_all(groups) for column, groups in total.subgroups.items()},
            cohort=CohortCounts.from_source(DatasetStatistics.total(cohorts)) if cohorts else None,
        )

    def __str__(self) -> str:
        metrics = list(self.overall.metrics)[:_MAX_PRINTED_METRICS]
        rows = [["", "test patients", *metrics]]
        for name, result in self._list_cohorts():
            values = (f"{result.metrics[each]:.3f}" if each in result.metrics else "-" for each in metrics)
            rows.append([name, f"{result.patients:,}", *values])
        if baselines := self.overall.baselines:
            values = (f"{baselines[each]:.3f}" if each in baselines else "" for each in metrics)
            rows.append(["baseline: the prevalence", "", *values])
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = ("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)
        return "\n".join([*lines, "", *self._list_notes()])

    __repr__ = __str__

    def _list_cohorts(self) -> Iterator[tuple[str, CohortResult]]:
        yield "overall", self.overall
        for name, network in self.networks.items():
            yield sanitize_line(name), network.result
            yield from ((f"  {sanitize_line(site)}", each) for site, each in network.hospitals.items())
        for column, groups in self.subgroups.items():
            yield from ((sanitize_line(f"{column}: {group}"), each) for group, each in groups.items())

    def _list_notes(self) -> Iterator[str]:
        yield f"{self.sites} hospital(s), of which {self.external_sites} only validate; 95% intervals"
        for name, network in self.networks.items():
            for reason, count in network.absent_sites.items():
                yield f"not included: {count} hospital(s) of {sanitize_line(name)} ({reason})"
        if not self.overall.metrics:
            yield "too few test patients or events for any metric: add hospitals that only validate"
        elif not all(each.metrics for _, each in self._list_cohorts()):
            yield "-: too few patients or events for a value of its own; they count in the overall ones"


def _divide_sums(cohort: CohortStatistics) -> Iterator[tuple[str, Estimate]]:
    for name in sorted(cohort.metrics, key=lambda name: (_RANKS.get(name, 0), name)):
        sums = cohort.metrics[name]
        if sums.denominator >= 1 + Z_95 * math.sqrt(sums.denominator_variance):
            yield "rmse" if name == "mse" else name, _divide(name, sums, cohort.design_effect)


def _divide(name: str, sums: MetricSums, design_effect: float) -> Estimate:
    value, trials = max(0.0, sums.numerator / sums.denominator), sums.denominator / design_effect
    noise = (sums.numerator_variance + value**2 * sums.denominator_variance) / sums.denominator**2
    if name in _PROPORTIONS:
        return Estimate.from_proportion(
            value, math.sqrt(max(0, value * (1 - value)) / trials + noise), trials
        )
    if name == "oe_ratio":
        # The events are a Poisson count, whose variance is not 0 even if none was observed.
        variance = max(1, sums.numerator) / sums.denominator
    else:
        variance = max(0, sums.squares / sums.denominator - value**2)
    mean, power = (
        Estimate.from_normal(value, math.sqrt(variance / trials + noise)),
        0.5 if name == "mse" else 1,
    )
    limit = 100 if name == "chrf" else math.inf
    return Estimate(**{key: min(limit, max(0, each)) ** power for key, each in mean})
