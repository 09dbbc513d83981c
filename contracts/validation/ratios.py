"""Metrics that are ratios of sums, such as an accuracy, and the same metrics of the trivial prediction."""

import math
from collections.abc import Collection, Mapping

import numpy as np

from contracts.task.data import EXTRACTION_METRICS, Data, list_metrics, predicts_risk
from contracts.validation.estimates import Z_95, Estimate
from contracts.validation.statistics import (
    SUPPORTED_NUMBERS,
    CohortStatistics,
    MetricSums,
    TrivialSums,
    counts_facts,
)
from contracts.verdict import orient

MAX_RATIO = 100
"""Stands for infinity, which JSON lacks, in the range of a ratio or a slope."""
_CHANCE = {"auroc": 0.5, "c_index": 0.5}
_SHARES = (*_CHANCE, "accuracy", "rouge_l", SUPPORTED_NUMBERS, "truncated", *EXTRACTION_METRICS)
_LIMITS = dict.fromkeys(_SHARES, 1) | {"chrf": 100}
_RANKS = dict.fromkeys(("c_index", "accuracy", "f1"), -4) | {
    "mse": -3,
    "valid_json": -3,
    "chrf": -2,
    "rouge_l": -1,
    "loss_nats": 1,
}
"""Sorts the metrics by importance. Others have the rank 0."""
_MAX_CLIPPED_MEAN = 0.75
"""Of the limit at which sites clip a target. With a mean beyond it, too many are clipped for a variance."""


def get_round_metric(data: Data) -> str:
    """Return the sum that follows a task from round to round, and that has a trivial result.

    It is the main one, except for free text. Sites cannot share a constant completion, so that has the
    loss, and the base model's as its trivial result.
    """
    main, *_ = list_metrics(data)
    return "loss_nats" if main == "chrf" else main


def get_fixed_trivial(data: Data) -> float | None:
    """Return the trivial result of `get_round_metric` if it depends on no record."""
    name = get_round_metric(data)
    # A tagger's only constant answer is to find nothing.
    return 0.0 if name == "f1" and not data.tags.learns_free_text else _CHANCE.get(name)


def describe_trivial(data: Data) -> str:
    """Say what a task's trivial answer is."""
    if data.tags.has_history:
        return "repeating the last value"
    if data.tags.has_censoring or predicts_risk(data):
        answer = "the same risk for everyone"
    elif data.labels:
        answer = "the most frequent label"
    elif data.tags.learns_free_text:
        answer = "the most frequent facts or labels" if counts_facts(data) else "the most typical reference"
    else:
        answer = "finding nothing" if counts_facts(data) else "the average"
    return f"the best constant answer ({answer})"


def divide_sums(
    cohort: CohortStatistics, withheld: Collection[str] = (), *, for_round: bool = False
) -> dict[str, Estimate]:
    """Return the metrics of a cohort's sums, the most important one first.

    With `for_round`, an interval also covers the noise on the trivial result, and an error that noise has
    made negative is 0, because a curve would show an undetermined one as a large error.
    """
    found = {
        name_result(name): _divide(name, cohort.metrics[name], cohort.design_effect, for_round)
        for name in sorted(cohort.metrics.keys() - withheld, key=rank_metric)
    }
    return {name: each for name, each in found.items() if each}


def compute_baselines(
    cohort: CohortStatistics, metrics: Mapping[str, Estimate], data: Data | None
) -> dict[str, float]:
    """Return the trivial results that are known for the `metrics` of `divide_sums`."""
    found: dict[str, float | None] = {
        name_result(name): _divide_trivial(name, sums, sums.trivial)
        for name, sums in cohort.metrics.items()
        if sums.trivial and _is_positive(sums)
    }
    found |= _CHANCE
    if data and (fixed := get_fixed_trivial(data)) is not None:
        found[get_round_metric(data)] = fixed
    return {name: value for name in metrics if (value := found.get(name)) is not None}


def compute_baseline_margins(cohort: CohortStatistics) -> dict[str, float]:
    """Return by how much the noise on each trivial result widens the worse side of its metric's interval."""
    margins = {}
    for name, sums in cohort.metrics.items():
        if sums.trivial and sums.trivial.numerator_variance:
            found = (_divide(name, sums, cohort.design_effect, for_round) for for_round in (False, True))
            ends = [min(orient(name, each.low), orient(name, each.high)) for each in found if each]
            if len(ends) == 2:
                margins[name_result(name)] = max(0.0, ends[0] - ends[1])
    return margins


