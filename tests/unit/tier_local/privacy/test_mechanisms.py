"""Noise, accounting, masks and the statistics of attacks, against independent references."""

import json
import math
from typing import Any

import numpy as np
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from scipy import stats

from contracts.aggregation.refit import fit_a
from contracts.errors import InvalidTaskSpecError
from contracts.task import TaskSpec
from contracts.task.privacy import DifferentialPrivacy
from tests.support.local_policies import PRIVACY, make_private, make_spec
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.learning.data.identifiers import count_identifiers, load_detector
from tier_local.privacy import attacks
from tier_local.privacy.accounting import Usage, calibrate, compose_tasks, compute_epsilon
from tier_local.privacy.keys import Identity
from tier_local.privacy.masking import MaskingSession, UnmaskedSum, dither
from tier_local.privacy.noise import sample_gaussian, sample_patients

SETTINGS = DifferentialPrivacy(**PRIVACY, max_votes=3)


def test_noise_is_gaussian_and_sampling_is_poisson() -> None:
    assert stats.kstest(sample_gaussian(100_001, 3), stats.norm(0, 3).cdf).pvalue > 1e-7
    batches = [sample_patients([[0, 1, 2]] * 20, 0.25, 2) for _ in range(3000)]
    sizes = list(map(len, batches))
    assert (np.mean(sizes), np.var(sizes)) == (pytest.approx(5, abs=0.2), pytest.approx(3.75, abs=0.6))
    assert {tuple(each) for batch in batches for each in batch} == {(0, 1), (0, 2), (1, 2)}


def test_epsilon_is_a_tight_upper_bound_for_the_gaussian_mechanism() -> None:
    def delta(epsilon: float) -> float:
        """Theorem 8 of arXiv:1805.06530."""
        mu = math.sqrt(3 / 1.1**2 + 2 / 4.3**2)
        return stats.norm.cdf(mu / 2 - epsilon / mu) - math.exp(epsilon) * stats.norm.cdf(
            -mu / 2 - epsilon / mu
        )

    epsilon = compute_epsilon(SETTINGS, Usage(1, 3, 2))
    assert delta(epsilon) < 1e-5 < delta(0.99 * epsilon)


@pytest.mark.parametrize(
    ("noise_multiplier", "sample_rate", "steps", "expected"),
    [(1.25, 0.2, 60, 7.8172), (2.1, 0.4, 60, 7.8697), (0.8, 0.02, 300, 4.0140)],
)
def test_epsilon_agrees_with_another_accountant(
    noise_multiplier: float, sample_rate: float, steps: int, expected: float
) -> None:
    """The expected values are from the `PLDAccountant` of Google's dp-accounting 0.7.0."""
    settings = SETTINGS.model_copy(update={"noise_multiplier": noise_multiplier, "sample_rate": sample_rate})
    assert expected <= compute_epsilon(settings, Usage(train=steps, statistics=2)) < 1.005 * expected


def test_the_epsilon_of_votes_agrees_with_another_accountant() -> None:
    """The expected value is from the `PLDAccountant` of Google's dp-accounting, for 12 votes and 2 counts."""
    settings = SETTINGS.model_copy(update={"vote_noise_multiplier": 2.5, "max_votes": 12})
    assert 6.6279 <= compute_epsilon(settings, Usage(evaluate=12, statistics=2)) < 1.005 * 6.6279


def test_counting_labels_costs_the_training_patients_one_gaussian_release() -> None:
    counting = SETTINGS.model_copy(update={"label_noise_multiplier": SETTINGS.statistics_noise_multiplier})
    assert compute_epsilon(counting, Usage(train=30)) == compute_epsilon(SETTINGS, Usage(30, statistics=1))
    assert compute_epsilon(counting, Usage(evaluate=3)) == compute_epsilon(SETTINGS, Usage(evaluate=3))


@pytest.mark.parametrize(("epsilon", "label_noise"), [(0.5, None), (8, 1.0)])
@pytest.mark.slow
def test_calibration_spends_the_target_on_training_and_on_votes(
    epsilon: float, label_noise: float | None
) -> None:
    settings = calibrate(
        SETTINGS.model_copy(update={"epsilon": epsilon, "label_noise_multiplier": label_noise})
    )
    for usage in (Usage(30, 0, 2), Usage(0, 3, 2), None):
        assert 0.98 * epsilon < compute_epsilon(settings, usage) <= epsilon
    one, two = (compose_tasks([(settings, Usage(30, 3, 2))] * count, 1e-5) for count in (1, 2))
    assert epsilon < one < 1.5 * epsilon < two < 2.2 * epsilon


@pytest.mark.parametrize(
    "changes",
    [
        {"training": {"epochs": 1}},
        {"training": {"max_grad_norm": 1e-32}},
        {"training": {"site_weights": "examples"}},
        {"training": {"steps": 31}},
        {"training": {"trainer": "own"}, "plugin": "0x" + "11" * 32},
        {"data": {"max_vote_examples": 100}},
        {"data": {"stratum_weights": "equal"}},
    ],
)
def test_a_combination_that_is_not_covered_is_invalid(changes: dict[str, Any]) -> None:
    fields = json.loads(make_private(make_spec()).canonical_bytes())
    fields |= {name: fields[name] | each if name in fields else each for name, each in changes.items()}
    with pytest.raises(InvalidTaskSpecError, match="privacy"):
        TaskSpec.parse(json.dumps(fields).encode())


