"""The expected precision of a validation, from a task's spec and its sizes alone.

A draft, a simulation and a hospital's review show it before any budget is spent. It also decides which noisy
metrics a result has: choosing by their values would publish only the luckiest noise.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from contracts.task import TaskSpec
from contracts.task.data import TEST_SHARES, Data, get_expected_shares, list_metrics, predicts_risk
from contracts.validation.estimates import Z_95
from contracts.validation.statistics import (
    MAX_PRIVATE_FACTS,
    CohortStatistics,
    compute_noise_stds,
    count_completions,
    is_micro_average,
    list_risk_edges,
)

MAX_WIDTH = 0.5
"""The limit of a metric's expected 95% interval. An AUROC without noise needs five events to meet it."""
PLANNED_WIDTH = 0.4
"""The interval width that a draft aims for: below `MAX_WIDTH`, because the test set's size varies."""
DEFAULT_NETWORKS = 3
"""The number of networks in a draft's estimate and in a simulation, if the data names no hospitals."""

_DEFAULT_EVENT_SHARE = 0.1
"""The share of patients with the event that the estimate assumes if a task states none."""


class _RiskTerms(NamedTuple):
    """The terms of a risk metric's variance, for a calibrated model with an AUROC of 0.75.

    `bin_influence` is the mean squared influence of a fixed bin's counts, which scales their noise.
    """

    event_variance: float
    non_event_variance: float
    bin_influence: float


_RISK_METRICS = {
    # Hanley and McNeil (Radiology 143, 1982).
    "auroc": _RiskTerms(0.08, 0.04, 0.22),
    # These two in units of their useful range, 0 to 2. The nearly empty outer bins have leverage on a slope.
    "oe_ratio": _RiskTerms(0.25, 0, 0.22),
    "calibration_slope": _RiskTerms(0.25, 0.25, 2.5),
}
"""The other risk metrics are shown if the AUROC is: their intervals are about as wide, or narrower."""


class _Score(NamedTuple):
    """A typical score, in the unit in which its interval's width is measured."""

    limit: float = 1.0
    mean: float = 0.75
    variance: float = 0.25
    unit: str = ""


_SCORES = {
    "chrf": _Score(unit=" of its range"),
    "loss_nats": _Score(limit=8, mean=1, variance=1, unit=" nats"),
    "mae": _Score(limit=4, mean=0.8, variance=0.36),
    # A root has half the relative error of its square.
    "mse": _Score(limit=8, mean=0.5, variance=0.5, unit=" standard deviations of the target"),
    # Its useful range is 0 to 2.
    "oe_ratio": _Score(limit=0.5, mean=0.5),
}
_NAMES = {"auroc": "AUROC", "c_index": "C-index", "chrf": "chrF", "loss_nats": "loss", "mse": "RMSE"}


@dataclass(frozen=True)
class ExpectedPrecision:
    """The expected test events and interval width of a validation.

    Attributes:
        metric: The task's main metric.
        events: The test patients with the event, or with the rarer of two labels; None for other tasks.
        width: That of the metric's 95% interval, including any privacy noise.
        is_always_shown: Whether the metric needs no minimum, because it is an exact mean.
    """

    metric: str
    events: float | None
    width: float
    is_always_shown: bool

    def is_within(self, max_width: float) -> bool:
        """Return whether a result with this limit on the width would have the metric."""
        return self.is_always_shown or self.width <= max_width


def estimate_precision(spec: TaskSpec, test_patients: float, hospitals: int) -> ExpectedPrecision:
    """Estimate the test events and the width of the main metric's interval.

    Args:
        spec: The task, with its noise.
        test_patients: Those of all hospitals together.
        hospitals: The number that validate. Each adds noise of its own.
    """
    data, variance = spec.data, 0.0
    metric, *_ = metrics = list_metrics(data)
    if privacy := spec.privacy:
        std, _ = compute_noise_stds(data, privacy.validation_noise_multiplier, len(metrics))
        variance = hospitals * std**2
        if std and predicts_risk(data):
            # Each bin's count is also rounded.
            variance = (variance + hospitals / 12) * (len(list_risk_edges(data)) - 1)
    has_events = predicts_risk(data) or data.tags.has_censoring
    return ExpectedPrecision(
        metric,
        test_patients * _estimate_event_share(data) if has_events else None,
        _estimate_width(data, metric, test_patients, hospitals, variance),
        is_always_shown=not variance and not predicts_risk(data),
    )


def plan_test_patients(spec: TaskSpec | None, hospitals: int, external_hospitals: int = 0) -> float:
    """Return the test patients that a private task expects at some hospitals; infinity if it does not say.

    No task states the size of the `external_hospitals` among them, which only validate and may join later.
    """
    if not (spec and spec.privacy and spec.privacy.hospital_size) or external_hospitals:
        return math.inf
    return hospitals * spec.privacy.hospital_size * spec.data.test_share


def find_imprecise_metrics(data: Data, cohort: CohortStatistics, patients: float, hospitals: int) -> set[str]:
    """Return the noisy metrics that are expected to exceed `MAX_WIDTH`, given `plan_test_patients`.

    Of the cohort, this reads only the metrics' names and the variances of the noise, which no draw changes.
    """
    if math.isinf(patients):
        return set()
    widths = {
        name: _estimate_width(data, name, patients, hospitals, each.denominator_variance)
        for name, each in cohort.metrics.items()
        if each.denominator_variance
    }
    if noise := cohort.noise_variance * len(cohort.risks):
        widths |= {name: _estimate_risk_width(data, name, patients, noise) for name in _RISK_METRICS}
    return {name for name, width in widths.items() if width > MAX_WIDTH}


