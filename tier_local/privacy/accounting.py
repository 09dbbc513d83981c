"""Privacy accounting with Opacus.

A task's noise is fixed in advance, so it gets the tight PRV accountant (arXiv:2106.02848). Tasks are chosen
one after the other, so their total needs Rényi differential privacy (arXiv:2008.11193), which is looser.

Within a task, a patient is trained on, voted on or tested on. The task costs the most expensive of these,
plus the statistics, which count everyone. Training includes one count of its patients by label. A held-out
patient is also charged for the validations, which read them in release 0.2.0.

Opacus imports torch, so it is imported only when needed. Totals, which a hospital's API shows, do without.
"""

import importlib.util
import math
import warnings
from collections.abc import Callable, Iterable
from functools import cache, lru_cache
from importlib.metadata import distribution
from types import ModuleType
from typing import Any, NamedTuple, Self

import numpy as np

from contracts.task.privacy import MAX_NOISE, MIN_NOISE, DifferentialPrivacy, compute_gaussian_noise

_History = tuple[tuple[float, float, int], ...]
"""As in Opacus: the noise multiplier, sample rate and repetitions of each mechanism."""

_ORDERS = [1.25, 1.5, 2, 2.5, 3, 4, 6, 8, 12, 24, 64, 256]
_MAX_PRV_EPSILON = 100
"""The PRV accountant's memory grows with ε. Beyond this, the Rényi bound is reported."""
_MAX_CACHED_COSTS = 8192
"""One for each of about 150 orders of a mechanism."""
_STATISTICS_SHARE, _LABEL_SHARE = 0.04, 0.02


class Usage(NamedTuple):
    """The numbers of training steps, and of the other jobs, that a task has run."""

    train: int = 0
    evaluate: int = 0
    statistics: int = 0
    validate: int = 0

    @classmethod
    def from_limits(cls, settings: DifferentialPrivacy) -> Self:
        """Return the usage of a task that has spent its whole budget."""
        return cls(settings.max_steps, settings.max_votes, settings.max_statistics, settings.max_validations)


def compute_epsilon(settings: DifferentialPrivacy, usage: Usage | None = None) -> float:
    """Return an upper bound on a task's ε at its own δ, after `usage` or else after all that it permits."""
    histories = _list_histories(settings, usage or Usage.from_limits(settings))
    return max(_compute_prv_epsilon(history, settings.delta) for history in histories)


def find_epsilon_violation(settings: DifferentialPrivacy) -> str | None:
    """Return an explanation if a task's noise does not achieve the ε that it states."""
    if (epsilon := compute_epsilon(settings)) <= settings.epsilon:
        return None
    return (
        f"privacy.epsilon is {settings.epsilon:g}, but the task's noise gives {epsilon:.2f}; "
        "remove the noise multipliers from the draft, so that they are computed"
    )


def compose_tasks(tasks: Iterable[tuple[DifferentialPrivacy, Usage]], delta: float) -> float:
    """Return the total ε of tasks on the same patients, even if each was chosen after seeing the others."""
    rdp = sum(np.maximum(*map(_compute_rdp, _list_histories(*task))) for task in tasks)
    # The best order depends on those choices, so a union bound covers all of them.
    return _convert_rdp(rdp, delta / len(_ORDERS)) if np.any(rdp) else 0.0


def calibrate(settings: DifferentialPrivacy) -> DifferentialPrivacy:
    """Return a task's settings with the smallest noise multipliers that achieve its ε and δ."""
    epsilon, delta, jobs = settings.epsilon, settings.delta, settings.max_statistics
    # Without sampling, n releases cost as much as one with 1/√n of their noise (arXiv:1905.02383).
    single = _find_noise(lambda noise: ((noise, 1.0, 1),), epsilon, delta)
    statistics = _round_up(single * math.sqrt(max(1, jobs) / _STATISTICS_SHARE))
    shared = ((statistics, 1.0, jobs),) if jobs else ()
    labels = _round_up(single / math.sqrt(_LABEL_SHARE)) if settings.label_noise_multiplier else None

    def find_noise(rate: float, count: int, others: _History) -> float:
        return _find_noise(lambda noise: ((noise, rate, count), *others), epsilon, delta)

    noise = {
        "noise_multiplier": find_noise(
            settings.sample_rate, settings.max_steps, _count_once(labels) + shared
        ),
        "vote_noise_multiplier": find_noise(
            1.0, max(1, settings.max_votes + settings.max_validations), shared
        ),
        "statistics_noise_multiplier": statistics,
        "label_noise_multiplier": labels,
    }
    return settings.model_copy(update=noise)


