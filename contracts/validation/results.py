"""The metrics of a validated model: overall, by network, by hospital and by subgroup."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Self

from pydantic import Field, model_validator

from contracts.api.base import ResponseModel
from contracts.api.statistics import DatasetStatistics, Exclusion
from contracts.digests import Digest
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.data import Data
from contracts.validation.estimates import Estimate
from contracts.validation.precision import find_imprecise_metrics, plan_test_patients
from contracts.validation.ratios import MAX_RATIO, compute_baselines, divide_sums
from contracts.validation.risks import RiskCurves, RiskTable
from contracts.validation.statistics import (
    MAX_LOG_ODDS,
    Absence,
    CohortStatistics,
    NetworkValidation,
    ValidationStatistics,
)

VALIDATION_FILE = "validation.json"
"""Holds a `Validation` in the folder of a run, or of a download from a hub."""

_MAX_PRINTED_METRICS = 5
_RISK_RANGES = {
    **dict.fromkeys(("auroc", "auprc", "brier"), (0, 1)),
    "oe_ratio": (0, MAX_RATIO),
    "calibration_slope": (-MAX_RATIO, MAX_RATIO),
    **dict.fromkeys(("prevalence", "mean_risk", "accuracy"), (0, 1)),
    "loss_nats": (0, MAX_LOG_ODDS),
}


class CohortResult(ResponseModel):
    """A model's metrics on a set of test patients, the most important one first.

    `metrics` is empty if the patients or events are too few. `baselines` are the metrics of the trivial
    prediction, such as the prevalence, the most frequent label or the mean. Only risks have `events` and
    `curves`. Those of networks, hospitals and subgroups have no `roc` and few other points, because more
    would give their risk bins away.
    """

    patients: int
    records: int
    metrics: dict[str, Estimate]
    events: int | None = None
    baselines: dict[str, float] = Field(default_factory=dict)
    curves: RiskCurves | None = None

    @classmethod
    def compute(
        cls,
        cohort: CohortStatistics,
        is_part: bool = False,
        withheld: Collection[str] = (),
        data: Data | None = None,
    ) -> Self:
        """Compute the metrics of all test patients or, with `is_part`, of some of them.

        `withheld` is the result of `find_imprecise_metrics`. Without the AUROC, risks have no metric at all.
        A baseline that follows from the kind of task needs its `data`.
        """
        patients, records = max(0, cohort.patients), max(0, cohort.records)
        table = RiskTable.from_statistics(cohort)
        if "auroc" in withheld or not cohort.risks:
            metrics = divide_sums(cohort, withheld)
            baselines = compute_baselines(cohort, metrics, data)
            return cls(patients=patients, records=records, metrics=metrics, baselines=baselines)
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
            return CohortResult.compute(
                cohort, cohort is not total.test, withheld, spec.data if spec else None
            )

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
            rows.append(["baseline: the trivial prediction", "", *values])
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
