"""A noisy vote is the Gaussian mechanism that the accountant assumes, and noise alone refuses nobody."""

import numpy as np
import pytest

from contracts.task.privacy import DifferentialPrivacy
from tests.support.local_policies import PRIVACY
from tier_local.aggregation.votes import score_loss_changes
from tier_local.privacy import loss_changes
from tier_local.privacy.loss_changes import MAX_VOTING_PATIENTS, LossChanges

SETTINGS = DifferentialPrivacy(**PRIVACY | {"vote_noise_multiplier": 2.5, "vote_clip_nats": 0.4})


def release(changes_CP):
    names, patients = list("abcdefgh"[: len(changes_CP)]), [[each] for each in range(changes_CP.shape[1])]
    return LossChanges.release(SETTINGS, names, patients, lambda chosen: changes_CP[:, chosen])


@pytest.fixture
def stds(monkeypatch):
    """The noise of each draw, which is left out."""
    found = []
    monkeypatch.setattr(
        loss_changes, "sample_gaussian", lambda count, std: found.append(std) or np.zeros(count)
    )
    return found


@pytest.fixture
def generator(monkeypatch):
    seeded = np.random.default_rng(0)
    monkeypatch.setattr(loss_changes, "sample_gaussian", lambda count, std: seeded.normal(0, std, count))
    return seeded


@pytest.mark.parametrize("candidates", [1, 3, 8])
def test_one_patient_costs_at_most_one_release(stds, candidates):
    seeded, costs = np.random.default_rng(candidates), []
    for _ in range(50):
        changes_CP = seeded.normal(0, 10 ** seeded.uniform(-2, 1), (candidates, 20))
        one, other = release(changes_CP), release(changes_CP[:, 1:])
        count_std, sum_std = stds[-2:]
        moved = np.subtract([*one.sums.values()], [*other.sums.values()])
        costs.append(((one.patients - other.patients) / count_std) ** 2 + moved @ moved / sum_std**2)
    # Sums are rounded after the noise.
    assert max(costs) == pytest.approx(1 / SETTINGS.vote_noise_multiplier**2, rel=0.02)


def test_a_large_hospital_evaluates_only_a_sample(stds):
    vote = release(np.full((1, 80_000), -0.1))
    assert vote.patients == MAX_VOTING_PATIENTS
    assert score_loss_changes(SETTINGS, [vote])["a"] == pytest.approx(-0.1, rel=0.2)


@pytest.mark.parametrize("patients", [0, 5, 30, 100])
def test_noise_alone_rarely_refuses(generator, patients):
    votes = [release(np.zeros((3, patients))) for _ in range(500)]
    assert (
        np.mean([score < 0 for each in votes for score in score_loss_changes(SETTINGS, [each]).values()])
        < 0.015
    )


def test_harm_shows_in_nats(generator):
    changes_CP = generator.normal([[-0.15], [0.1]], 0.2, (2, 150))
    assert score_loss_changes(SETTINGS, [release(changes_CP)]) == pytest.approx(
        {"a": -0.15, "b": 0.1}, abs=0.05
    )


def test_a_site_states_at_most_the_clip_for_each_of_its_patients():
    honest, liar = LossChanges(patients=900, sums={"a": -450}), LossChanges(patients=100, sums={"a": 1e11})
    assert score_loss_changes(SETTINGS, [honest, liar])["a"] == pytest.approx(0.4 * -0.35, abs=0.01)


def test_every_patient_weighs_the_same():
    large, small = LossChanges(patients=400, sums={"a": 0}), LossChanges(patients=40, sums={"a": -22})
    assert score_loss_changes(SETTINGS, [large, small])["a"] == pytest.approx(0.4 * -22 / 440)
