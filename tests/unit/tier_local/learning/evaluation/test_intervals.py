"""Intervals hold the truth about 95% of the time, also when a patient's records are correlated."""

from collections.abc import Iterable

import numpy as np
import pytest
from numpy.typing import NDArray
from scipy.special import ndtr

from tier_local.learning.evaluation.intervals import PatientBootstrap
from tier_local.learning.evaluation.results import Interval

PATIENTS = np.repeat(range(30), 10)


def resample_means(bootstrap: PatientBootstrap, values: NDArray[np.generic]) -> NDArray[np.float64]:
    return np.array([values[..., rows].mean(axis=-1) for rows in bootstrap]).T


def draw_test_sets(correlation: float, seed: int = 0) -> NDArray[np.float64]:
    """Return 500 test sets of standard normal values."""
    random = np.random.RandomState(seed)
    shared, own = random.normal(size=(500, 30))[:, PATIENTS], random.normal(size=(500, len(PATIENTS)))
    return np.asarray(correlation**0.5 * shared + (1 - correlation) ** 0.5 * own)


def measure_coverage(intervals: Iterable[Interval], truth: float) -> float:
    bounds = np.array([(each.low, each.high) for each in intervals], dtype=float)
    return float(((bounds[:, 0] <= truth) & (truth <= bounds[:, 1])).mean())


@pytest.mark.parametrize(
    ("correlation", "by_patient", "low", "high"),
    [(0, True, 0.92, 0.98), (0.5, True, 0.92, 0.98), (0.5, False, 0, 0.7)],
)
def test_coverage_of_a_mean(correlation: float, by_patient: bool, low: float, high: float) -> None:
    bootstrap = PatientBootstrap([patient if by_patient else None for patient in PATIENTS])
    means = resample_means(bootstrap, draw_test_sets(correlation))
    assert low < measure_coverage(map(bootstrap.summarize, means), 0) < high


@pytest.mark.parametrize("threshold", [0, 2])
def test_coverage_of_proportions_and_their_difference(threshold: float) -> None:
    bootstrap = PatientBootstrap(list(PATIENTS))
    one, other = (resample_means(bootstrap, draw_test_sets(0.5, seed) < threshold) for seed in (0, 1))
    assert 0.92 < measure_coverage(map(bootstrap.summarize_proportion, one), ndtr(threshold)) < 0.99
    assert measure_coverage(map(bootstrap.summarize_proportion_difference, one - other), 0) > 0.92


def test_many_independent_records_give_the_normal_interval_every_time() -> None:
    values, bootstrap = np.random.RandomState(1).normal(3, 2, 1000), PatientBootstrap([None] * 1000)
    found, half_width = (
        bootstrap.summarize(resample_means(bootstrap, values)),
        1.96 * values.std() / 1000**0.5,
    )
    assert found.value == values.mean()
    assert (found.low, found.high) == pytest.approx(
        (found.value - half_width, found.value + half_width), abs=0.015
    )
    assert bootstrap.summarize(resample_means(bootstrap, values)) == found


@pytest.mark.parametrize("copies", [1, 5])
@pytest.mark.parametrize(("value", "low", "high"), [(0, 0, 0.27753), (1, 0.72247, 1)])
def test_unanimous_records_get_the_wilson_interval_of_their_patients(
    copies: int, value: float, low: float, high: float
) -> None:
    bootstrap = PatientBootstrap([*range(10)] * copies)
    found = bootstrap.summarize_proportion(np.full(len(bootstrap), value))
    assert (found.value, found.low, found.high) == pytest.approx((value, low, high), abs=1e-5)


def test_four_wins_in_a_hundred_records_are_not_significant() -> None:
    bootstrap = PatientBootstrap(range(100))
    found = bootstrap.summarize_proportion_difference(resample_means(bootstrap, np.arange(100) < 4))
    # By hand: 4 / 102 ± 1.96 · √((6 / 102 - (4 / 102)²) / 102).
    assert (found.value, found.low, found.high) == pytest.approx((0.04, -0.007, 0.086), abs=0.003)


@pytest.mark.parametrize(
    ("patients", "values"), [(9, range(90)), (90, [0.7] * 90), (90, [np.nan, *range(89)])]
)
def test_no_interval_without_a_variance_estimate(patients: int, values: list[float]) -> None:
    bootstrap = PatientBootstrap([index % patients for index in range(90)])
    found = bootstrap.summarize(resample_means(bootstrap, np.array(values)))
    assert (found.low, found.high) == (None, None)