def choose_test_share(spec: TaskSpec, patients: int, hospitals: int) -> float:
    """Return the smallest share of the patients that gives `PLANNED_WIDTH`, or else any result at all.

    If none does, return the default, which leaves most patients for training.
    """
    found = {share: estimate_precision(spec, share * patients, hospitals) for share in TEST_SHARES}
    fallback = TEST_SHARES[-1] if found[TEST_SHARES[-1]].is_within(MAX_WIDTH) else TEST_SHARES[0]
    return next((share for share, each in found.items() if each.is_within(PLANNED_WIDTH)), fallback)


def describe_precision(spec: TaskSpec, test_patients: float, hospitals: int, patients: int) -> str:
    """Say what `estimate_precision` expects, and what would help if that is too little.

    Args:
        spec: The task, with its noise.
        test_patients: Those of all hospitals together.
        hospitals: The number that validate.
        patients: All patients of the hospitals that train, to whom `data.test_share` applies; 0 if that
            share must not rise.
    """
    if not spec.can_validate:
        return "no validation, because privacy.max_validations is 0"
    found = estimate_precision(spec, test_patients, hospitals)
    name, unit = _NAMES.get(found.metric, found.metric), _SCORES.get(found.metric, _Score()).unit
    events = "" if found.events is None else f" with {found.events:,.0f} events"
    text = f"about {test_patients:,.0f} test patients{events}"
    if not found.is_within(MAX_WIDTH):
        text += f", too few to report the {name}"
    elif found.width > MAX_WIDTH:
        # The approximation would give widths that the metric cannot have.
        return f"{text}, too few for a precise {name}"
    else:
        text += f", and a 95% interval of the {name} about {found.width:.2f}{unit} wide"
        if found.is_within(PLANNED_WIDTH):
            return text
        text += ", which may be too wide to report"
    return f"{text}. Enough would be {', or '.join(_list_remedies(spec, test_patients, hospitals, patients))}"


def _list_remedies(spec: TaskSpec, test_patients: float, hospitals: int, patients: int) -> Iterator[str]:
    def suffices(more_patients: float, more_hospitals: int) -> bool:
        found = estimate_precision(spec, test_patients + more_patients, hospitals + more_hospitals)
        return found.is_within(PLANNED_WIDTH)

    own = spec.data.test_share
    if share := next((each for each in TEST_SHARES if suffices((each - own) * patients, 0)), None):
        yield f"data.test_share = {share}"
    # Round numbers, up to a size that no study has.
    steps = [digit * 10**power for power in range(9) for digit in range(1, 10)]
    if times := next((n for n in steps if suffices((n - 1) * test_patients, (n - 1) * hospitals)), None):
        yield f"{times * hospitals:,} hospitals of this size"
    size = next((each for each in steps if suffices(each, 1)), None)
    yield f"a hospital with {size:,} patients that only validates" if size else "a larger ε"


def _estimate_width(data: Data, metric: str, patients: float, hospitals: int, noise: float) -> float:
    """Apply the delta method, given the noise's variance on the events, or on the metric's denominator."""
    if metric == "auroc":
        return _estimate_risk_width(data, metric, patients, noise)
    share, size = _estimate_event_share(data), max(patients, 1e-9)
    if metric in ("c_index", "oe_ratio"):
        size *= share
    if metric == "c_index":
        # An event is compared with those still at risk: half of all if follow-up ends evenly, or else more.
        size *= min(1, max(0.5, share / _sum_hazards(data)))
    if data.tags.learns_free_text and metric != "loss_nats":
        size = min(size, count_completions(data) * max(1, hospitals))
    if is_micro_average(data, metric):
        # With one fact per record, the sums are that much smaller beside their noise.
        noise *= MAX_PRIVATE_FACTS**2
    score = _SCORES.get(metric, _Score())
    return 2 * Z_95 * math.sqrt(score.variance / size + noise * (score.limit**2 + score.mean**2) / size**2)


def _estimate_risk_width(data: Data, metric: str, patients: float, noise: float) -> float:
    share, size, terms = _estimate_event_share(data), max(patients, 1e-9), _RISK_METRICS[metric]
    events, others = share * size, max(1 - share, 1e-9) * size
    sampling = terms.event_variance / events + terms.non_event_variance / others
    return 2 * Z_95 * math.sqrt(sampling + terms.bin_influence * noise * (events**-2 + others**-2))


def _estimate_event_share(data: Data) -> float:
    if data.tags.has_censoring:
        share = getattr(data, "options", {}).get("event_share")
        return share if isinstance(share, int | float) and 1e-9 <= share <= 1 else _DEFAULT_EVENT_SHARE
    shares = get_expected_shares(data)
    return min(shares) if shares else _DEFAULT_EVENT_SHARE


def _sum_hazards(data: Data) -> float:
    """Return a survival task's cumulative hazard at its last time; infinity if its options are invalid."""
    options = getattr(data, "options", {})
    try:
        intervals = zip([0, *options["times"]], options["times"], options["initial_hazards"], strict=False)
        # Python would repeat a text or a list, and could run out of memory.
        return max(1e-9, math.fsum(float(end - start) * hazard for start, end, hazard in intervals))
    except (KeyError, TypeError, ValueError, OverflowError):
        return math.inf
