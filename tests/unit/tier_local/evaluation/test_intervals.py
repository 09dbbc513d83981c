"""Means with their 95 % intervals."""

import numpy as np
import pytest

from tier_local.evaluation.intervals import bootstrap_mean, paired_difference_interval, wilson_interval


@pytest.mark.parametrize(
    ("right", "records", "low", "high"),
    # Values of the closed formula, worked out by hand for p = 0, 1/2 and 1.
    [(0, 10, 0.0, 0.27753), (5, 10, 0.23659, 0.76341), (10, 10, 0.72247, 1.0)],
)
def test_the_wilson_interval(right: int, records: int, low: float, high: float) -> None:
    found = wilson_interval(np.arange(records) < right)
    assert (found.value, found.low, found.high) == pytest.approx((right / records, low, high), abs=1e-5)


def test_interval_matches_the_normal_approximation_for_many_records() -> None:
    values = np.random.RandomState(1).normal(3.0, 2.0, 4000)
    found = bootstrap_mean(values)
    half_width = 1.96 * values.std() / len(values) ** 0.5
    assert found.value == pytest.approx(values.mean())
    assert found.low is not None
    assert found.high is not None
    assert found.high - found.value == pytest.approx(half_width, rel=0.1)
    assert found.value - found.low == pytest.approx(half_width, rel=0.1)
    assert bootstrap_mean(values) == found


def test_strata_have_equal_weight() -> None:
    values, strata = np.array([1.0] * 100 + [3.0] * 2), np.array([0] * 100 + [1] * 2)
    assert bootstrap_mean(values, strata).value == 2.0


@pytest.mark.parametrize(
    ("values", "strata"), [([1, 2], [0, 0]), ([7] * 50, [0] * 50), ([*range(20)], [*range(20)])]
)
def test_no_interval_without_a_variance_estimate(values: list[int], strata: list[int]) -> None:
    found = bootstrap_mean(np.array(values, dtype=np.float64), np.array(strata))
    assert (found.low, found.high) == (None, None)


# By hand: 0 ± 1.96 · √(0.5 / 4), and 0.5 ± 1.96 · √(0.75 / 4).
@pytest.mark.parametrize(("more", "low", "high"), [(0.0, -0.693, 0.693), (1.0, -0.349, 1.0)])
def test_two_agreeing_records_do_not_give_a_significant_difference(
    more: float, low: float, high: float
) -> None:
    found = paired_difference_interval(np.full(2, more))
    assert (found.value, found.low, found.high) == pytest.approx((more, low, high), abs=1e-3)