def test_masks_cancel_only_in_the_whole_sum() -> None:
    identities = [Identity(name, rsa.generate_private_key(65537, 2048)) for name in "abc"]
    sessions = {each.site: MaskingSession(each, "work", 1) for each in identities}
    keys, pins = (
        {name: each.signed_key for name, each in sessions.items()},
        {each.site: each.fingerprint for each in identities},
    )
    signatures = {name: each.join(keys, "sum", pins, 3) for name, each in sessions.items()}
    values = np.arange(-5000.0, 5000)
    uploads = [
        memoryview(b"".join(each.mask(np.split(values + 2**40, [7]), 1))) for each in sessions.values()
    ]
    seeds = [each.reveal(signatures) for each in sessions.values()]
    np.testing.assert_equal(UnmaskedSum(uploads, seeds).read(10_000, 1), 3 * values)
    for part in ((uploads[:1], seeds[:1]), (uploads[:2], seeds[:2]), (uploads, [*seeds[:2], "00" * 32])):
        assert stats.kstest(UnmaskedSum(*part).read(10_000, 2**-32) + 0.5, "uniform").pvalue > 1e-7
    huge = [memoryview(b"".join(each.mask([values * 1e30], 1))) for each in sessions.values()]
    assert (UnmaskedSum(huge, seeds).read(10_000, 1) % 2).mean() == pytest.approx(0.5, abs=0.05)
    invented = MaskingSession(Identity.for_simulation("d"), "work", 1).signed_key
    with pytest.raises(PolicyRefusalError):
        sessions["a"].join(keys | {"d": invented}, "sum", pins, 3)


@pytest.mark.parametrize("value", [0, 0.49, 0.51])
def test_dithered_rounding_has_no_threshold(value: float) -> None:
    (dithered,) = dither([np.full(50_000, value)], 1, "secret")
    assert (dithered.round().mean(), dithered.round().var()) == pytest.approx((value, 0.25), abs=0.01)


@pytest.mark.parametrize("ridge_millionths", [0, 10_000])
def test_a_crafted_b_cannot_push_a_term_out_of_the_linear_range(ridge_millionths: int) -> None:
    a, b = np.random.default_rng(1).uniform(-1, 1, (2, 8, 8)).astype(np.float32)
    for scale in np.geomspace(1e-30, 1e30, 121, dtype=np.float32):
        parallel_columns = np.zeros_like(b)
        parallel_columns[0, :2] = 1, scale
        for crafted in (scale * np.eye(8, dtype=np.float32), parallel_columns):
            assert np.abs(fit_a(a, b, a, crafted, ridge_millionths)).max() < 2**20


def test_auc_counts_ties_like_mann_whitney() -> None:
    random = np.random.default_rng(1)
    is_member = np.arange(200) < 80
    scores = (random.normal(size=200) + is_member).round()
    expected = stats.mannwhitneyu(scores[:80], scores[80:]).statistic / (80 * 120)
    assert attacks.compute_roc(scores, is_member).auc == pytest.approx(expected)


@pytest.mark.parametrize("epsilon", [0, 2])
def test_the_lower_bound_is_close_for_randomized_response(epsilon: float) -> None:
    trials = np.random.default_rng(1).random((20, 2, 2000)) < [[0.5], [1 / (1 + math.exp(epsilon))]]
    bounds = [attacks.bound_epsilon((truth ^ flips)[None] * 1.0, truth, 1e-6) for truth, flips in trials]
    assert np.median(bounds) > epsilon - 0.3
    assert sum(bound > epsilon for bound in bounds) <= 3


@pytest.mark.parametrize(
    ("text", "kinds"),
    [
        ("Write to ward@example.org or call (202) 555-0142", {"email address", "phone number"}),
        ("Tel. +49 30 23125 000, geb. 03.04.1951", {"phone number", "full date"}),
        ("MRN: 0048213, SSN 000-12-3456", {"record or insurance number", "social security number"}),
        ("Seen by Dr. Example on March 3, 2021", {"name with a title", "full date"}),
        ("BP 120/80, 1-0-1, E11.9 since 2019, platelets 150 000, CRP +12", set()),
    ],
)
def test_identifiers_are_found_in_any_kind_of_record(text: str, kinds: set[str]) -> None:
    records = {"text": text}, {"messages": [{"content": text}] * 2}, {"fields": {"note": text, "age": 3}}
    assert count_identifiers(json.dumps(each).encode() for each in records) == dict.fromkeys(kinds, 3)


def test_a_missing_spacy_model_is_an_error() -> None:
    with pytest.raises(InvalidInputError):
        load_detector("no_such_model")
