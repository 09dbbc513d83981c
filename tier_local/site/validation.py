"""A site's part of a validation: a model's results on its test patients, in a form that adds up.

Whether a record counts never depends on its outcome. Suppressing the cells with few events would drop the
very patients whom a model of a rare event is about.
"""

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import groupby, pairwise
from statistics import fmean, pstdev
from typing import TYPE_CHECKING

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.data import Data, predicts_risk
from contracts.task.privacy import DifferentialPrivacy
from contracts.validation.statistics import (
    LOG_ODDS_DECIMALS,
    MAX_GENERATED,
    MAX_LOG_ODDS,
    CohortStatistics,
    MetricSums,
    RiskBin,
    ValidationStatistics,
    compute_noise_stds,
    list_risk_edges,
    merge_bins,
)
from tier_local.learning.data.records import Record
from tier_local.learning.data.subgroups import assign_subgroups
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.training.task_model import LOG_ODDS, ProgressCallback, Scores
from tier_local.privacy.noise import sample_gaussian
from tier_local.site.records import SiteDataset

if TYPE_CHECKING:
    from tier_local.site.workers.remote_learner import AnyLearner

MAX_RECORDS_PER_PATIENT = 8
"""So that no patient dominates a sum. A private task takes one."""
_BIN_GROWTH = 0.15
"""A bin's size relative to the records beyond it. The extreme risks matter most, and get the finest bins."""
_MAX_SCORE = 1e30


@dataclass(frozen=True, eq=False)
class ScoredRecord:
    """A record with all that a validation needs of it, so that summing runs none of a plugin's code.

    Attributes:
        patient: Identifies its patient, or else its copies.
        has_event: Whether it has the second of two labels.
        groups: Its subgroup, by column.
        scores: The model's results. None of them is NaN.
    """

    patient: bytes
    has_event: bool
    groups: Mapping[str, str]
    scores: Scores


Cohort = Sequence[ScoredRecord]


def score_records(
    spec: TaskSpec, learner: "AnyLearner", adapter: Tensors, dataset: SiteDataset, progress: ProgressCallback
) -> Cohort:
    """Run a model on some records of every patient. It gets no label offsets, as in the shared export."""

    def identify(record: Record) -> bytes:
        return record.get_unit_id(
            spec.privacy.unit if spec.privacy else "patient" if record.patient else "record"
        )

    def run(start: int, stop: int, *, generate: bool) -> Sequence[Scores]:
        examples = [dataset.examples[index] for index in chosen[start:stop]]
        return learner.score(adapter, examples, lambda done, _: progress(start + done, len(chosen)), generate)

    records, taken, chosen = dataset.records, Counter[bytes](), []
    # By hash, because files are often sorted by time or by outcome.
    for index in sorted(range(len(records)), key=lambda at: sha256(records[at].identity.encode()).digest()):
        taken[patient := identify(records[index])] += 1
        # Equal rows without a patient have equal outcomes, so a limit would drop mostly the common one.
        limit = 1 if spec.privacy else MAX_RECORDS_PER_PATIENT if records[index].patient else math.inf
        if taken[patient] <= limit:
            chosen.append(index)
    results = [*run(0, MAX_GENERATED, generate=True), *run(MAX_GENERATED, len(chosen), generate=False)]
    return [
        ScoredRecord(identify(record), record.stratum == 1, assign_subgroups(spec.data, record), scores)
        for record, scores in zip((records[index] for index in chosen), results, strict=True)
        if LOG_ODDS in scores or not predicts_risk(spec.data)
    ]


def summarize_in_groups(kind: AnyKind, test: Cohort, min_patients: int) -> ValidationStatistics:
    """Sum the results so that every value describes `min_patients` or more."""
    # Only some records may have a score, and its subgroups must not isolate a few of those either.
    shown = {
        name: dict(_suppress_subgroups(kind.data, _select_scored(test, name), min_patients))
        for name in (() if predicts_risk(kind.data) else kind.list_scores())
    }

    def summarize(cohort: Cohort, scores: Iterable[str] = shown) -> CohortStatistics:
        if (patients := _count_patients(cohort)) < min_patients:
            return CohortStatistics()
        groups = _group_by_risk(cohort, min_patients) if predicts_risk(kind.data) else []
        metrics = {
            name: _round_sums(kind.sum_scores(name, [each.scores for each in own], _MAX_SCORE))
            for name in scores
            if _count_patients(own := _select_scored(cohort, name)) >= min_patients
        }
        sizes = Counter(each.patient for each in cohort).values()
        return CohortStatistics(
            patients=patients,
            records=len(cohort),
            record_pairs=sum(math.comb(min(each, MAX_RECORDS_PER_PATIENT), 2) for each in sizes),
            risks=merge_bins(list(map(_build_bin, groups))),
            metrics=metrics,
        )

    subgroups = {
        column: {
            name: summarize(each, [score for score in shown if shown[score][column][name]])
            for name, each in groups.items()
        }
        for column, groups in _suppress_subgroups(kind.data, test, min_patients)
    }
    return ValidationStatistics(sites=1, test=summarize(test), subgroups=subgroups)


