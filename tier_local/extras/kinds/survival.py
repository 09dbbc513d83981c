"""The kind `tabular-survival`: the time to an event with right censoring, from a table's rows.

The model is piecewise exponential with proportional hazards (Friedman 1982, Annals of Statistics 10). Unlike
Cox's partial likelihood, its likelihood is a sum over patients, which votes and differential privacy need.

Shapes: B rows, N patients in a sample, F input values, K intervals.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Self

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic import AfterValidator, Field, model_validator
from torch import Tensor, nn

from contracts.spec_model import SpecModel
from contracts.task import TaskSpec
from contracts.task.data import ModuleData
from contracts.validation.statistics import MetricSums
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.extras.kinds.table_export import LinearPredictor
from tier_local.extras.kinds.tabular import Categories, Tabular, TabularModel, TabularOptions
from tier_local.learning.data.cells import parse_event, parse_number
from tier_local.learning.data.disclosure import (
    MIN_PATIENTS,
    find_contribution_limit,
    find_shared_maximum,
    require_enough_patients,
)
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.kinds.features import Bins, Scale, round_to_two_digits
from tier_local.learning.kinds.layers import HiddenSizes, OnnxOutput
from tier_local.learning.kinds.metrics import compute_concordance_index, count_concordant_pairs
from tier_local.learning.kinds.module import ArrayExample, Fields, ModuleModel, parse_options
from tier_local.learning.training.task_model import LOSS, Scores

_DRAFTED_INTERVALS = 6


def _require_ascending(times: tuple[float, ...]) -> tuple[float, ...]:
    # The model's precision decides whether two times differ.
    if (np.diff(np.array(times, np.float32)) <= 0).any():
        raise ValueError("must be ascending")
    return times


_Positive = Annotated[float, Field(ge=1e-15, le=1e15)]


class _Intervals(SpecModel):
    times: Annotated[
        tuple[_Positive, ...], Field(min_length=1, max_length=100), AfterValidator(_require_ascending)
    ]


class SurvivalOptions(_Intervals, TabularOptions):
    """Adds the intervals in which the hazard is constant.

    Attributes:
        times: The end of each interval, in the target's unit. Follow-up is censored at the last.
        initial_hazards: The untrained model's events per unit of time, in each interval.
        event_share: The share of patients who are seen to have the event by the last time. Training ignores
            it; it predicts the precision of a validation.
    """

    hidden_sizes: HiddenSizes = ()
    initial_hazards: tuple[_Positive, ...]
    event_share: Annotated[float, Field(ge=1e-9, le=1)] | None = None

    @model_validator(mode="after")
    def _check_lengths(self) -> Self:
        if len(self.initial_hazards) != len(self.times):
            raise ValueError("initial_hazards needs one value for each of the times")
        return self


class SurvivalModel(TabularModel):
    """Adds a row's log hazard ratio to the log baseline hazard of each interval."""

    def __init__(self, features: Sequence[Scale | Categories], options: SurvivalOptions) -> None:
        super().__init__(features, options.hidden_sizes, 1)
        widths_K = np.diff(options.times, prepend=0)
        self.initial_K = nn.Buffer(torch.from_numpy(np.log(widths_K * options.initial_hazards)).float())
        # A linear layer instead of a plain parameter, so that DP-SGD gets its gradient per example.
        self.baseline = nn.Linear(1, len(widths_K), bias=False)
        nn.init.zeros_(self.baseline.weight)

    def forward(self, values_BF: Tensor) -> Tensor:
        """Return the logarithm of the hazard's integral over each interval, `(B, K)`."""
        log_ratios_B1 = super().forward(values_BF)
        baseline_BK: Tensor = self.initial_K + self.baseline(torch.ones_like(log_ratios_B1))
        return baseline_BK + log_ratios_B1

    def list_intercepts(self) -> list[Tensor]:
        """Add the baseline."""
        return [*super().list_intercepts(), self.baseline.weight]


class _SurvivalCurve(nn.Module):
    def forward(self, log_hazards_BK: Tensor) -> Tensor:
        return torch.exp(-log_hazards_BK.exp().cumsum(dim=1))


