"""A task's quality by round, from what its voters publish."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from contracts.api.rounds import MetricValue, VoterMetric
from contracts.protocol.improvement import RoundImprovement
from contracts.task import TaskSpec
from contracts.verdict import PERFECT_SCORES, TrivialVerdict
from orchestrator.chain.projection.state import TaskState
from orchestrator.database import UnitOfWork
from orchestrator.rounds.aggregates import AggregateRepository

_MAX_NATS = 20
_MAX_METRIC = 1e12
"""Voters can report any number. These limits keep the arithmetic and the plot finite."""


@dataclass(frozen=True)
class CurvePoint:
    """The metric of the model after a round, with its uncertainty. Round 0 is the initial adapter."""

    round: int
    value: float
    low: float
    high: float


@dataclass(frozen=True)
class LearningCurve:
    """One metric by round.

    Attributes:
        metric: Its name, such as `auroc`.
        source: With `probes` and `heldout`, the points have 95% confidence intervals. With `votes`, they have
            the range of the voters' results in that round.
        points: At least one, in order.
        trivial: The result of the best constant prediction, if it is known.
        has_noise: Whether the points carry privacy noise, which their intervals cover.
        verdict: How the last point compares with `trivial`.
        rejected: The rounds that have no point because they left the model unchanged.
    """

    metric: str
    source: Literal["probes", "heldout", "votes"]
    points: Sequence[CurvePoint]
    trivial: float | None = None
    has_noise: bool = False
    verdict: TrivialVerdict | None = None
    rejected: Sequence[int] = ()

    @property
    def rounds(self) -> list[int]:
        """The rounds that have a point or were rejected, in order."""
        return sorted({*self.rejected, *(each.round for each in self.points)})


def load_learning_curve(unit: UnitOfWork, task: TaskState, spec: TaskSpec | None) -> LearningCurve | None:
    """Return a task's curve, or None if its voters have measured nothing.

    It shows the task's own metric, if voters report one. Otherwise they publish only by how much
    each round lowers their loss, which adds up to a reduction in perplexity: 1 - exp(-sum of medians).
    Noisy votes are no losses, and give no curve. Voided and forged rounds are left out.
    """
    aggregates = unit[AggregateRepository]
    forged_round = aggregates.forged_rounds.get(task.task, math.inf)
    if not (played := [each for each in task.improvements if each.round < forged_round]):
        return None
    reported = aggregates.load_voter_metrics(task.task)
    if metrics := {each.round: reported[each.round] for each in played if each.round in reported}:
        rejected = [each.round for each in played if each.is_rejected]
        return replace(build_metric_curve(metrics), rejected=rejected)
    if spec and (spec.has_noisy_votes or not spec.has_scores):
        return None
    return LearningCurve("perplexity_reduction", "votes", list(_accumulate(played)))


def build_metric_curve(metrics: Mapping[int, VoterMetric]) -> LearningCurve:
    """Return the curve of the metric that the latest round has. An exact loss becomes a perplexity."""
    latest = metrics[max(metrics)]
    name = latest.name
    # The exponential of a noisy interval would dwarf the curve.
    is_loss = name == "loss_nats" and not latest.has_noise

    def convert(value: float) -> float:
        if name in PERFECT_SCORES:
            return max(0, min(value, PERFECT_SCORES[name]))
        return math.exp(min(value, _MAX_NATS)) if is_loss else max(-_MAX_METRIC, min(value, _MAX_METRIC))

    values: dict[int, MetricValue] = {number: each for number, each in metrics.items() if each.name == name}
    if initial := metrics[min(values)].initial:
        values[0] = initial
    points = [
        CurvePoint(number, *map(convert, (each.value, min(each.low, each.value), max(each.high, each.value))))
        for number, each in sorted(values.items())
    ]
    trivial = None if latest.trivial is None else convert(latest.trivial)
    return LearningCurve(
        "perplexity" if is_loss else name, latest.source, points, trivial, latest.has_noise, latest.verdict
    )


def _accumulate(played: Sequence[RoundImprovement]) -> Iterator[CurvePoint]:
    total_micronats = 0
    yield CurvePoint(0, 0, 0, 0)
    for each in played:
        changes = (
            (None,) * 3
            if each.is_rejected
            else (each.median_micronats, each.min_micronats, each.max_micronats)
        )
        nats = (max(-_MAX_NATS, (total_micronats + (change or 0)) / 1e6) for change in changes)
        yield CurvePoint(each.round, *(1 - math.exp(-value) for value in nats))
        total_micronats += each.improvement_micronats
