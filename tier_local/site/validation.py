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
from contracts.task.data import Data, is_builtin_kind, predicts_risk
from contracts.task.privacy import DifferentialPrivacy
from contracts.validation.ratios import get_fixed_trivial, get_limit, get_round_metric
from contracts.validation.risks import RiskTable
from contracts.validation.statistics import (
    LOG_ODDS_DECIMALS,
    MAX_LOG_ODDS,
    MAX_PRIVATE_FACTS,
    CohortStatistics,
    MetricSums,
    RiskBin,
    TrivialSums,
    ValidationStatistics,
    compute_noise_stds,
    count_completions,
    count_round_completions,
    counts_facts,
    is_micro_average,
    list_risk_edges,
    merge_bins,
    writes_facts,
)
from tier_local.learning.data.records import Record
from tier_local.learning.data.subgroups import assign_subgroups
from tier_local.learning.kinds.base import AnyKind, TaskKind
from tier_local.learning.kinds.facts import FactSlots, find_best_constant, find_constants, name_weight
from tier_local.learning.training.scoring import MAX_LOSS_NATS
from tier_local.learning.training.task_model import (
    LOG_ODDS,
    LOSS,
    RESIDUAL,
    TRIVIAL,
    AnyExample,
    ProgressCallback,
    Scores,
)
from tier_local.privacy.noise import sample_gaussian
from tier_local.site.records import SiteDataset

if TYPE_CHECKING:
    from tier_local.site.workers.remote_learner import AnyLearner

MAX_RECORDS_PER_PATIENT = 8
"""So that no patient dominates a sum. A private task takes one."""
_BIN_GROWTH = 0.15
"""A bin's size relative to the records beyond it. The extreme risks matter most, and get the finest bins."""
_MAX_SCORE = 1e30
_TRIVIAL_SHARE = 1 / 3
"""The trivial result's share of a round's release. It about minimizes the noise on the model's advantage."""


@dataclass(frozen=True, eq=False)
class ScoredRecord:
    """A record with all that a validation needs of it, so that summing runs none of a plugin's code.

    Attributes:
        patient: Identifies its patient, or else its copies.
        label: The index of its label, or of its stratum.
        groups: Its subgroup, by column.
        scores: The model's results. None of them is NaN.
        record: The record itself, for the facts of its completion.
    """

    patient: bytes
    label: int
    groups: Mapping[str, str]
    scores: Scores
    record: Record | None = None

    @property
    def has_event(self) -> bool:
        """Whether it has the second of two labels."""
        return self.label == 1


Cohort = Sequence[ScoredRecord]


def score_records(
    spec: TaskSpec,
    learner: "AnyLearner",
    adapter: Tensors,
    dataset: SiteDataset,
    progress: ProgressCallback,
    generated: int | None = None,
) -> Cohort:
    """Run a model on some records of every patient. It gets no label offsets, as in the shared export.

    A language model completes only the first `generated` records, by default `count_completions`.
    """

    def identify(record: Record) -> bytes:
        return record.get_unit_id(
            spec.privacy.unit if spec.privacy else "patient" if record.patient else "record"
        )

    records, taken, chosen = dataset.records, Counter[bytes](), []
    # By hash, because files are often sorted by time or by outcome.
    for index in sorted(range(len(records)), key=lambda at: sha256(records[at].identity.encode()).digest()):
        taken[patient := identify(records[index])] += 1
        # Equal rows without a patient have equal outcomes, so a limit would drop mostly the common one.
        limit = 1 if spec.privacy else MAX_RECORDS_PER_PATIENT if records[index].patient else math.inf
        if taken[patient] <= limit:
            chosen.append(index)
    examples = [dataset.examples[index] for index in chosen]
    generated = count_completions(spec.data) if generated is None else generated
    results = score_examples(spec.data, learner, adapter, examples, progress, generated)
    return [
        ScoredRecord(identify(record), record.stratum, assign_subgroups(spec.data, record), scores, record)
        for record, scores in zip((records[index] for index in chosen), results, strict=True)
        if LOG_ODDS in scores or not predicts_risk(spec.data)
    ]


def score_examples(
    data: Data,
    learner: "AnyLearner",
    adapter: Tensors,
    examples: Sequence[AnyExample],
    progress: ProgressCallback,
    generated: int,
) -> Sequence[Scores]:
    """Return each example's scores. A language model completes only the first `generated` examples.

    The trivial score of free text is the base model's loss.
    """

    def run(start: int, stop: int, *, generate: bool) -> Sequence[Scores]:
        part = examples[start:stop]
        return learner.score(adapter, part, lambda done, _: progress(start + done, len(examples)), generate)

    results = [*run(0, generated, generate=True), *run(generated, len(examples), generate=False)]
    if not (data.tags.learns_free_text and get_round_metric(data) == LOSS):
        return results
    base = learner.score(None, examples, lambda *_: progress(len(examples), len(examples)), False)
    return [{**each, TRIVIAL: other[LOSS]} for each, other in zip(results, base, strict=True)]