def approximate_vote_noise(settings: DifferentialPrivacy) -> DifferentialPrivacy:
    """Set about the `vote_noise_multiplier` that `calibrate` takes seconds to find. Only for estimates."""
    single = compute_gaussian_noise(settings.epsilon, settings.delta)
    noise = single * math.sqrt((settings.max_votes + settings.max_validations) / (1 - _STATISTICS_SHARE))
    return settings.model_copy(update={"vote_noise_multiplier": min(MAX_NOISE, max(MIN_NOISE, noise))})


def _list_histories(settings: DifferentialPrivacy, usage: Usage) -> list[_History]:
    """Return the mechanisms that a training patient, and the most exposed other one, have been through."""
    training = (settings.noise_multiplier, settings.sample_rate, usage.train)
    # What a test patient has spent, in votes; see `validation_noise_multiplier`.
    tested = usage.validate + math.ceil(
        usage.validate * settings.max_votes / max(1, settings.max_validations)
    )
    testing = (settings.vote_noise_multiplier, 1.0, max(usage.evaluate + usage.validate, tested))
    statistics = (settings.statistics_noise_multiplier, 1.0, usage.statistics)
    counting = _count_once(settings.label_noise_multiplier) if usage.train else ()
    histories = (training, *counting, statistics), (testing, statistics)
    return [tuple(each for each in history if each[2]) for history in histories]


def _count_once(noise: float | None) -> _History:
    return () if noise is None else ((noise, 1.0, 1),)


@lru_cache(maxsize=1024)
def _compute_prv_epsilon(history: _History, delta: float) -> float:
    if not history:
        return 0.0
    if (loose := _convert_rdp(_compute_rdp(history), delta)) > _MAX_PRV_EPSILON:
        return loose
    accountant = _load_prv_accountant()()
    accountant.history = list(history)
    # Opacus warns about its own range of orders, and about log(1 - rate) at the rate 1.
    with warnings.catch_warnings(action="ignore"):
        try:
            tight = float(accountant.get_epsilon(delta, eps_error=max(0.002, loose / 500)))
        except (RuntimeError, ValueError):
            # Its discretization fails for extreme settings. The Rényi bound holds for those too.
            return loose
    return max(0.0, min(loose, tight))


@cache
def _load_prv_accountant() -> Any:
    from opacus.accountants import PRVAccountant
    from opacus.accountants.analysis import rdp

    _cache_step_costs(rdp)
    return PRVAccountant


def _cache_step_costs(rdp: Any) -> None:
    """Memoize Opacus's Rényi cost of one step, a slow series that each step of a task would sum again."""
    rdp._compute_rdp = lru_cache(maxsize=_MAX_CACHED_COSTS)(rdp._compute_rdp)


@cache
def _load_rdp_analysis() -> ModuleType:
    """Load `opacus.accountants.analysis.rdp`, which needs only NumPy and SciPy, without its package."""
    file = distribution("opacus").locate_file("opacus/accountants/analysis/rdp.py")
    spec = importlib.util.spec_from_file_location("opacus_rdp", str(file))
    assert spec is not None
    assert spec.loader is not None
    spec.loader.exec_module(module := importlib.util.module_from_spec(spec))
    _cache_step_costs(module)
    return module


@lru_cache(maxsize=1024)
def _compute_rdp(history: _History) -> Any:
    costs = (
        _load_rdp_analysis().compute_rdp(q=rate, noise_multiplier=noise, steps=count, orders=_ORDERS)
        for noise, rate, count in history
    )
    return sum(costs, np.zeros(len(_ORDERS)))


def _convert_rdp(rdp: Any, delta: float) -> float:
    with warnings.catch_warnings(action="ignore", category=UserWarning):
        epsilon, _ = _load_rdp_analysis().get_privacy_spent(orders=_ORDERS, rdp=rdp, delta=delta)
    return max(0.0, float(epsilon))


def _find_noise(build_history: Callable[[float], _History], epsilon: float, delta: float) -> float:
    low, high = MIN_NOISE, MAX_NOISE
    while high > 1.005 * low:
        middle = _round_up(math.sqrt(low * high))
        # The margin allows for another machine's rounding when a hospital recomputes ε.
        is_enough = _compute_prv_epsilon(build_history(middle), delta) <= 0.999 * epsilon
        low, high = (low, middle) if is_enough else (middle, high)
    return high


def _round_up(noise: float) -> float:
    return math.ceil(noise * 10_000) / 10_000