def name_result(name: str) -> str:
    """Return the name of the metric that a sum gives."""
    return "rmse" if name == "mse" else name


def rank_metric(name: str) -> tuple[bool, int, str]:
    """Return the key that sorts sums by importance. The metrics of single JSON fields come last."""
    return "." in name, _RANKS.get(name, 0), name


def get_limit(name: str) -> float:
    """Return a metric's largest possible value."""
    return _LIMITS.get(name.rpartition(".")[2], math.inf)


def _is_positive(sums: MetricSums) -> bool:
    """Return whether the denominator is at least 1, beyond its noise."""
    return sums.denominator >= 1 + Z_95 * math.sqrt(sums.denominator_variance)


def _find_clip(sums: MetricSums) -> float:
    """Return the limit at which sites clip a noisy score. Its noise is in proportion to that."""
    if sums.covariance:
        return min(1e100, sums.numerator_variance / sums.covariance)
    return min(1e100, math.sqrt(sums.numerator_variance / sums.denominator_variance))


def _divide(name: str, sums: MetricSums, design_effect: float, for_round: bool) -> Estimate | None:
    """Return a ratio with Fieller's interval; None if exact sums leave it without a possible value."""
    size, limit, power = sums.denominator, get_limit(name), 0.5 if name == "mse" else 1
    if not _is_positive(sums) or (sums.numerator < 0 and limit == math.inf and not for_round):
        if not sums.denominator_variance:
            return None
        clipped = min(limit, _find_clip(sums))
        return Estimate.from_range(0, MAX_RATIO if name == "oe_ratio" else clipped**power)
    constant, linear, quadratic = sums.numerator_variance, -2 * sums.covariance, sums.denominator_variance
    if for_round and (trivial := sums.trivial):
        # The mean's square is subtracted from a trivial squared error.
        shift = 2 * trivial.residual / size
        constant += trivial.numerator_variance + min(1e100, shift**2 * trivial.residual_variance)
    # The variance of a count follows from the ratio under test, as in Wilson's interval, so it is never 0.
    if limit == 1:
        # Hanley and McNeil's variance of an AUROC is at most half that of a proportion of the rarer label.
        weight = design_effect * (sums.weight_squares or size) / (2 if name == "auroc" else 1)
        linear, quadratic = linear + weight, quadratic - weight
    elif name == "oe_ratio":
        linear += design_effect * size
    else:
        constant += design_effect * max(0, sums.squares - sums.numerator**2 / size)
    found = Estimate.from_quotient(
        min(max(0, sums.numerator), limit * size), size, (constant, linear, quadratic)
    )
    value, low, high = (min(limit, max(0, each)) ** power for each in (found.value, found.low, found.high))
    return Estimate(value=value, low=low, high=high)


def _divide_trivial(name: str, sums: MetricSums, trivial: TrivialSums) -> float | None:
    """Return the result of the best trivial prediction; None if clipping hides it."""
    size = sums.denominator
    value = _estimate_maximum(trivial) / size
    if name != "mse":
        return min(get_limit(name), max(0, value))
    shift = (trivial.residual**2 - trivial.residual_variance) / size**2
    if sums.denominator_variance and shift > _MAX_CLIPPED_MEAN**2 * _find_clip(sums):
        return None
    return math.sqrt(max(0, value - shift))


def _estimate_maximum(trivial: TrivialSums) -> float:
    """Return the largest numerator without the luck of its noise.

    Those that the noise cannot tell from it are shrunk towards their mean, by the noise's share of their
    spread. A clear maximum stays as it is.
    """
    values = np.array(trivial.numerators)
    if len(values) == 1 or not trivial.numerator_variance:
        return float(values.max())
    close = values[values >= values.max() - 2 * Z_95 * math.sqrt(trivial.numerator_variance)]
    spread = float(((close - close.mean()) ** 2).sum())
    kept = max(0.0, 1 - (len(close) - 1) * trivial.numerator_variance / spread) if spread else 0.0
    return float(close.mean() + kept * (close.max() - close.mean()))
