"""Discrimination, calibration and net benefit of predicted risks, from outcomes counted by risk bin.

Treating a bin's records as ties would lower the AUROC of small hospitals, whose bins are wide. So each bin is
spread over a few points, and its events are divided among them by the trend that the bins show between them.

Intervals come from the delta method. For the AUROC, that is DeLong's interval (Biometrics 44, 1988).

Shapes: C bins, Q points per bin, T distinct risks in descending order.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Self

import numpy as np
from numpy.typing import ArrayLike, NDArray

from contracts.api.base import ResponseModel
from contracts.validation.estimates import Z_95, Estimate
from contracts.validation.statistics import CohortStatistics

MIN_EVENTS = 5
"""Metrics need this many events and non-events. A smaller cohort still counts in every total."""

_Array = NDArray[np.float64]
_OFFSETS_Q = np.linspace(-math.sqrt(2), math.sqrt(2), 5)
"""Evenly spaced, with a standard deviation of 1."""
MAIN_THRESHOLDS = (0.01, 0.05, 0.1, 0.2, 0.5)
"""The risks at which tables, and coarse curves, give the net benefit."""
_THRESHOLDS = (0.005, 0.01, 0.02, 0.03, *(step / 20 for step in range(1, 20)))
_MAX_ROC_POINTS, _MAX_CALIBRATION_POINTS, _MAX_COARSE_POINTS = 50, 10, 4
_MAX_NEWTON_STEPS = 60
_MIN_SLOPE, _MAX_SLOPE = 0.05, 20.0


@dataclass(frozen=True)
class Recalibration:
    """Turns a model's log odds into `intercept + slope × log odds`. The order of the patients stays."""

    intercept: float = 0.0
    slope: float = 1.0


class RocPoint(ResponseModel):
    """A point of the ROC curve."""

    false_positive_rate: float
    true_positive_rate: float


class CalibrationPoint(ResponseModel):
    """The mean predicted risk of a quantile of the records, and the share of them with the event."""

    predicted: float
    observed: Estimate


class NetBenefit(ResponseModel):
    """The net benefit of treating from a risk threshold on, and of treating all (Vickers and Elkin 2006)."""

    threshold: float
    model: Estimate
    treat_all: float


class RiskCurves(ResponseModel):
    """The ROC, calibration and decision curves."""

    roc: tuple[RocPoint, ...]
    calibration: tuple[CalibrationPoint, ...]
    net_benefit: tuple[NetBenefit, ...]


