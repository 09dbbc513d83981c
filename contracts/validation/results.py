"""The metrics of a validated model: overall, by network, by hospital and by subgroup."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from operator import not_
from typing import Self

from pydantic import Field, model_validator
from pydantic.json_schema import SkipJsonSchema

from contracts.api.base import ResponseModel
from contracts.api.models import TrivialComparison
from contracts.api.statistics import DatasetStatistics, Exclusion
from contracts.digests import Digest
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.data import Data
from contracts.validation.estimates import Estimate
from contracts.validation.pooling import Dispute, Pool, choose_main_metric, pool_subgroups
from contracts.validation.precision import find_imprecise_metrics, plan_test_patients
from contracts.validation.ratios import (
    MAX_RATIO,
    compute_baseline_margins,
    compute_baselines,
    divide_sums,
    name_result,
)
from contracts.validation.risks import Recalibration, RiskCurves, RiskTable
from contracts.validation.statistics import (
    MAX_LOG_ODDS,
    Absence,
    CohortStatistics,
    NetworkValidation,
    counts_facts,
)
from contracts.verdict import judge, orient

VALIDATION_FILE = "validation.json"
"""Holds a `Validation` in the folder of a run, or of a download from a hub."""

_MAX_PRINTED_METRICS = 5
_DISPUTES = {
    "left out": "without a report that most networks contradict",
    "unresolved": "the networks disagree, and no majority tells who is right; the first interval spans both",
}
_SCALE_FREE_METRICS = ("auroc", "auprc", "prevalence")
"""A recalibration keeps the order of the patients, and so these."""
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
    would give their risk bins away. `baseline_margins` allow for the noise on `baselines` in a comparison.

    If it `is_micro_f1`, F1, precision and recall count the facts of all records. Before 0.4.0, they were
    means over the records.

    A `dispute` is `left out` if the result lacks a network's report, which most others contradict. It is
    `unresolved` if the result rests on a report that the others contradict, but no majority tells who is
    right. The first metric's interval then also includes the value without that report.
    """

    patients: int
    records: int
    metrics: dict[str, Estimate]
    events: int | None = None
    baselines: dict[str, float] = Field(default_factory=dict)
    baseline_margins: dict[str, float] = Field(default_factory=dict, exclude_if=not_)
    is_micro_f1: bool = Field(False, exclude_if=not_)
    curves: RiskCurves | None = None
    dispute: Dispute | None = Field(None, exclude_if=not_)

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
            if data and counts_facts(data) and "f1" not in metrics:
                # Valid JSON would take its place, in which a model that finds nothing excels.
                metrics = {name: each for name, each in metrics.items() if name == "loss_nats"}
            return cls(
                patients=patients,
                records=records,
                metrics=metrics,
                baselines=compute_baselines(cohort, metrics, data),
                baseline_margins=compute_baseline_margins(cohort),
                is_micro_f1="f1" in metrics and cohort.metrics["f1"].weight_squares is not None,
            )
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

    @property
    def comparison(self) -> TrivialComparison | None:
        """The verdict on the first metric that has a baseline."""
        if (name := next((each for each in self.metrics if each in self.baselines), None)) is None:
            return None
        own, trivial = self.metrics[name], self.baselines[name]
        shift = orient(name, self.baseline_margins.get(name, 0))
        verdict = judge(name, own.value, own.low - shift, own.high - shift, trivial)
        return TrivialComparison(
            metric=name, trivial=trivial, verdict="not clearly better" if own.is_undetermined else verdict
        )

    def with_verdict(self, pool: Pool) -> Self:
        """Return the result of `pool.total` with the checked metric first, and with any dispute about it."""
        name, metrics = name_result(pool.metric), self.metrics
        dispute = "left out" if pool.outlier is not None else None
        if main := metrics.get(name):
            if values := [each.value for each in pool.rivals]:
                ends = {"low": min(main.low, *values), "high": max(main.high, *values)}
                main, dispute = main.model_copy(update=ends), "unresolved"
            metrics = {name: main} | {other: each for other, each in metrics.items() if other != name}
        return self.model_copy(update={"metrics": metrics, "dispute": dispute})


class Influence(ResponseModel):
    """The network whose report moves the main metric most, and that `metric` with and without it.

    `with_it` is null if the report leaves the metric without a value. If `is_left_out`, all pooled results
    are those without it.
    """

    network: str
    metric: str
    with_it: Estimate | None
    without_it: Estimate
    is_left_out: bool

    @classmethod
    def find(cls, pool: Pool) -> Self | None:
        """Return the influence of a pool's outlier, or else the largest, if there is any."""
        if pool.influence is None:
            return None
        network, without_it = pool.influence
        return cls(
            network=network,
            metric=name_result(pool.metric),
            with_it=pool.result,
            without_it=without_it,
            is_left_out=network == pool.outlier,
        )