def measure_privately(
    spec: TaskSpec,
    kind: AnyKind,
    learner: "AnyLearner",
    adapter: Tensors,
    dataset: SiteDataset,
    progress: ProgressCallback,
) -> CohortStatistics:
    """Return the noisy sums behind a round's metric and its trivial result, for `compute_voter_metric`.

    They are one Gaussian release with the noise multiplier `privacy.vote_noise_multiplier`, from one record
    per unit of privacy. The number of patients is not part of it.
    """
    assert spec.privacy is not None
    cohort = score_records(spec, learner, adapter, dataset, progress, count_round_completions(spec.data))
    return summarize_round(kind, cohort, spec.privacy.vote_noise_multiplier)


def summarize_round(kind: AnyKind, cohort: Cohort, noise_multiplier: float) -> CohortStatistics:
    """Sum only `get_round_metric`, with Gaussian noise.

    A score u, in units of its limit, is released as (u, 1 - u, √8 u (1 - u)), whose norm is at most 1. These
    sums give the numerator, the denominator and the squares. A micro average multiplies them by a weight of
    at most 1. Its trivial result is that of finding nothing, because the best constant's would take most of
    the budget.
    """
    data, name = kind.data, get_round_metric(kind.data)
    limit = _list_bounded_scores(kind).get(name, MAX_LOSS_NATS if name == LOSS else 1.0)
    own = cohort if predicts_risk(data) else _select_scored(cohort, name)
    if predicts_risk(data):
        exact = _sum_pairs(own)
    elif data.tags.has_censoring:
        exact = kind.sum_scores(name, [each.scores for each in own], limit)
    elif is_micro_average(data, name):
        exact = _sum_micro(name, own, MAX_PRIVATE_FACTS)
    else:
        # The norm holds for a mean, which a plugin's `sum_scores` need not be.
        exact = TaskKind.sum_scores(kind, name, [each.scores for each in own], limit)
    trivial = _sum_trivial(data, own, limit)
    # A new patient can take another's place among those who get a completion. One who lengthens a C-index's
    # divisor also shrinks the share of the others' pairs, which is under ½.
    is_displacing = count_round_completions(data) > 0
    squared_norm = 2 if is_displacing else 1.25 if data.tags.has_censoring else 1
    std = noise_multiplier * math.sqrt(squared_norm / (1 - _TRIVIAL_SHARE if trivial else 1))
    hits = _add_noise(exact.numerator / limit, std)
    size = hits + _add_noise(exact.denominator - exact.numerator / limit, std)
    if trivial:
        trivial_std = noise_multiplier / math.sqrt(_TRIVIAL_SHARE)
        trivial = _add_trivial_noise(data, trivial, limit, trivial_std, (exact.denominator, size))
    sums = MetricSums(
        numerator=hits * limit,
        denominator=size,
        squares=_derive_squares(name, exact, hits * limit, limit, std / math.sqrt(8)),
        numerator_variance=(std * limit) ** 2,
        denominator_variance=2 * std**2,
        covariance=std**2 * limit,
        trivial=TrivialSums(numerators=(0,)) if writes_facts(data) else trivial,
        weight_squares=exact.weight_squares,
    )
    return CohortStatistics(metrics={name: _round_sums(sums)})