@dataclass(frozen=True, eq=False)
class RiskTable:
    """Outcomes by predicted risk. Metrics and curves require `has_both_outcomes`.

    Attributes:
        log_odds_CQ: The points over which each bin's records are spread.
        events_C: The events in each bin.
        non_events_C: The other records.
        design_effect: The factor on the sampling variance, for patients with several records.
        noise_variance: The variance of the noise on each count.
    """

    log_odds_CQ: _Array
    events_C: _Array
    non_events_C: _Array
    design_effect: float = 1.0
    noise_variance: float = 0.0

    @classmethod
    def from_statistics(cls, cohort: CohortStatistics) -> Self:
        """Build the table of the bins that hospitals have reported."""
        rows = [(each.log_odds, each.spread, each.events, each.non_events) for each in cohort.risks]
        means_C, spreads_C, events_C, non_events_C = np.array(rows, np.float64).reshape(-1, 4).T
        log_odds_CQ = means_C[:, None] + spreads_C[:, None] * _OFFSETS_Q
        return cls(log_odds_CQ, events_C, non_events_C, cohort.design_effect, cohort.noise_variance)

    @classmethod
    def from_records(cls, log_odds: ArrayLike, has_event: ArrayLike) -> Self:
        """Build the table of single records, both `(C,)`. Its metrics are exact."""
        events_C = np.asarray(has_event, np.float64)
        return cls(np.asarray(log_odds, np.float64)[:, None], events_C, 1 - events_C)

    @cached_property
    def events(self) -> float:
        """The number of events."""
        return float(self.events_C.sum())

    @cached_property
    def records(self) -> float:
        """The number of records."""
        return self.events + float(self.non_events_C.sum())

    @property
    def has_both_outcomes(self) -> bool:
        """Whether there are `MIN_EVENTS` events and non-events, and neither count's interval includes 0."""
        noise = Z_95 * math.sqrt(self.noise_variance * len(self.events_C))
        return min(self.events, self.records - self.events) >= max(MIN_EVENTS, noise)

    def recalibrate(self, recalibration: Recalibration) -> Self:
        """Return the table of the recalibrated model."""
        return replace(self, log_odds_CQ=recalibration.intercept + recalibration.slope * self.log_odds_CQ)

    def fit_recalibration(self) -> Recalibration:
        """Return a logistic recalibration (Cox 1958), as far as the outcomes show a need for one.

        A few dozen events would make a calibrated model worse. So a correction within its own 95% interval
        is dropped, and a larger one is shrunk (the non-negative garrote, Breiman 1995). The table must come
        from individual records, because the error of binning is ignored.
        """
        if not self.has_both_outcomes:
            return Recalibration()
        slope, center = 1.0, math.log(self.events / (self.records - self.events))
        if self._slope is not None:
            fitted, error = self._slope
            slope = float(np.clip(1 + _shrink(fitted - 1, error), _MIN_SLOPE, _MAX_SLOPE))
        scaled = Recalibration(intercept=(1 - slope) * center, slope=slope)
        if (fit := self.recalibrate(scaled)._regress(fits_slope=False)) is None:
            return Recalibration()
        (shift,), (error,) = fit
        # With another slope, the old intercept is nothing to fall back on.
        intercept = scaled.intercept + (_shrink(shift, error) if slope == 1 else shift)
        return Recalibration(intercept=round(intercept, 4), slope=round(slope, 4))

    def compute_metrics(self) -> dict[str, Estimate]:
        """Return `auroc`, `auprc`, `brier`, `oe_ratio`, `calibration_slope`, `prevalence` and `mean_risk`.

        The slope is missing if all risks are equal, separate the outcomes perfectly, or fixed bins hide it.
        """
        risks_CQ = self._risks_CQ
        metrics = self.compute_discrimination() | {
            "brier": Estimate.from_proportion(*self._average((1 - risks_CQ) ** 2, risks_CQ**2)),
        }
        if (expected := self._sum(risks_CQ, risks_CQ)) > 0:
            error = self._propagate(1 / self.events - risks_CQ / expected, -risks_CQ / expected)
            metrics["oe_ratio"] = Estimate.from_ratio(
                self.events / expected, math.hypot(error, self._binning_error)
            )
        if self._slope is not None:
            metrics["calibration_slope"] = Estimate.from_normal(*self._slope)
        return metrics | {
            "prevalence": Estimate.from_proportion(*self._average(1.0, 0.0)),
            "mean_risk": Estimate.from_proportion(*self._average(risks_CQ, risks_CQ)),
        }

    def compute_accuracy(self) -> Estimate:
        """Return the accuracy of predicting the event for risks above one half."""
        flagged_CQ = np.where(self.log_odds_CQ > 0, 1.0, 0.0)
        return Estimate.from_proportion(*self._average(flagged_CQ, 1 - flagged_CQ), trials=self.records)

    def compute_loss(self) -> Estimate:
        """Return the cross-entropy in nats."""
        losses = np.logaddexp(0, -self.log_odds_CQ), np.logaddexp(0, self.log_odds_CQ)
        return Estimate.from_normal(*self._average(*losses))

    def compute_discrimination(self) -> dict[str, Estimate]:
        """Return only `auroc` and `auprc`."""
        return {"auroc": self._compute_auroc(), "auprc": self._compute_auprc()}

    def compute_baselines(self) -> dict[str, float]:
        """Return the metrics of giving every patient the prevalence as their risk."""
        prevalence = self.events / self.records
        return {
            "auroc": 0.5,
            "auprc": prevalence,
            "brier": prevalence * (1 - prevalence),
            "accuracy": max(prevalence, 1 - prevalence),
            "loss_nats": -sum(each * math.log(each) for each in (prevalence, 1 - prevalence)),
        }

    def compute_curves(self, *, is_coarse: bool = False) -> RiskCurves:
        """Return the ROC, calibration and decision curves.

        Coarse ones show less of single risk bins. They have no ROC curve, only `MAIN_THRESHOLDS`, and up to
        four calibration points.
        """
        return RiskCurves(
            roc=() if is_coarse else tuple(self._trace_roc()),
            calibration=tuple(self._trace_calibration(is_coarse)),
            net_benefit=tuple(map(self._compute_net_benefit, MAIN_THRESHOLDS if is_coarse else _THRESHOLDS)),
        )

    def _compute_auroc(self) -> Estimate:
        (ranks_CQ, events_T, others_T), others = self._ranking, self.records - self.events
        others_below_T = 1 - (others_T.cumsum() - others_T / 2) / others
        events_above_T = (events_T.cumsum() - events_T / 2) / self.events
        auroc = float(events_T @ others_below_T) / self.events
        error = self._propagate(
            (others_below_T[ranks_CQ] - auroc) / self.events, (events_above_T[ranks_CQ] - auroc) / others
        )
        return Estimate.from_proportion(auroc, error, trials=min(self.events, others))

    def _compute_auprc(self) -> Estimate:
        """Return the average precision."""
        ranks_CQ, events_T, others_T = self._ranking
        # Among the highest risks, noise can leave next to nobody.
        flagged_T = (events_T + others_T).cumsum().clip(min=1e-9 + math.sqrt(self.noise_variance))
        precisions_T, shares_T = (events_T.cumsum() / flagged_T).clip(0, 1), events_T / self.events
        auprc = float(shares_T @ precisions_T)
        # A record changes the precision at its own risk and at all lower ones.
        gains_T, losses_T = (
            (shares_T * each / flagged_T)[::-1].cumsum()[::-1] for each in (1 - precisions_T, precisions_T)
        )
        gains_T += (precisions_T - auprc) / self.events
        error = self._propagate(gains_T[ranks_CQ], -losses_T[ranks_CQ])
        return Estimate.from_proportion(auprc, error, trials=self.events)

    def _compute_net_benefit(self, threshold: float) -> NetBenefit:
        treated_CQ, harm = np.where(self._risks_CQ >= threshold, 1.0, 0.0), threshold / (1 - threshold)
        return NetBenefit(
            threshold=threshold,
            model=Estimate.from_normal(*self._average(treated_CQ, -harm * treated_CQ)),
            treat_all=self._sum(1.0, -harm) / self.records,
        )

    def _trace_roc(self) -> Iterator[RocPoint]:
        _, events_T, others_T = self._ranking
        false_T, true_T = (
            np.maximum.accumulate(np.append(0, each).cumsum() / each.sum()).clip(0, 1)
            for each in (others_T, events_T)
        )
        lengths_T = false_T + true_T
        for at in np.unique(lengths_T.searchsorted(np.linspace(0, lengths_T[-1], _MAX_ROC_POINTS))):
            yield RocPoint(false_positive_rate=false_T[at], true_positive_rate=true_T[at])

    def _trace_calibration(self, is_coarse: bool) -> Iterator[CalibrationPoint]:
        """Yield groups of whole bins, so that their events are counted and not estimated."""
        count = np.clip(
            min(self.events, self.records - self.events) // MIN_EVENTS, 1, _MAX_CALIBRATION_POINTS
        )
        count = np.clip(count // 2, 1, _MAX_COARSE_POINTS) if is_coarse else count
        sizes_C, risks_C = self.events_C + self.non_events_C, self._risks_CQ.mean(axis=1)
        ranks_C, weights_C = np.unique(risks_C, return_inverse=True)[1], sizes_C.clip(min=0)
        tied = np.bincount(ranks_C, weights_C)
        groups_C = (count * (tied.cumsum() - tied / 2) // tied.sum()).clip(max=count - 1)[ranks_C]
        for is_member_C in (groups_C == group for group in np.unique(groups_C)):
            if (size := sizes_C[is_member_C].sum()) >= MIN_EVENTS:
                share, terms_C1 = self.events_C[is_member_C].sum() / size, is_member_C[:, None] / size
                error = self._propagate((1 - share) * terms_C1, -share * terms_C1)
                yield CalibrationPoint(
                    predicted=np.average(risks_C, weights=weights_C * is_member_C),
                    observed=Estimate.from_proportion(share, error, trials=size),
                )

    @cached_property
    def _risks_CQ(self) -> _Array:  # noqa: N802
        return _sigmoid(self.log_odds_CQ)

    @cached_property
    def _is_crowded_C(self) -> NDArray[np.bool_]:  # noqa: N802
        """Whether a fixed bin has most records, beyond the noise. Where in it their risks lie is unknown."""
        noise = math.sqrt(self.noise_variance * len(self.events_C) / 2)
        return (self.events_C + self.non_events_C > self.records / 2 + noise) & (noise > 0)

    @cached_property
    def _binning_error(self) -> float:
        """The standard error that a crowded bin adds to the logarithm of the expected events."""
        expected_C = (self.events_C + self.non_events_C).clip(min=0) * self._risks_CQ.mean(axis=1)
        return float(np.average(self.log_odds_CQ.std(axis=1) * self._is_crowded_C, weights=expected_C))

    @cached_property
    def _slope(self) -> tuple[float, float] | None:
        """The calibration slope and its standard error, unless a crowded bin could explain it."""
        if self._trend is None:
            return None
        (_, slope), (_, error) = self._trend
        # An outer bin can only make it look steeper.
        suspects = self._is_crowded_C[1:-1] if slope < 1 else self._is_crowded_C
        return None if suspects.any() else (slope, error)

    @cached_property
    def _trend(self) -> tuple[_Array, _Array] | None:
        # Newton's method would take all its steps to find that a threshold separates the outcomes.
        if self.log_odds_CQ[self.events_C != 0].min() >= self.log_odds_CQ[self.non_events_C != 0].max():
            return None
        return self._regress(fits_slope=True)

    @cached_property
    def _shares(self) -> tuple[_Array, _Array]:
        """Each point's share of its bin's events and of its non-events, both `(C, Q)`."""
        if self.log_odds_CQ.shape[1] == 1:
            return np.ones_like(self.log_odds_CQ), np.ones_like(self.log_odds_CQ)
        intercept, slope = (0.0, 0.0) if self._trend is None else self._trend[0]
        events_CQ, others_CQ = (_sigmoid(sign * (intercept + slope * self.log_odds_CQ)) for sign in (1, -1))
        return events_CQ / events_CQ.sum(axis=1)[:, None], others_CQ / others_CQ.sum(axis=1)[:, None]

    @cached_property
    def _ranking(self) -> tuple[NDArray[np.intp], _Array, _Array]:
        """Each point's rank among the distinct risks, `(C, Q)`, and their events and non-events, `(T,)`."""
        ranks_CQ = np.unique(-self.log_odds_CQ, return_inverse=True)[1]
        events_T, others_T = (
            np.bincount(ranks_CQ.ravel(), (counts_C[:, None] * shares_CQ).ravel()).astype(np.float64)
            for counts_C, shares_CQ in zip((self.events_C, self.non_events_C), self._shares, strict=True)
        )
        return ranks_CQ, events_T, others_T

    def _by_bin(self, per_event: _Array | float, per_non_event: _Array | float) -> tuple[_Array, _Array]:
        """Average values at the points over each bin's events, and over its non-events."""
        return (per_event * self._shares[0]).sum(axis=1), (per_non_event * self._shares[1]).sum(axis=1)

    def _sum(self, per_event: _Array | float, per_non_event: _Array | float) -> float:
        per_event_C, per_non_event_C = self._by_bin(per_event, per_non_event)
        return float(per_event_C @ self.events_C + per_non_event_C @ self.non_events_C)

    def _average(self, per_event: _Array | float, per_non_event: _Array | float) -> tuple[float, float]:
        """Return the mean over the records, and its standard error."""
        mean = self._sum(per_event, per_non_event) / self.records
        return mean, self._propagate(per_event - mean, per_non_event - mean) / self.records

    def _propagate(self, per_event: _Array | float, per_non_event: _Array | float) -> float:
        """Return a metric's standard error, given how one more record at each point would change it."""
        return float(self._propagate_counts(*self._by_bin(per_event, per_non_event)))

    def _propagate_counts(self, per_event_C: _Array, per_non_event_C: _Array) -> _Array:
        events_C, others_C = (
            self.design_effect * each.clip(min=0) + self.noise_variance
            for each in (self.events_C, self.non_events_C)
        )
        return np.asarray(np.sqrt(per_event_C**2 @ events_C + per_non_event_C**2 @ others_C))

    def _regress(self, *, fits_slope: bool) -> tuple[_Array, _Array] | None:
        """Fit the outcomes' log odds to the predicted ones; return P coefficients and their standard errors.

        The equations are linear in the counts, so noise adds no bias to them. None if they have no solution.
        """
        terms_PCQ = np.stack([np.ones_like(self.log_odds_CQ), self.log_odds_CQ][: 1 + fits_slope])
        terms_PC, sizes_C = terms_PCQ.mean(axis=2), self.events_C + self.non_events_C
        fitted_P, offsets = np.zeros(len(terms_PC)), 0.0 if fits_slope else self.log_odds_CQ
        for _ in range(_MAX_NEWTON_STEPS):
            risks_CQ = _sigmoid(offsets + np.tensordot(fitted_P, terms_PCQ, axes=1))
            jacobian_PP = (sizes_C * terms_PC) @ (risks_CQ * (1 - risks_CQ) * terms_PCQ).mean(axis=2).T
            if np.linalg.eigvals(jacobian_PP).real.min() < 1e-9 * self.records:
                return None
            influence_PC, risks_C = np.linalg.solve(jacobian_PP, terms_PC), risks_CQ.mean(axis=1)
            step_P = influence_PC @ (self.events_C - sizes_C * risks_C)
            if (change := abs(step_P @ terms_PC).mean()) < 1e-8:
                return fitted_P, self._propagate_counts((1 - risks_C) * influence_PC, risks_C * influence_PC)
            fitted_P += step_P / max(1.0, change)
        return None


def _sigmoid(log_odds: _Array) -> _Array:
    return np.asarray(1 / (1 + np.exp(-log_odds.clip(-50, 50))))


def _shrink(value: float, error: float) -> float:
    return float(value - (Z_95 * error) ** 2 / value) if abs(value) > Z_95 * error else 0.0