class TabularSurvival(Tabular[SurvivalOptions]):
    """Predicts a survival curve. A target is the duration of follow-up, and 1 if the event ended it."""

    options_type = SurvivalOptions
    defaults = replace(Tabular.defaults, target=("duration", "time"), learning_rate=0.01)

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Also choose the intervals and their initial hazards, unless the options have them."""
        features = {**super().calibrate(data, rows, model_folder), "intercept_rate_factor": 5.0}
        durations_N, events_N = _parse_outcomes(data, rows).T
        if "initial_hazards" in data.options:
            return features
        event_times = durations_N[events_N == 1]
        if "times" in data.options:
            times = list(parse_options(_Intervals, {"times": data.options["times"]}).times)
        else:
            times = _choose_times(event_times)
        return {
            **features,
            "times": times,
            "initial_hazards": _fit_hazards(times, durations_N, event_times),
            "event_share": round_to_two_digits(np.count_nonzero(event_times <= times[-1]) / len(durations_N)),
        }

    def parse(self, fields: Fields) -> tuple[list[float], tuple[float, float]]:
        """Return one number for each input column, and the outcome up to the last of the `times`."""
        (duration, event), horizon = _parse_outcome(self.data, fields), self.options.times[-1]
        return self._parse_inputs(fields), (duration, event) if duration <= horizon else (horizon, 0.0)

    def synthesize(self, label: int) -> tuple[list[float], tuple[float, float]]:
        """Return a row of zeros with an event."""
        return [0.0] * len(self._features), (self.options.times[-1], 1.0)

    def build_model(self) -> nn.Module:
        """Return a model that starts with the same curve for everyone."""
        return SurvivalModel(list(self._features.values()), self.options)

    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> ModuleModel:
        """Also tell DP-SGD which weights are the baseline, and give it a residual that it need not clip."""
        model = super().load_model(spec, compute)
        model.baseline_hazards = model.adapter.module.get_parameter("baseline.weight")
        if spec.is_calibrated:
            model.training_loss = self._compute_weighted_loss
        return model

    def nll(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return the negative log-likelihood, with an event's density per length of its interval."""
        exposures_BK, events_BK = self._split_follow_up(targets)
        return (exposures_BK * outputs.exp() - events_BK * outputs).sum(dim=1)

    def vote_loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Score an event by the probability of its interval, since a density can cost less than 0."""
        (exposures_BK, events_BK), hazards_BK = self._split_follow_up(targets), outputs.exp()
        risks_BK = -torch.expm1(-hazards_BK)
        return torch.where(events_BK == 1, -risks_BK.log(), exposures_BK * hazards_BK).sum(dim=1)

    def metrics(self, outputs: Tensor, targets: Tensor) -> Mapping[str, float]:
        """Return Harrell's C-index, and the observed events divided by those expected during follow-up."""
        (exposures_BK, events_BK), hazards_BK = self._split_follow_up(targets), outputs.double().exp()
        return {
            "c_index": compute_concordance_index(hazards_BK.sum(dim=1), targets[:, 0], targets[:, 1] == 1),
            "oe_ratio": float(events_BK.sum() / (exposures_BK * hazards_BK).sum()),
        }

    def list_scores(self) -> Mapping[str, float]:
        """Add the C-index within each hospital, and the observed divided by the expected events."""
        return {"c_index": 1.0, "oe_ratio": 1.0, **super().list_scores()}

    def score(self, outputs: Tensor, example: ArrayExample) -> Scores:
        """Return the outcome, and the cumulative hazards that `sum_scores` needs for each metric."""
        (exposures_K,), _ = self._split_follow_up(torch.tensor(example.target)[None])
        (duration, event), hazards_K = example.target.tolist(), outputs.double().exp()
        total, expected = float(hazards_K.sum()), float((exposures_K * hazards_K).sum())
        return {"c_index": total, "oe_ratio": expected, "duration": duration, "event": event}

    def sum_scores(self, name: str, scores: Sequence[Scores], limit: float) -> MetricSums:
        """Count pairs of patients for the C-index, and events for the ratio."""
        if name == LOSS or not scores:
            return super().sum_scores(name, scores, limit)
        rows = [(each[name], each["duration"], each["event"]) for each in scores]
        hazards_N, durations_N, events_N = torch.tensor(rows, dtype=torch.float64).T
        if name == "c_index":
            # A patient is in fewer pairs than there are patients, and so changes each quotient by under 1.
            concordant, pairs = count_concordant_pairs(hazards_N, durations_N, events_N == 1)
            return MetricSums(numerator=concordant / len(rows), denominator=pairs / len(rows), squares=0)
        # Censoring at a cumulative hazard limits a patient's effect, and leaves a true model's ratio at 1.
        events, expected = events_N[hazards_N <= limit].sum(), hazards_N.clamp(max=limit).sum()
        return MetricSums(numerator=float(events), denominator=float(expected), squares=0)

    def decode(self, outputs: Tensor, example: ArrayExample) -> Fields:
        """Return the risk of the event by the last time, and a `survival_TIME` for each time."""
        survival_K = torch.exp(-outputs.double().exp().cumsum(dim=0)).tolist()
        curve = zip(self.options.times, survival_K, strict=True)
        return {"prediction": 1 - survival_K[-1], **{f"survival_{time:.10g}": each for time, each in curve}}

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the bins of each column, including the event and the duration."""
        event, duration = self.data.outcomes
        return {**super().list_bins(), event: ("censored", "event"), duration: Bins(self.options.times).names}

    def assign_bins(self, example: ArrayExample) -> Sequence[int]:
        """Return the bins of a row's values, including its outcome."""
        duration, event = example.target
        interval = np.count_nonzero(np.array(self.options.times, duration.dtype) <= duration)
        return [*super().assign_bins(example), int(event), int(interval)]

    def _compute_weighted_loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return `nll`, but with a gradient that weights each moment by the predicted survival until then.

        The martingale residual, event - cumulative hazard, has no lower limit. Clipping it discounts those
        who outlive a high risk, which makes risks too high. Weighted as in the Peto-Prentice test, it is
        event * survival - (1 - survival): between -1 and 1, and still 0 on average under the true hazards.
        """
        (exposures_BK, events_BK), fixed_BK = self._split_follow_up(targets), outputs.detach()
        hazards_BK = exposures_BK * fixed_BK.exp()
        ends_BK = torch.exp(-hazards_BK.cumsum(dim=1))
        starts_BK = nn.functional.pad(ends_BK[:, :-1], (1, 0), value=1)
        gradients_BK = -torch.expm1(-hazards_BK) * starts_BK - events_BK * ends_BK
        return self.nll(fixed_BK, targets) + (gradients_BK * (outputs - fixed_BK)).sum(dim=1)

    def _describe_output(self) -> OnnxOutput:
        times = ", ".join(f"{time:.10g}" for time in self.options.times)
        return OnnxOutput("survival", f"the probability of no event by the times {times}", _SurvivalCurve())

    def _describe_sum(self, model: TabularModel) -> LinearPredictor:
        baseline_K = model.get_buffer("initial_K") + model.get_parameter("baseline.weight")[:, 0]
        return LinearPredictor(
            self.data.outcomes[:1],
            np.ones((1, 1)),
            dict(zip(self.options.times, baseline_K.double().logcumsumexp(dim=0).tolist(), strict=True)),
            "hazard_ratio",
            "With the intercept of one `time`, `exp(-exp(sum))` is the probability of no event by then.",
        )

    def _split_follow_up(self, targets_B2: Tensor) -> tuple[Tensor, Tensor]:
        """Return the share of each interval at risk, and 1 for the interval of the event; both `(B, K)`."""
        edges = targets_B2.new_tensor((0, *self.options.times))
        durations_B1, events_B1 = targets_B2[:, :1], targets_B2[:, 1:]
        starts_K, ends_K = edges[:-1], edges[1:]
        is_last_BK = (durations_B1 <= ends_K) & ((durations_B1 > starts_K) | (starts_K == 0))
        return ((durations_B1 - starts_K) / (ends_K - starts_K)).clamp(0, 1), is_last_BK * events_B1


def _parse_outcome(data: ModuleData, fields: Fields) -> tuple[float, float]:
    event, target = data.outcomes
    if math.isnan(duration := parse_number(target, fields[target])) or duration < 0:
        raise InvalidRecordError(target, "empty or negative")
    if math.isnan(has_event := parse_event(event, fields[event])):
        raise InvalidRecordError(event, "empty")
    return duration, has_event


def _parse_outcomes(data: ModuleData, rows: Sequence[Fields]) -> NDArray[np.float64]:
    """Return a sample's usable durations and events, `(N, 2)`."""
    outcomes, rejected = [], Counter[str]()
    for row in rows:
        try:
            outcomes.append(_parse_outcome(data, row))
        except InvalidRecordError as error:
            rejected[str(error)] += 1
    require_enough_patients(len(outcomes), rejected)
    return np.array(outcomes)