class NetworkResult(ResponseModel):
    """A model's metrics in one network, and at those of its `sites` that consent to being named."""

    sites: int
    external_sites: int
    untested_sites: int = Field(0, exclude_if=not_)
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
    `untested_sites` counts the `sites` that have too few test patients to report any.
    `cohort` describes all records of the hospitals that it counts. Nobody can verify a report, so no
    prediction depends on this result, and `influence` shows how much of it rests on one network.
    """

    task_digest: Digest
    model_digest: Digest
    sites: int
    external_sites: int
    untested_sites: int = Field(0, exclude_if=not_)
    absent_sites: dict[Absence, int]
    has_noise: bool = False
    overall: CohortResult
    influence: Influence | None = Field(None, exclude_if=not_)
    roles: dict[str, CohortResult] = Field(default_factory=dict)
    networks: dict[str, NetworkResult]
    subgroups: dict[str, dict[str, CohortResult]]
    cohort: CohortCounts | None
    recalibration: SkipJsonSchema[Recalibration | None] = Field(None, exclude_if=not_)
    """The consortium's recalibration in a file of release 0.2.0. No prediction or export applies it."""
    recalibrated: SkipJsonSchema["Validation | None"] = Field(None, exclude_if=not_)
    """The results after `recalibration`, as that release stored them."""

    @model_validator(mode="before")
    @classmethod
    def _separate_recalibrated(cls, fields: object) -> object:
        """Read a recalibrated file of 0.2.0, so that the usual fields describe the model as it predicts.

        That release stored the results without recalibration only for all patients together.
        """
        if not isinstance(fields, dict) or not fields.get("recalibration") or fields.get("recalibrated"):
            return fields
        if not fields.get("before_recalibration"):
            raise ValueError("it has a recalibration, but lacks before_recalibration; download it again")
        stored = cls.model_validate(fields | {"recalibration": None})
        networks = {
            name: each.model_copy(
                update={
                    "result": _keep_scale_free(each.result),
                    "hospitals": _keep_each_scale_free(each.hospitals),
                }
            )
            for name, each in stored.networks.items()
        }
        return fields | {
            "overall": fields["before_recalibration"],
            "networks": networks,
            "subgroups": {
                column: _keep_each_scale_free(groups) for column, groups in stored.subgroups.items()
            },
            "recalibrated": stored,
        }

    @classmethod
    def combine(cls, reports: Mapping[str, NetworkValidation], spec: TaskSpec | None = None) -> Self:
        """Add up the networks' reports, given by name. Raises `ValueError` unless all are about one model.

        A report that most others contradict is left out; see `contracts.validation.pooling`. The sizes that
        `spec` states decide which noisy metrics a result has. Without it, it has all.
        """
        ((task_digest, model_digest),) = {(each.task_digest, each.model_digest) for each in reports.values()}
        data, parts = spec.data if spec else None, {name: each.statistics for name, each in reports.items()}
        metric = choose_main_metric([each.test for each in parts.values()], data)

        def count_sites(names: Collection[str]) -> tuple[int, int]:
            return sum(parts[each].sites for each in names), sum(parts[each].external_sites for each in names)

        def withhold(
            cohort: CohortStatistics, sites: int, external: int, share: float = 1
        ) -> Collection[str]:
            patients = share * plan_test_patients(spec, sites, external)
            return find_imprecise_metrics(data, cohort, patients, sites) if data else ()

        def compute(cohort: CohortStatistics, sites: int, external: int) -> CohortResult:
            return CohortResult.compute(cohort, True, withhold(cohort, sites, external), data)

        def compute_pool(pool: Pool, names: Collection[str], share: float = 1) -> CohortResult:
            withheld = withhold(pool.total, *count_sites(set(names) - {pool.outlier}), share)
            return CohortResult.compute(pool.total, pool is not overall, withheld, data).with_verdict(pool)

        def pool_tests(names: Collection[str]) -> Pool:
            tests = {name: parts[name].test for name in names}
            return Pool(tests, metric, lambda total, own: metric in withhold(total, *count_sites(own)))

        overall = pool_tests(parts)
        counted = {name: each for name, each in parts.items() if name != overall.outlier}
        sites, external_sites = count_sites(counted)
        cohorts = [cohort for name in counted if (cohort := reports[name].cohort) is not None]
        roles = {
            "internal": [name for name, each in counted.items() if not each.external_sites],
            "external": [name for name, each in counted.items() if each.external_sites == each.sites > 0],
        }
        # A network reports one sum, even if only some of its hospitals trained.
        is_separable = all(roles.values()) and sum(map(len, roles.values())) == len(counted)
        return cls(
            task_digest=task_digest,
            model_digest=model_digest,
            sites=sites,
            external_sites=external_sites,
            untested_sites=sum(each.sites - each.tested_sites for each in counted.values()),
            absent_sites=sum((Counter(each.absent_sites) for each in reports.values()), Counter()),
            has_noise=overall.total.has_noise,
            overall=compute_pool(overall, parts),
            influence=Influence.find(overall),
            roles={
                name: compute_pool(pool_tests(each), each) for name, each in roles.items() if is_separable
            },
            networks={
                name: NetworkResult(
                    sites=each.statistics.sites,
                    external_sites=each.statistics.external_sites,
                    untested_sites=each.statistics.sites - each.statistics.tested_sites,
                    absent_sites=each.absent_sites,
                    result=compute(each.statistics.test, *count_sites([name])),
                    hospitals={
                        site: compute(own, 1, each.statistics.external_sites)
                        for site, own in each.hospitals.items()
                    },
                )
                for name, each in reports.items()
            },
            subgroups={
                column: {name: compute_pool(each, counted, 1 / len(groups)) for name, each in groups.items()}
                for column, groups in pool_subgroups(counted, metric).items()
            },
            cohort=CohortCounts.from_source(DatasetStatistics.total(cohorts)) if cohorts else None,
        )

    def count_tested_sites(self, role: str | None = None) -> int:
        """Return the number of hospitals whose patients are in `overall`, or in one of the `roles`."""
        if role not in self.roles:
            return self.sites - self.untested_sites
        outlier = self.influence.network if self.influence and self.influence.is_left_out else None
        return sum(
            each.sites - each.untested_sites
            for name, each in self.networks.items()
            if name != outlier and bool(each.external_sites) == (role == "external")
        )

    def __str__(self) -> str:
        metrics = [
            name
            for index, name in enumerate(self.overall.metrics)
            if index < _MAX_PRINTED_METRICS or (name in self.overall.baselines and not self.overall.curves)
        ]
        rows, mark = [["", "test patients", *map(sanitize_line, metrics)]], "~" if self.has_noise else ""
        for name, result in self._list_cohorts():
            values = (
                f"{mark}{result.metrics[each]:.3f}" if each in result.metrics else "-" for each in metrics
            )
            rows.append([f"{name} (!)" if result.dispute else name, f"{mark}{result.patients:,}", *values])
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
        if (comparison := self.overall.comparison) and comparison.verdict != "better":
            yield sanitize_line(comparison.describe())
        yield f"{self.sites} hospital(s), of which {self.external_sites} only validate; 95% intervals"
        if self.untested_sites:
            yield f"{self.untested_sites} of them reported no test patients, because they have too few"
        if each := self.influence:
            network, with_it = (
                sanitize_line(each.network),
                f"{each.with_it:.3f}" if each.with_it else "no value",
            )
            metric = sanitize_line(each.metric)
            if each.is_left_out:
                yield f"{network} is left out, because most networks contradict it; with it: {with_it}"
            else:
                yield f"without {network}, which moves it most: {metric} {each.without_it:.3f}"
        disputes = {row.dispute for _, row in self._list_cohorts()}
        yield from (f"(!): {text}" for dispute, text in _DISPUTES.items() if dispute in disputes)
        for name, result in self.networks.items():
            for reason, count in result.absent_sites.items():
                yield f"not included: {count} hospital(s) of {sanitize_line(name)} ({reason})"
        if self.has_noise:
            yield "~: with privacy noise, which the intervals include"
        if any(each.is_undetermined for _, row in self._list_cohorts() for each in row.metrics.values()):
            yield "?: the noise hides the value"
        if not self.overall.metrics:
            cause = ", by the task's hospital_size" if self.has_noise else ""
            yield f"too few test patients or events for any metric{cause}: add hospitals that only validate"
        elif any(metrics - each.metrics.keys() for _, each in (self.recalibrated or self)._list_cohorts()):
            yield "-: too few patients or events for a value of its own; those shown count overall"
        if change := self.recalibration:
            yield (
                f"release 0.2.0 recalibrated this model (log odds × {change.slope:.3f} "
                f"{change.intercept:+.3f}), which predictions and exports do not apply"
            )
            yield "-: stored only after that recalibration; see `validation.recalibrated`"


def _keep_scale_free(result: CohortResult) -> CohortResult:
    metrics = {name: each for name, each in result.metrics.items() if name in _SCALE_FREE_METRICS}
    return result.model_copy(update={"metrics": metrics, "curves": None})


def _keep_each_scale_free(results: Mapping[str, CohortResult]) -> dict[str, CohortResult]:
    return {name: _keep_scale_free(each) for name, each in results.items()}
