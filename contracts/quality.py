"""The rule by which a private task pauses, so that it spends no more privacy budget on a bad model.

The hub and `simulate` both apply it after each played round. `docs/how-to/task-life-cycle.md` states it.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any, Self

from contracts.api.alerts import QualityAlert
from contracts.api.rounds import VoterMetric
from contracts.protocol.settlement import Standing, is_majority
from contracts.verdict import ERROR_METRICS, PERFECT_SCORES, orient

WIDENING = 1.5
"""Widens a 95% interval to three standard errors, because a task is tested after every round."""
USEFUL_SCORE_SHARE = 0.1
"""A useful change of a score, as a share of its distance from the perfect one."""
USEFUL_ERROR_SHARE = 0.02
"""A useful change of an error, as a share of it."""

_RANKINGS = ("auroc", "c_index")
"""An uninformed model has their trivial result, whereas it can be far below that of other metrics."""


@dataclass(frozen=True)
class PlayedRound:
    """A final or rejected round.

    Attributes:
        round: Its number.
        is_rejected: Whether it left the model unchanged.
        standings: The result of the vote on each proposal. Needed only if the round is rejected.
        metric: The combined metric of its new model, if voters reported any.
    """

    round: int
    is_rejected: bool = False
    standings: Collection[Standing] = ()
    metric: VoterMetric | None = None


def review_rounds(played: Sequence[PlayedRound], rounds_left: int) -> QualityAlert | None:
    """Return why a private task should not go on after its latest round, or None.

    A plugin's metric is not judged, because nobody knows whether it should rise or fall.

    Args:
        played: In order, the rounds that are not voided. After a pause, only those since.
        rounds_left: The number of rounds that the task can still play.
    """
    if not played:
        return None
    facts: dict[str, Any] = {"round": played[-1].round, "rounds_left": rounds_left}
    # Noise can make one honest voter refuse, which rejects a round of two networks.
    is_repeated = len(played) > 1 and all(map(_count_refused, played[-2:]))
    if is_repeated or is_majority(_count_refused(played[-1]), len(played[-1].standings)):
        return QualityAlert(cause="work_refused", **facts)
    if not (curve := _collect_curve(played)):
        return None
    *earlier, latest = curve
    facts["metric"] = metric = latest.metric
    best = max(earlier, key=lambda each: each.worst, default=None)
    if best and latest.best < best.worst - _compute_useful_change(metric.name, best.metric.value):
        return QualityAlert(
            cause="model_harmed", earlier_round=best.round, earlier_metric=best.metric, **facts
        )
    if metric.trivial is None or (rounds_left and _may_be_improving(earlier, latest)):
        return None
    trivial, is_half_over = orient(metric.name, metric.trivial), len(played) >= rounds_left
    if latest.best < trivial and (is_half_over or metric.name in _RANKINGS):
        return QualityAlert(cause="model_harmed", **facts)
    if is_half_over and latest.high < trivial + _compute_useful_change(metric.name, metric.trivial):
        return QualityAlert(cause="model_trivial", **facts)
    return None


@dataclass(frozen=True)
class _Point:
    """A model's metric, with the sign that makes higher better. `best` and `worst` are the widened ends."""

    round: int
    metric: VoterMetric
    value: float
    high: float
    best: float
    worst: float

    @classmethod
    def create(cls, number: int, metric: VoterMetric) -> Self:
        value = orient(metric.name, metric.value)
        low, _, high = sorted(orient(metric.name, each) for each in (metric.low, metric.value, metric.high))
        best, worst = (value + WIDENING * (end - value) for end in (high, low))
        return cls(number, metric, value, high, best, worst)


def _count_refused(played: PlayedRound) -> int:
    """Count a rejected round's refused proposals. It has none if the model has only converged."""
    return sum(
        played.is_rejected and each in (Standing.REFUSED, Standing.BROKEN) for each in played.standings
    )


def _collect_curve(played: Sequence[PlayedRound]) -> list[_Point]:
    """Return the results of the latest model's metric; none if it has no metric that can be judged."""
    final = [each for each in played if not each.is_rejected]
    if not final or (latest := final[-1].metric) is None:
        return []
    if latest.name not in (*PERFECT_SCORES, *ERROR_METRICS):
        return []
    metrics = {each.round: each.metric for each in final if each.metric and each.metric.name == latest.name}
    if (first := metrics[min(metrics)]).initial:
        metrics[0] = first.model_copy(update={**dict(first.initial), "initial": None})
    return [_Point.create(*each) for each in sorted(metrics.items())]


def _may_be_improving(earlier: Sequence[_Point], latest: _Point) -> bool:
    """Return whether a model is the first that was measured, or above the interval of halfway back."""
    return not earlier or latest.value > earlier[(len(earlier) - 1) // 2].high


def _compute_useful_change(name: str, value: float) -> float:
    if name in ERROR_METRICS:
        return USEFUL_ERROR_SHARE * abs(value)
    return USEFUL_SCORE_SHARE * abs(PERFECT_SCORES[name] - value)