def summarize_privately(kind: AnyKind, test: Cohort, settings: DifferentialPrivacy) -> ValidationStatistics:
    """Sum the results of one record per patient, with Gaussian noise."""
    std, group_std = compute_noise_stds(
        kind.data, settings.validation_noise_multiplier, len(_list_bounded_scores(kind))
    )
    summarize = _count_with_noise if predicts_risk(kind.data) else _sum_with_noise
    return ValidationStatistics(
        sites=1,
        test=summarize(kind, test, std),
        subgroups={
            column: {name: summarize(kind, each, group_std) for name, each in groups.items()}
            for column, groups in _divide(kind.data, test)
        },
    )


def _list_bounded_scores(kind: AnyKind) -> dict[str, float]:
    return {name: limit for name, limit in kind.list_scores().items() if math.isfinite(limit)}


def _select_scored(cohort: Cohort, name: str) -> Cohort:
    return [each for each in cohort if name in each.scores]


def _divide(data: Data, cohort: Cohort) -> Iterator[tuple[str, dict[str, Cohort]]]:
    for column, names in data.list_subgroups().items():
        yield column, {name: [each for each in cohort if each.groups.get(column) == name] for name in names}


def _suppress_subgroups(
    data: Data, test: Cohort, min_patients: int
) -> Iterator[tuple[str, dict[str, Cohort]]]:
    """Empty the subgroups that are small, or that would give a small group by a simple subtraction."""

    def is_small(records: Iterable[ScoredRecord]) -> bool:
        return 0 < _count_patients(records) < min_patients

    everyone, released = set(test), [set(test), set[ScoredRecord]()]
    for column, groups in _divide(data, test):
        kept = {
            name: each
            for name, each in groups.items()
            if each and not any(is_small(other.symmetric_difference(each)) for other in released)
        }
        if kept and is_small(everyone.difference(*kept.values())):
            del kept[min(kept, key=lambda name: len(kept[name]))]
        released += [*map(set, kept.values()), *map(everyone.difference, kept.values())]
        yield column, {name: kept.get(name, ()) for name in groups}


def _group_by_risk(cohort: Cohort, min_patients: int) -> list[list[ScoredRecord]]:
    """Divide records into groups with neighboring risks (microaggregation), from the highest risk down."""
    groups: list[list[ScoredRecord]] = [[]]
    above = 0
    for _, tied in groupby(sorted(cohort, key=_get_log_odds, reverse=True), _get_log_odds):
        (group := groups[-1]).extend(tied)
        is_wide = len(group) >= _BIN_GROWTH * min(above, len(cohort) - above - len(group))
        if is_wide and _count_patients(group) >= min_patients:
            above += len(group)
            groups.append([])
    *complete, last, rest = groups
    return [*complete, last + rest]


def _build_bin(group: Cohort) -> RiskBin:
    log_odds, events = list(map(_get_log_odds, group)), sum(each.has_event for each in group)
    return RiskBin(
        log_odds=round(fmean(log_odds), LOG_ODDS_DECIMALS),
        spread=round(pstdev(log_odds), LOG_ODDS_DECIMALS),
        events=events,
        non_events=len(group) - events,
    )


def _count_with_noise(kind: AnyKind, cohort: Cohort, noise: float) -> CohortStatistics:
    """Count the outcomes in fixed bins. A patient adds 1 to one count."""
    edges = list_risk_edges(kind.data)
    counts = Counter((bisect_right(edges[1:-1], _get_log_odds(each)), each.has_event) for each in cohort)
    risks = tuple(
        RiskBin(
            log_odds=round((low + high) / 2, LOG_ODDS_DECIMALS),
            spread=round((high - low) / math.sqrt(12), LOG_ODDS_DECIMALS),
            events=round(_add_noise(counts[index, True], noise)),
            non_events=round(_add_noise(counts[index, False], noise)),
        )
        for index, (low, high) in enumerate(pairwise(edges))
    )
    patients = sum(each.events + each.non_events for each in risks)
    # Rounding adds the variance of a uniform distribution.
    return CohortStatistics(
        patients=patients, records=patients, risks=risks, noise_variance=noise**2 + 1 / 12
    )


def _sum_with_noise(kind: AnyKind, cohort: Cohort, std: float) -> CohortStatistics:
    """Sum the clipped scores. In units of its limit, a patient adds up to 1 to each sum and to the count."""
    metrics = {}
    for name, limit in _list_bounded_scores(kind).items():
        exact = kind.sum_scores(name, [each.scores for each in cohort if name in each.scores], limit)
        noisy = MetricSums(
            numerator=_add_noise(exact.numerator, std * limit),
            denominator=_add_noise(exact.denominator, std),
            squares=_add_noise(exact.squares, std * limit**2),
            numerator_variance=(std * limit) ** 2,
            denominator_variance=std**2,
        )
        metrics[name] = _round_sums(noisy)
    patients = round(_add_noise(len(cohort), std))
    return CohortStatistics(patients=patients, records=patients, metrics=metrics)


def _round_sums(sums: MetricSums) -> MetricSums:
    """Drop the digits that would only serve as a fingerprint."""
    return MetricSums(**{name: float(f"{value:.5g}") for name, value in sums})


def _add_noise(value: float, std: float) -> float:
    return value + float(sample_gaussian(1, std)[0])


def _get_log_odds(record: ScoredRecord) -> float:
    return _clip(record.scores[LOG_ODDS], MAX_LOG_ODDS)


def _clip(value: float, limit: float) -> float:
    return max(-limit, min(limit, value))


def _count_patients(records: Iterable[ScoredRecord]) -> int:
    return len({each.patient for each in records})
