"""Tests for clipping, noise and privacy accounting, against published and high-precision values."""

import math
import statistics

import mpmath
import numpy as np
import pytest

from tests.support.local_policies import FLOOR, make_tensors
from tests.support.memory import peak_bytes
from tier_local.policy.privacy import (
    clip_and_add_noise,
    compute_delta,
    compute_epsilon,
    mu_squared_per_update,
)
from tier_local.policy.schema import PrivacySettings

PARENT = make_tensors(1)


def privacy_settings(**changes: object) -> PrivacySettings:
    return PrivacySettings.model_validate(FLOOR | changes)


def norm_of_difference(one: dict[str, np.ndarray], other: dict[str, np.ndarray]) -> float:
    return math.sqrt(
        math.fsum(float(np.square(one[n].astype(float) - other[n].astype(float)).sum()) for n in one)
    )


# Accounting


@pytest.mark.parametrize(
    # As published with Gaussian differential privacy: the (ε, δ) pairs of a mechanism with parameter μ.
    ("mu", "epsilon", "delta"),
    [
        (3.0, 3.0, 0.566737999092),
        (0.5, 0.5, 0.0524403232877),
        (1.0, 1.0, 0.126936737507),
        (5.0, 7.0, 0.811589893405),
    ],
)
def test_published_values(mu: float, epsilon: float, delta: float) -> None:
    assert compute_delta(epsilon, mu) == pytest.approx(delta, rel=1e-11)
    assert compute_epsilon(mu * mu, delta) == pytest.approx(epsilon, rel=1e-8)


@pytest.mark.parametrize("mu", [1e-3, 0.05, 0.1, 1.0, 3.0, 20.0, 100.0])
@pytest.mark.parametrize("epsilon", [1e-3, 0.5, 1.0, 3.0, 30.0, 500.0, 5000.0])
def test_delta_matches_the_formula_at_sixty_digits(mu: float, epsilon: float) -> None:
    with mpmath.workdps(60):
        m, e = mpmath.mpf(mu), mpmath.mpf(epsilon)

        def below(x: mpmath.mpf) -> mpmath.mpf:
            return mpmath.erfc(-x / mpmath.sqrt(2)) / 2

        exact = below(m / 2 - e / m) - mpmath.e**e * below(-m / 2 - e / m)
    assert compute_delta(epsilon, mu) == pytest.approx(float(exact), rel=1e-8, abs=1e-300)


@pytest.mark.parametrize("delta", [1e-3, 1e-6, 1e-12, 1e-15])
@pytest.mark.parametrize("total", [1e-6, 0.04, 1.0, 16.0, 2500.0])
def test_epsilon_is_a_tight_upper_bound(total: float, delta: float) -> None:
    epsilon, mu = compute_epsilon(total, delta), math.sqrt(total)
    assert compute_delta(epsilon, mu) <= delta
    assert epsilon == 0.0 or compute_delta(epsilon * (1 - 1e-6), mu) > delta


def test_epsilon_is_zero_without_spending_and_infinite_without_limit() -> None:
    assert compute_epsilon(0.0, 1e-6) == 0.0
    assert compute_epsilon(1e13, 1e-6) == math.inf


def test_sensitivity_assumes_the_update_may_be_replaced_by_any_other() -> None:
    # Two clipped updates are at most two clip norms apart: μ = 2C/(z·C).
    assert mu_squared_per_update(privacy_settings(noise_multiplier=4.0)) == 0.25


# Clipping and noise


@pytest.mark.parametrize("scale", [1e-3, 0.5, 10.0, 1000.0])
def test_update_is_clipped_when_noise_is_negligible(scale: float) -> None:
    trained = {name: (PARENT[name] + change) for name, change in make_tensors(2, scale).items()}
    left = clip_and_add_noise(PARENT, trained, privacy_settings(clip_norm=1.0, noise_multiplier=0.01))
    norm = norm_of_difference(PARENT, trained)
    kept = norm_of_difference(PARENT, left)
    # The noise is 0.01 in each of 22 values; float16 rounds to three digits.
    assert kept == pytest.approx(min(norm, 1.0), abs=0.15)


def test_noise_has_the_configured_standard_deviation() -> None:
    parent = {"w": np.zeros((500, 400), dtype=np.float32)}
    left = clip_and_add_noise(parent, parent, privacy_settings(clip_norm=0.5, noise_multiplier=3.0))["w"]
    values = left.ravel().astype(float)
    assert statistics.fmean(values) == pytest.approx(0.0, abs=0.025)
    assert statistics.pstdev(values) == pytest.approx(1.5, rel=0.01)
    # The tails beyond two and three sigma match a normal distribution.
    assert np.mean(np.abs(values) > 3.0) == pytest.approx(0.0455, rel=0.07)
    assert np.mean(np.abs(values) > 4.5) == pytest.approx(0.0027, rel=0.3)


@pytest.mark.parametrize("trained", [PARENT, make_tensors(3), make_tensors(3, np.nan)])
def test_noise_never_repeats(trained: dict[str, np.ndarray]) -> None:
    one, other = (clip_and_add_noise(PARENT, trained, privacy_settings()) for _ in range(2))
    assert norm_of_difference(one, other) > 1.0


@pytest.mark.parametrize("poison", [np.nan, np.inf, -np.inf])
def test_non_finite_update_is_replaced_by_pure_noise(poison: float) -> None:
    trained = make_tensors(4)
    trained["layer.b"][2] = poison
    left = clip_and_add_noise(PARENT, trained, privacy_settings())
    assert all(np.isfinite(values).all() for values in left.values())
    assert norm_of_difference(PARENT, left) < 60.0


def test_numbers_whose_squares_overflow_are_clipped_like_others() -> None:
    trained = {**make_tensors(5), "layer.a": np.full((3, 5), 3e38, dtype=np.float32)}
    left = clip_and_add_noise(PARENT, trained, privacy_settings(noise_multiplier=0.01))
    assert norm_of_difference(PARENT, left) == pytest.approx(1.0, abs=0.15)


def test_dtypes_and_shapes_are_kept_and_float16_stays_finite() -> None:
    left = clip_and_add_noise(PARENT, PARENT, privacy_settings(clip_norm=1e6, noise_multiplier=1.0))
    assert {name: (v.dtype, v.shape) for name, v in left.items()} == {
        name: (v.dtype, v.shape) for name, v in PARENT.items()
    }
    assert np.isfinite(left["layer.b"]).all()


def test_large_update_is_never_fully_in_memory() -> None:
    parent, trained = ({"w": np.full(1 << 21, value, dtype=np.float32)} for value in (0, 1))
    assert (
        peak_bytes(lambda: clip_and_add_noise(parent, trained, privacy_settings())) < parent["w"].nbytes / 2
    )


def test_each_part_of_an_update_gets_independent_noise() -> None:
    parent = {name: np.zeros(1 << 17, dtype=np.float32) for name in "ab"}
    noise = np.concatenate(list(clip_and_add_noise(parent, parent, privacy_settings()).values()))
    assert len(np.unique(noise)) > 0.99 * len(noise)
