"""The metrics of a validated model: overall, by network, by hospital and by subgroup."""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Self

from pydantic import Field, model_validator

from contracts.api.base import ResponseModel
from contracts.api.statistics import DatasetStatistics, Exclusion
from contracts.digests import Digest
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.data import EXTRACTION_METRICS
from contracts.validation.estimates import Z_95, Estimate
from contracts.validation.precision import find_imprecise_metrics, plan_test_patients
from contracts.validation.risks import RiskCurves, RiskTable
from contracts.validation.statistics import (
    MAX_LOG_ODDS,
    Absence,
    CohortStatistics,
    MetricSums,
    NetworkValidation,
    ValidationStatistics,
)

VALIDATION_FILE = "validation.json"
"""Holds a `Validation` in the folder of a run, or of a download from a hub."""

_LIMITS = {"c_index": 1, "accuracy": 1, "truncated": 1, "chrf": 100} | dict.fromkeys(EXTRACTION_METRICS, 1)
_RANKS = {"c_index": -3, "accuracy": -3, "f1": -3, "mse": -2, "valid_json": -2, "chrf": -1, "loss_nats": 1}
"""Sorts the metrics by importance. Others have the rank 0."""
_MAX_PRINTED_METRICS = 5
_MAX_RATIO = 100
"""Stands for infinity, which JSON lacks, in the range of a ratio or a slope."""
_RISK_RANGES = {
    **dict.fromkeys(("auroc", "auprc", "brier"), (0, 1)),
    "oe_ratio": (0, _MAX_RATIO),
    "calibration_slope": (-_MAX_RATIO, _MAX_RATIO),
    **dict.fromkeys(("prevalence", "mean_risk", "accuracy"), (0, 1)),
    "loss_nats": (0, MAX_LOG_ODDS),
}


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
    def compute(cls, cohort: CohortStatistics, is_part: bool = False, withheld: Collection[str] = ()) -> Self:
        """Compute the metrics of all test patients or, with `is_part`, of some of them.

        `withheld` is the result of `find_imprecise_metrics`. Without the AUROC, risks have no metric at all.
        """
        patients, records = max(0, cohort.patients), max(0, cohort.records)
        table = RiskTable.from_statistics(cohort)
        if "auroc" in withheld or not cohort.risks:
            return cls(patients=patients, records=records, metrics=dict(_divide_sums(cohort, withheld)))
        # Leaving out what the noise hides would select the lucky draws.
        ranges = _RISK_RANGES if cohort.noise_variance else {}
        metrics = {name: Estimate.from_range(*each) for name, each in ranges.items()}
        if table.has_both_outcomes:
            metrics |= table.compute_metrics()
            metrics |= {"accuracy": table.compute_accuracy(), "loss_nats": table.compute_loss()}
        metrics = {name: each for name, each in metrics.items() if name not in withheld}
        if not table.has_both_outcomes:
            return cls(patients=patients, records=records, metrics=metrics)
        return cls(
            patients=patients,
            records=records,
            metrics=metrics,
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

    `external_sites` counts the `sites` that only validate. If they are in networks of their own, `roles` has
    the `internal` and the `external` results. With `has_noise`, every count and metric carries privacy noise.
    `cohort` describes all records of the hospitals that it counts. Nobody can verify a report, so no
    prediction depends on this result.
    """

    task_digest: Digest
    model_digest: Digest
    sites: int
    external_sites: int
    absent_sites: dict[Absence, int]
    has_noise: bool = False
    overall: CohortResult
    roles: dict[str, CohortResult] = Field(default_factory=dict)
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
    def combine(cls, reports: Mapping[str, NetworkValidation], spec: TaskSpec | None = None) -> Self:
        """Add up the networks' reports, given by name. Raises `ValueError` unless all are about one model.

        The sizes that `spec` states decide which noisy metrics a result has. Without it, it has all.
        """
        ((task_digest, model_digest),) = {(each.task_digest, each.model_digest) for each in reports.values()}
        total = ValidationStatistics.total(parts := [each.statistics for each in reports.values()])
        cohorts = [each.cohort for each in reports.values() if each.cohort is not None]

        def compute(cohort: CohortStatistics, sites: int, external: int, share: float = 1) -> CohortResult:
            patients = share * plan_test_patients(spec, sites, external)
            withheld = find_imprecise_metrics(spec.data, cohort, patients, sites) if spec else ()
            return CohortResult.compute(cohort, cohort is not total.test, withheld)

        def compute_test(statistics: ValidationStatistics) -> CohortResult:
            return compute(statistics.test, statistics.sites, statistics.external_sites)

        roles = {
            "internal": [each for each in parts if not each.external_sites],
            "external": [each for each in parts if each.external_sites == each.sites > 0],
        }
        # A network reports one sum, even if only some of its hospitals trained.
        is_separable = all(roles.values()) and sum(map(len, roles.values())) == len(parts)
        totals = {name: ValidationStatistics.total(each) for name, each in roles.items() if is_separable}
        return cls(
            task_digest=task_digest,
            model_digest=model_digest,
            sites=total.sites,
            external_sites=total.external_sites,
            absent_sites=sum((Counter(each.absent_sites) for each in reports.values()), Counter()),
            has_noise=total.test.has_noise,
            overall=compute_test(total),
            roles={name: compute_test(each) for name, each in totals.items()},
            networks={
                name: NetworkResult(
                    sites=each.statistics.sites,
                    external_sites=each.statistics.external_sites,
                    absent_sites=each.absent_sites,
                    result=compute_test(each.statistics),
                    hospitals={
                        site: compute(own, 1, each.statistics.external_sites)
                        for site, own in each.hospitals.items()
                    },
                )
                for name, each in reports.items()
            },
            subgroups={
                column: {
                    name: compute(each, total.sites, total.external_sites, 1 / len(groups))
                    for name, each in groups.items()
                }
                for column, groups in total.subgroups.items()
            },
            cohort=CohortCounts.from_source(DatasetStatistics.total(cohorts)) if cohorts else None,
        )

    def __str__(self) -> str:
        metrics = list(self.overall.metrics)[:_MAX_PRINTED_METRICS]
        rows, mark = [["", "test patients", *map(sanitize_line, metrics)]], "~" if self.has_noise else ""
        for name, result in self._list_cohorts():
            values = (
                f"{mark}{result.metrics[each]:.3f}" if each in result.metrics else "-" for each in metrics
            )
            rows.append([name, f"{mark}{result.patients:,}", *values])
        if baselines := self.overall.baselines:
            values = (f"{mark}{baselines[each]:.3f}" if each in baselines else "" for each in metrics)
            rows.append(["baseline: the prevalence", "", *values])
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = ("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)
        return "\n".join([*lines, "", *self._list_notes(metrics)])

    __repr__ = __str__

    def _list_cohorts(self) -> Iterator[tuple[str, CohortResult]]:
        yield "overall", self.overall
        yield from ((f"  {role} validation", each) for role, each in self.roles.items())
        for name, network in self.networks.items():
            yield sanitize_line(name), network.result
            yield from ((f"  {sanitize_line(site)}", each) for site, each in network.hospitals.items())
        for column, groups in self.subgroups.items():
            yield from ((sanitize_line(f"{column}: {group}"), each) for group, each in groups.items())

    def _list_notes(self, metrics: Collection[str]) -> Iterator[str]:
        yield f"{self.sites} hospital(s), of which {self.external_sites} only validate; 95% intervals"
        for name, network in self.networks.items():
            for reason, count in network.absent_sites.items():
                yield f"not included: {count} hospital(s) of {sanitize_line(name)} ({reason})"
        if self.has_noise:
            yield "~: with privacy noise, which the intervals include"
        if any(each.is_undetermined for _, row in self._list_cohorts() for each in row.metrics.values()):
            yield "?: the noise hides the value"
        if not self.overall.metrics:
            cause = ", by the task's hospital_size" if self.has_noise else ""
            yield f"too few test patients or events for any metric{cause}: add hospitals that only validate"
        elif any(metrics - each.metrics.keys() for _, each in self._list_cohorts()):
            yield "-: too few patients or events for a value of its own; they count in the overall ones"


def _rank(name: str) -> tuple[bool, int, str]:
    """Put the metrics of single JSON fields last."""
    return "." in name, _RANKS.get(name, 0), name


def _divide_sums(cohort: CohortStatistics, withheld: Collection[str]) -> Iterator[tuple[str, Estimate]]:
    for name in sorted(cohort.metrics.keys() - withheld, key=_rank):
        if estimate := _divide(name, cohort.metrics[name], cohort.design_effect):
            yield "rmse" if name == "mse" else name, estimate


def _divide(name: str, sums: MetricSums, design_effect: float) -> Estimate | None:
    """Return a ratio with Fieller's interval; None if exact sums leave it without a possible value."""
    size, limit = sums.denominator, _LIMITS.get(name.rpartition(".")[2], math.inf)
    power = 0.5 if name == "mse" else 1
    if size < 1 + Z_95 * math.sqrt(sums.denominator_variance) or (sums.numerator < 0 and limit == math.inf):
        if not sums.denominator_variance:
            return None
        # A score's noise is in proportion to the limit at which sites clip it.
        clipped = min(limit, math.sqrt(sums.numerator_variance / sums.denominator_variance))
        return Estimate.from_range(0, _MAX_RATIO if name == "oe_ratio" else clipped**power)
    constant, linear, quadratic = sums.numerator_variance, 0.0, sums.denominator_variance
    # The variance of a count follows from the ratio under test, as in Wilson's interval, so it is never 0.
    if limit == 1:
        linear, quadratic = design_effect * size, quadratic - design_effect * size
    elif name == "oe_ratio":
        linear = design_effect * size
    else:
        constant += design_effect * max(0, sums.squares - sums.numerator**2 / size)
    found = Estimate.from_quotient(
        min(max(0, sums.numerator), limit * size), size, (constant, linear, quadratic)
    )
    value, low, high = (min(limit, max(0, each)) ** power for each in (found.value, found.low, found.high))
    return Estimate(value=value, low=low, high=high)
