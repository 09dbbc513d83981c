"""Additive validation statistics, in one form for sites, networks and the hub.

With differential privacy, values carry noise and may be negative: clipping them at 0 would inflate rare
events.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import not_
from statistics import fmean
from typing import Annotated, Any, Literal, Self, TypeVar

from pydantic import BaseModel, ConfigDict, Field, model_validator

from contracts.api.base import Name, StrictInteger
from contracts.api.statistics import DatasetStatistics
from contracts.digests import Digest
from contracts.task.data import Data, get_label_shares, list_metrics, predicts_risk

MAX_LOG_ODDS = 16.0
MAX_RISK_BINS = 200
LOG_ODDS_DECIMALS = 2
MAX_GENERATED = 32
"""The records of a site for which a language model writes free text."""
MAX_EXTRACTED = 128
"""Likewise for facts, which many records lack, and which are short."""
MAX_PRIVATE_FACTS = 2
"""In a private micro average, a record weighs at most as much as this many facts. The noise grows with it."""
MAX_JSON_FIELDS, JSON_FIELD_PATTERN = 100, r"[^\x00-\x1f]{1,80}"
"""The fields of a JSON completion that get three metrics of their own, such as `dose.f1`."""
SUPPORTED_NUMBERS = "supported_numbers"
"""The share of the numbers in free completions that their references or prompts contain."""
_MAX_METRICS, _MAX_TRIVIAL_PREDICTIONS = 20 + 3 * MAX_JSON_FIELDS, 1000
_PRIVATE_EDGES = (-6, -4, -3, -2.2, -1.5, -0.9, -0.3, 0.3, 0.9, 1.5, 2.2, 3, 4, 6)
"""In log odds, around the task's public prevalence. The outer bins also take what lies beyond them."""
_WIDE_EDGES = (-10, -8, -6.5, -5.2, *_PRIVATE_EDGES[1:-1], 5.2, 6.5, 8, 10)
"""For a task that states no prevalence, so that either label may be rare."""

MetricName = Annotated[str, Field(pattern=rf"^({JSON_FIELD_PATTERN}\.)?[a-z][a-z0-9_]{{0,39}}$")]
Absence = Literal["no reply", "failed", "refused", "outlier"]
"""Why a hospital is missing from a validation. Most of its network's hospitals contradict an outlier."""

_T = TypeVar("_T")
_Total = TypeVar("_Total")
_Count = Annotated[StrictInteger, Field(gt=-(1 << 40), lt=1 << 40)]
_Sites = Annotated[StrictInteger, Field(ge=0, le=10_000)]
_Sum = Annotated[float, Field(gt=-1e100, lt=1e100)]
_Variance = Annotated[float, Field(ge=0, lt=1e100)]
_Text = Annotated[str, Field(min_length=1, max_length=300, pattern=r"^[^\x00]*$")]
_CLOSED = Field(json_schema_extra={"additionalProperties": False})