def summarize_in_groups(kind: AnyKind, test: Cohort, min_patients: int) -> ValidationStatistics:
    """Sum the results so that every value describes `min_patients` or more."""
    # Only some records may have a score, and its subgroups must not isolate a few of those either.
    shown = {
        name: dict(_suppress_subgroups(kind.data, _select_scored(test, name), min_patients))
        for name in (() if predicts_risk(kind.data) else kind.list_scores())
    }

    def sum_scores(name: str, own: Cohort, is_total: bool) -> MetricSums:
        sums = _sum_scores(kind, name, own, _MAX_SCORE)
        if is_total and name == get_round_metric(kind.data):
            trivial = _sum_trivial(kind.data, own, _MAX_SCORE, min_patients)
            if writes_facts(kind.data):
                best = find_best_constant(_list_references(kind, test))
                trivial = TrivialSums(numerators=(best.f1 * sums.denominator,))
            sums = sums.model_copy(update={"trivial": trivial})
        return _round_sums(sums)

    def summarize(cohort: Cohort, scores: Iterable[str] = shown) -> CohortStatistics:
        if (patients := _count_patients(cohort)) < min_patients:
            return CohortStatistics()
        groups = _group_by_risk(cohort, min_patients) if predicts_risk(kind.data) else []
        metrics = {
            name: sum_scores(name, own, cohort is test)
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
    is_risk = predicts_risk(kind.data)
    summarize = _count_with_noise if is_risk else _sum_with_noise
    return ValidationStatistics(
        sites=1,
        test=summarize(kind, test, std) if is_risk else _sum_with_noise(kind, test, std, is_total=True),
        subgroups={
            column: {name: summarize(kind, each, group_std) for name, each in groups.items()}
            for column, groups in _divide(kind.data, test)
        },
    )


def _list_bounded_scores(kind: AnyKind) -> dict[str, float]:
    return {name: limit for name, limit in kind.list_scores().items() if math.isfinite(limit)}


def _sum_scores(
    kind: AnyKind, name: str, cohort: Cohort, limit: float, max_weight: float | None = None
) -> MetricSums:
    if is_micro_average(kind.data, name):
        return _sum_micro(name, cohort, max_weight)
    return kind.sum_scores(name, [each.scores for each in cohort], limit)


def _sum_micro(name: str, cohort: Cohort, max_weight: float | None) -> MetricSums:
    """Sum shares by their weights. With `max_weight`, a record adds at most 1 to either sum."""
    weights = [max(0, each.scores.get(name_weight(name), 1)) for each in cohort]
    if max_weight:
        weights = [min(1, each / max_weight) for each in weights]
    shares = (min(max(0, each.scores[name]), 1) for each in cohort)
    return MetricSums(
        numerator=math.fsum(share * weight for share, weight in zip(shares, weights, strict=True)),
        denominator=math.fsum(weights),
        squares=0,
        weight_squares=0 if max_weight else math.fsum(each**2 for each in weights),
    )


def _list_references(kind: AnyKind, cohort: Cohort) -> list[FactSlots]:
    """Return the facts of all records that got a completion. Those without any have no F1 to tell by."""
    return [kind.list_facts(each.record) for each in _select_scored(cohort, "exact_match") if each.record]


def _release_best_constant(kind: AnyKind, cohort: Cohort, size: float, std: float) -> TrivialSums:
    """Release the best constant answer's F1 as a numerator over `size`, the model's exact denominator.

    For an answer with the sums N and W, that is N × min(1, size ÷ W). So a model that always gives this
    answer gets no more. A patient who takes another's place moves it by at most 2, and so also the maximum
    over all answers. It takes the share of the proportions' squares, which no interval needs.
    """
    constants = find_constants(_list_references(kind, cohort), MAX_PRIVATE_FACTS)
    exact = max(each.f1 * min(size, each.size) for each in constants)
    std *= 2 / math.sqrt(sum(get_limit(name) == 1 for name in _list_bounded_scores(kind)))
    return TrivialSums(numerators=(_add_noise(exact, std),), numerator_variance=std**2)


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


def _sum_with_noise(kind: AnyKind, cohort: Cohort, std: float, is_total: bool = False) -> CohortStatistics:
    """Sum the clipped scores. In units of its limit, a patient adds up to 1 to each sum and to the count.

    The trivial result, which only the total has, takes the share of its metric's squares. Those then come
    from the sum of u (1 - u), which together with that of u changes by at most 1.
    """
    data, metrics = kind.data, {}
    for name, limit in _list_bounded_scores(kind).items():
        own = _select_scored(cohort, name)
        is_main = is_total and name == get_round_metric(data)
        trivial = _sum_trivial(data, own, limit) if is_main else None
        exact = _sum_scores(kind, name, own, limit, MAX_PRIVATE_FACTS)
        numerator, size = _add_noise(exact.numerator, std * limit), _add_noise(exact.denominator, std)
        if trivial:
            squares = _derive_squares(name, exact, numerator, limit, std)
            trivial = _add_trivial_noise(data, trivial, limit, std, (exact.denominator, size))
        else:
            squares = 0 if get_limit(name) == 1 else _add_noise(exact.squares, std * limit**2)
        if is_main and writes_facts(data):
            trivial = _release_best_constant(kind, cohort, exact.denominator, std)
        noisy = MetricSums(
            numerator=numerator,
            denominator=size,
            squares=squares,
            numerator_variance=(std * limit) ** 2,
            denominator_variance=std**2,
            trivial=trivial,
            weight_squares=exact.weight_squares,
        )
        metrics[name] = _round_sums(noisy)
    patients = round(_add_noise(len(cohort), std))
    return CohortStatistics(patients=patients, records=patients, metrics=metrics)


def _sum_pairs(cohort: Cohort) -> MetricSums:
    """Count an AUROC's concordant pairs and all its pairs, each divided by the patients.

    A patient moves the concordant and the discordant count by a norm of at most 1. Unlike fixed bins, pairs
    need only two counts, and do not depend on the scale of the risks.
    """
    table = RiskTable.from_records(list(map(_get_log_odds, cohort)), [each.has_event for each in cohort])
    pairs = table.events * (table.records - table.events) / max(1, table.records)
    auroc = table.compute_discrimination()["auroc"].value if pairs else 0
    return MetricSums(numerator=auroc * pairs, denominator=pairs, squares=0)


def _derive_squares(name: str, exact: MetricSums, noisy_numerator: float, limit: float, std: float) -> float:
    """Return a mean's noisy squares, by releasing the sum of u (1 - u), where u is a score ÷ `limit`."""
    if name not in ("mse", LOSS):
        # A proportion's interval needs none.
        return 0
    return limit * noisy_numerator - _add_noise(limit * exact.numerator - exact.squares, std * limit**2)


def _sum_trivial(data: Data, cohort: Cohort, limit: float, min_patients: int = 1) -> TrivialSums | None:
    """Sum the trivial predictions' scores. Whether there are any depends only on the task."""
    if (
        get_fixed_trivial(data) is not None
        or counts_facts(data)
        or not (data.labels or is_builtin_kind(data.kind))
    ):
        return None
    if data.labels:
        return TrivialSums(numerators=_count_labels(cohort, len(data.labels), min_patients))
    return TrivialSums(
        numerators=(math.fsum(min(max(0, each.scores.get(TRIVIAL, 0)), limit) for each in cohort),),
        residual=math.fsum(_clip(each.scores.get(RESIDUAL, 0), math.sqrt(limit)) for each in cohort),
    )


def _count_labels(cohort: Cohort, labels: int, min_patients: int) -> tuple[float, ...]:
    """Count each label's records, so that no count shows fewer than `min_patients`.

    The labels below that share their sum. If it is below that too, half of `min_patients` stands for it, and
    the most frequent label gets the difference.
    """
    counts = Counter(each.label for each in cohort)
    patients = Counter(label for label, _ in {(each.label, each.patient) for each in cohort})
    rare = {label for label in range(labels) if patients[label] < min_patients}
    others = [each for each in cohort if each.label in rare]
    pooled = min_patients / 2 if 0 < _count_patients(others) < min_patients else len(others)
    sums = [pooled / len(rare) if label in rare else counts[label] for label in range(labels)]
    sums[sums.index(max(sums))] += len(others) - pooled
    return tuple(sums)


def _add_trivial_noise(
    data: Data, exact: TrivialSums, limit: float, noise_multiplier: float, sizes: tuple[float, float]
) -> TrivialSums:
    """Release trivial sums, given the exact and the noisy number of their records.

    A patient adds 1 to one label. Any other score is released as its distance from half the limit, which
    halves the noise, unless a patient can take another's place.
    """
    has_residual = data.tags.is_tabular and not data.labels
    center = 0 if data.labels or count_round_completions(data) else limit / 2
    std = noise_multiplier * math.sqrt(1 + has_residual)
    numerator_std, residual_std = std * (limit - center), std * math.sqrt(limit) * has_residual
    size, noisy_size = sizes
    return TrivialSums(
        numerators=tuple(
            _add_noise(each - center * size, numerator_std) + center * noisy_size for each in exact.numerators
        ),
        residual=_add_noise(exact.residual, residual_std) if has_residual else 0,
        numerator_variance=numerator_std**2,
        residual_variance=residual_std**2,
    )


def _round_sums(sums: MetricSums) -> MetricSums:
    """Drop the digits that would only serve as a fingerprint."""
    fields = {name: _round(value, 5) for name, value in sums if name != "trivial" and value is not None}
    if trivial := sums.trivial:
        # One more, because a variance is a difference of them.
        numerators = tuple(_round(each, 6) for each in trivial.numerators)
        trivial = trivial.model_copy(
            update={"numerators": numerators, "residual": _round(trivial.residual, 6)}
        )
    return MetricSums(**fields, trivial=trivial)


def _round(value: float, digits: int) -> float:
    return float(f"{value:.{digits}g}")


def _add_noise(value: float, std: float) -> float:
    return value + float(sample_gaussian(1, std)[0])


def _get_log_odds(record: ScoredRecord) -> float:
    return _clip(record.scores[LOG_ODDS], MAX_LOG_ODDS)


def _clip(value: float, limit: float) -> float:
    return max(-limit, min(limit, value))


def _count_patients(records: Iterable[ScoredRecord]) -> int:
    return len({each.patient for each in records})