def _choose_times(event_times: NDArray[np.float64]) -> list[float]:
    """Return the ends of intervals with similar numbers of events, and `MIN_PATIENTS` or more in each."""
    times, counted = [], 0
    if latest := find_shared_maximum(event_times.tolist()):
        for quantile in np.quantile(event_times, np.linspace(0, 1, _DRAFTED_INTERVALS + 1)[1:]):
            # One digit, because a quantile is one patient's time.
            time = float(f"{min(quantile, latest):.1g}")
            if time > 0 and (count := int((event_times <= time).sum())) >= counted + MIN_PATIENTS:
                times.append(time)
                counted = count
    if not times:
        raise InvalidInputError(
            f"the {len(event_times)} sampled event time(s) are too few or too similar to choose intervals; "
            "give them with --option times=JSON and --option initial_hazards=JSON"
        )
    return times


def _fit_hazards(
    times: Sequence[float], durations_N: NDArray[np.float64], event_times: NDArray[np.float64]
) -> list[float]:
    """Return each interval's events per time at risk, to two digits."""
    intervals, hazards = np.searchsorted(times, event_times), []
    for index, (start, end) in enumerate(pairwise([0.0, *times])):
        at_risk_N = (durations_N - start).clip(0, end - start)
        at_risk = at_risk_N.clip(max=find_contribution_limit(at_risk_N.tolist())).sum()
        if (events := np.count_nonzero(intervals == index)) < MIN_PATIENTS or not at_risk:
            raise InvalidInputError(
                f"fewer than {MIN_PATIENTS} sampled patients have the event between {start:g} and {end:g}; "
                "choose longer intervals, or give --option initial_hazards=JSON"
            )
        hazards.append(round_to_two_digits(events / at_risk))
    return hazards