class _Report(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class RiskBin(_Report):
    """The outcomes of records with similar risks.

    `log_odds` and `spread` are the mean and the standard deviation of their predicted log odds.
    """

    log_odds: Annotated[float, Field(ge=-MAX_LOG_ODDS, le=MAX_LOG_ODDS)]
    spread: Annotated[float, Field(ge=0, le=MAX_LOG_ODDS)] = 0.0
    events: _Count
    non_events: _Count


class TrivialSums(_Report):
    """A metric's numerator for each trivial prediction, such as each label, over the same records.

    A regression predicts the task's `target_mean`, and `residual` sums the targets minus that. It moves the
    prediction to the mean of all hospitals. The variances are those of the noise on each sum.
    """

    numerators: Annotated[
        tuple[_Sum, ...], Field(min_length=1, max_length=_MAX_TRIVIAL_PREDICTIONS, fail_fast=True)
    ]
    residual: _Sum = 0.0
    numerator_variance: _Variance = 0.0
    residual_variance: _Variance = 0.0

    @classmethod
    def total(cls, parts: Sequence[Self | None]) -> "TrivialSums | None":
        """Add up the sums of different patients; None unless all parts have the same predictions."""
        given = [each for each in parts if each]
        if len(given) < len(parts) or len({len(each.numerators) for each in given}) != 1:
            return None
        numerators = tuple(map(math.fsum, zip(*(each.numerators for each in given), strict=True)))
        return cls.model_construct(None, numerators=numerators, **_sum_fields(given, "numerators"))


class MetricSums(_Report):
    """The terms of a metric that is a ratio of sums, such as the correct predictions and all predictions.

    `squares` sums the squared terms of the numerator. The variances are those of the added noise, and
    `covariance` is that between the noise on the numerator and on the denominator.

    Only a micro average, whose denominator counts facts, has `weight_squares`. It sums the squared terms of
    the denominator, and is 0 under privacy, where none exceeds 1.
    """

    numerator: _Sum
    denominator: _Sum
    squares: _Sum
    numerator_variance: _Variance = 0.0
    denominator_variance: _Variance = 0.0
    covariance: _Variance = Field(0.0, exclude_if=not_)
    trivial: TrivialSums | None = Field(None, exclude_if=not_)
    weight_squares: _Variance | None = Field(None, exclude_if=lambda value: value is None)

    @classmethod
    def total(cls, parts: Sequence[Self]) -> "MetricSums":
        """Add up the sums of different patients."""
        # The F1 that a hub has stored before 0.4.0 is a mean over records, and does not add to one of facts.
        micro = [each for each in parts if each.weight_squares is not None]
        sums = _sum_fields(micro, "trivial") if micro else _sum_fields(parts, "trivial", "weight_squares")
        trivial = TrivialSums.total([each.trivial for each in micro or parts])
        return cls.model_construct(None, trivial=trivial, **sums)


class CohortStatistics(_Report):
    """A model's results on a set of patients: `risks` if the task has two labels, or else `metrics`.

    `noise_variance` is that of each count in `risks`. `record_pairs` counts the pairs of records that share a
    patient, which widen the intervals.
    """

    patients: _Count = 0
    records: _Count = 0
    record_pairs: _Count = 0
    risks: Annotated[tuple[RiskBin, ...], Field(max_length=MAX_RISK_BINS, fail_fast=True)] = ()
    metrics: Annotated[dict[MetricName, MetricSums], Field(max_length=_MAX_METRICS), _CLOSED] = {}
    noise_variance: _Variance = 0.0

    @classmethod
    def total(cls, parts: Sequence[Self]) -> "CohortStatistics":
        """Add up the results of different patients. The sum may exceed the limits of a report."""
        return cls.model_construct(
            patients=sum(each.patients for each in parts),
            records=sum(each.records for each in parts),
            record_pairs=sum(each.record_pairs for each in parts),
            risks=merge_bins([each for part in parts for each in part.risks]),
            metrics=_total_by_key((each.metrics for each in parts), MetricSums.total),
            noise_variance=sum(each.noise_variance for each in parts),
        )

    @property
    def has_noise(self) -> bool:
        """Whether the counts and sums carry privacy noise."""
        return any([self.noise_variance, *(each.denominator_variance for each in self.metrics.values())])

    @property
    def design_effect(self) -> float:
        """The factor on variances that counts each patient's records as if they were copies of one."""
        return 1 + 2 * max(0, self.record_pairs) / max(1, self.records)


_Groups = Annotated[dict[_Text, CohortStatistics], Field(max_length=1000), _CLOSED]


class ValidationStatistics(_Report):
    """A model's results at one or more hospitals.

    `test` covers patients who neither trained nor voted, and `subgroups` divides them by column and group.
    `external_sites` counts the `sites` that only validate, all of whose patients are test patients.
    `untested_sites` counts those that have too few to report any.
    """

    sites: _Sites
    external_sites: _Sites = 0
    untested_sites: _Sites = Field(0, exclude_if=not_)
    test: CohortStatistics
    subgroups: Annotated[dict[_Text, _Groups], Field(max_length=8), _CLOSED] = {}

    @model_validator(mode="before")
    @classmethod
    def _ignore_heldout(cls, fields: object) -> object:
        """Read the reports that hubs and nodes stored under 0.2.0. Their `heldout` served to recalibrate."""
        if isinstance(fields, dict):
            return {name: value for name, value in fields.items() if name != "heldout"}
        return fields

    @property
    def tested_sites(self) -> int:
        """The number of hospitals whose patients are in `test`."""
        return max(0, self.sites - self.untested_sites) if self.test.risks or self.test.metrics else 0

    @classmethod
    def total(cls, parts: Sequence[Self]) -> "ValidationStatistics":
        """Add up the results of several hospitals or networks. The sum may exceed the limits of a report."""
        return cls.model_construct(
            sites=sum(each.sites for each in parts),
            external_sites=sum(each.external_sites for each in parts),
            untested_sites=sum(each.sites - each.tested_sites for each in parts),
            test=CohortStatistics.total([each.test for each in parts]),
            subgroups=_total_by_key(
                (each.subgroups for each in parts), lambda each: _total_by_key(each, CohortStatistics.total)
            ),
        )


class NetworkValidation(_Report):
    """A network's report about one model. No other party can verify it.

    `hospitals` has the test results of those that consent to being named. `absent_sites` counts the
    hospitals that are not in `statistics`, by reason. `cohort` describes all records, for the study report.
    """

    task_digest: Digest
    model_digest: Digest
    statistics: ValidationStatistics
    hospitals: Annotated[dict[Name, CohortStatistics], Field(max_length=1000), _CLOSED] = {}
    absent_sites: dict[Absence, _Sites] = {}
    cohort: DatasetStatistics | None = None


def counts_facts(data: Data) -> bool:
    """Return whether a task's main metric is the micro F1 of JSON values, labels or entities."""
    return list_metrics(data)[0] == "f1"


def writes_facts(data: Data) -> bool:
    """Return whether a language model must complete records for that F1."""
    return data.tags.learns_free_text and counts_facts(data)


def count_round_completions(data: Data) -> int:
    """Return the number of records that a language model completes for a round's metric."""
    return MAX_EXTRACTED if writes_facts(data) else 0


def count_completions(data: Data) -> int:
    """Return the number of a site's records that a language model completes for a validation."""
    return MAX_EXTRACTED if counts_facts(data) else MAX_GENERATED


def is_micro_average(data: Data, name: str) -> bool:
    """Return whether a metric weighs each record by its facts, or by the numbers in its completion."""
    if counts_facts(data):
        return name.rpartition(".")[2] in ("f1", "precision", "recall")
    return data.tags.learns_free_text and name == SUPPORTED_NUMBERS


def list_risk_edges(data: Data) -> Sequence[float]:
    """Return the edges of a private task's fixed risk bins, in log odds."""
    if not (shares := get_label_shares(data)):
        return _WIDE_EDGES
    limit = MAX_LOG_ODDS - _PRIVATE_EDGES[-1]
    center = max(-limit, min(limit, math.log(shares[1] / shares[0])))
    return [center + each for each in _PRIVATE_EDGES]


def compute_noise_stds(data: Data, noise_multiplier: float, scores: int) -> tuple[float, float]:
    """Return the noise on a site's counts of all its test patients, and on those of a subgroup.

    The totals get half of the budget, and the subgroup columns share the rest. A patient adds 1 to one count
    of a risk model. Otherwise they add up to 1 to the patients and, in units of its limit, to three sums for
    each of the `scores`.
    """
    std = noise_multiplier * (1 if predicts_risk(data) else math.sqrt(1 + 3 * scores))
    # A new patient can take the place of one in another subgroup among those who get a completion.
    affected_groups = len(data.list_subgroups()) * (2 if data.tags.learns_free_text else 1)
    return std * math.sqrt(2 if affected_groups else 1), std * math.sqrt(2 * affected_groups)


def merge_bins(bins: Sequence[RiskBin]) -> tuple[RiskBin, ...]:
    """Sort bins by risk. Merge those with equal risks, and neighbors until `MAX_RISK_BINS` suffice."""
    width = 10.0**-LOG_ODDS_DECIMALS
    while len({round(each.log_odds / width) for each in bins}) > MAX_RISK_BINS:
        width *= 2
    groups = defaultdict(list)
    for each in bins:
        groups[round(each.log_odds / width)].append(each)
    return tuple(_merge(groups[key]) for key in sorted(groups))


def _merge(bins: Sequence[RiskBin]) -> RiskBin:
    weights = [max(1, each.events + each.non_events) for each in bins]
    mean = fmean([each.log_odds for each in bins], weights)
    variance = fmean([each.spread**2 + (each.log_odds - mean) ** 2 for each in bins], weights)
    return RiskBin.model_construct(
        log_odds=round(mean, LOG_ODDS_DECIMALS),
        spread=round(math.sqrt(variance), LOG_ODDS_DECIMALS),
        events=sum(each.events for each in bins),
        non_events=sum(each.non_events for each in bins),
    )


def _sum_fields(parts: Sequence[_Report], *skipped: str) -> dict[str, Any]:
    names = type(parts[0]).model_fields.keys() - set(skipped)
    return {name: math.fsum(getattr(each, name) for each in parts) for name in names}


def _total_by_key(
    parts: Iterable[Mapping[str, _T]], total: Callable[[Sequence[_T]], _Total]
) -> dict[str, _Total]:
    groups = defaultdict(list)
    for part in parts:
        for key, value in part.items():
            groups[key].append(value)
    return {key: total(values) for key, values in groups.items()}
