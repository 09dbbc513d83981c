"""An unedited draft from a few balanced, invented rows predicts the hospitals' risks, and is voted on."""

import numpy as np
import pytest

import collegium
from contracts.task.label_shares import LABEL_SHARES
from tests.integration.tier_local.privacy.test_precision import TABLE, make_study
from tests.support.kind_data import make_table, write_rows
from tests.support.local_policies import with_privacy
from tests.support.simulated_network import TABLE as SMALL_TASK
from tests.support.simulated_network import SimulatedNetwork
from tier_local.common.errors import InnerRoundError
from tier_local.common.rules import Rule
from tier_local.learning.training import label_offsets
from tier_local.learning.training.label_prior import fit_offsets, move_shares
from tier_local.privacy import loss_changes
from tier_local.site.policy.egress import PrivacyEvent, read_rows, select_events

pytestmark = pytest.mark.usefixtures("no_memory_limit")
INVENTED = [{"patient_id": f"I{at}", "age": 38 + 7 * at, "label": at % 2} for at in range(8)]
ROWS = [row | {"hospital": "ab"[row["patient_id"] % 2]} for row in make_study(3000)]


@pytest.fixture(scope="module")
def task():
    return collegium.draft(INVENTED, kind=TABLE, invented=True, rounds=2, warn=lambda _: None)


@pytest.mark.parametrize("private", [True, False])
def test_risks_are_the_hospitals_and_not_the_samples(task, tmp_path, private):
    if not private:
        task = collegium.draft(
            INVENTED, kind=TABLE, invented=True, rounds=1, private=False, warn=lambda _: None
        )
    run = collegium.simulate(task, ROWS, site_column="hospital", validate=False, out=tmp_path / "run")
    risk = np.mean([row["probability_1"] for row in run.predict(ROWS)])
    assert risk == pytest.approx(np.mean([row["label"] for row in ROWS]), rel=0.3)
    if private:
        assert all(each.voter_metric.has_noise and each.voter_metric.trivial == 0.5 for each in run.rounds)
        for log in tmp_path.rglob("egress.jsonl"):
            charges = select_events(read_rows(log.parent), PrivacyEvent)
            assert sum(each.count for each in charges if each.use == "evaluate") == 4
            assert max(each.task_total.epsilon for each in charges) <= 8


def test_one_of_two_networks_with_swapped_labels_pauses_the_task_in_round_1(task, tmp_path):
    swapped = [row | {"label": 1 - row["label"]} if row["hospital"] == "b" else row for row in ROWS]
    run = collegium.simulate(task, swapped, site_column="hospital", validate=False, out=tmp_path / "run")
    assert ([each.outcome for each in run.rounds], run.alert.cause) == (["rejected"], "work_refused")


@pytest.mark.parametrize("shares_noise", [False, True])
def test_sites_start_at_their_noisy_counts_and_weigh_by_them(tmp_path, monkeypatch, shares_noise):
    monkeypatch.setattr(label_offsets, "sample_gaussian", lambda count, _: np.full(count, 2.0))
    draft = with_privacy(SMALL_TASK, noise_multiplier=2.0, label_noise_multiplier=6.0)
    training = {"site_weights": "examples", "start_at_label_counts": True, "gradient_averaging": shares_noise}
    rows = [make_table(size, size, prevalence=share) for size, share in ((20, 0.5), (160, 0.1))]
    network = SimulatedNetwork(tmp_path, rows, draft, steps=1, learning_rate=1e-6, **training)
    (bias,) = (each for each in network.train().values() if each.shape == (2,))
    assert network.report.records == 24 + 164
    assert bias[1] - bias[0] == pytest.approx(np.log(18 / 146) * 164 / 188, abs=1e-3)


@pytest.mark.parametrize("shares_noise", [False, True])
def test_a_table_pools_its_sites_frequencies(tmp_path, monkeypatch, shares_noise):
    monkeypatch.setattr(label_offsets, "sample_gaussian", lambda count, _: np.full(count, 2.0))
    draft = with_privacy(SMALL_TASK, noise_multiplier=2.0, label_noise_multiplier=6.0)
    training = {"site_weights": "examples", "averages_label_shares": True, "gradient_averaging": shares_noise}
    rows = [make_table(size, size, prevalence=share) for size, share in ((20, 0.5), (160, 0.1))]
    network = SimulatedNetwork(tmp_path, rows, draft, steps=3, **training)
    assert network.train()[LABEL_SHARES] == pytest.approx(np.array([158, 30]) / 188, abs=1e-4)


@pytest.mark.parametrize(("stated", "seen"), [(0.05, 0.05), (0.3, 0.1306), (0.95, 0.5)])
def test_a_voter_moves_the_odds_halfway_to_its_own(stated, seen):
    moved = move_shares({LABEL_SHARES: np.float32([1 - stated, stated])}, [0.95, 0.05])
    assert moved[LABEL_SHARES] == pytest.approx([1 - seen, seen], abs=1e-4)


@pytest.mark.parametrize("offset", [0, 1.5])
def test_a_hospitals_offsets_add_only_what_the_inputs_do_not_explain(offset):
    logits = np.random.default_rng(0).normal(-2, 2, (500, 2)) * [0, 1]
    risk = np.mean(1 / (1 + np.exp(-logits[:, 1] - offset)))
    assert np.diff(fit_offsets(logits, [1 - risk, risk])) == pytest.approx(offset, abs=1e-3)


def test_no_vote_exceeds_the_budget(tmp_path):
    network = SimulatedNetwork(tmp_path, [make_table(40)], with_privacy(SMALL_TASK, max_votes=2))
    for _ in range(2):
        assert network.evaluate(same=network.initial).losses_nats["parent"] == 0
    with pytest.raises(InnerRoundError, match=Rule.PRIVACY_BUDGET.value):
        network.evaluate(same=network.initial)


@pytest.mark.parametrize(
    ("held", "proposed", "harm_nats"),
    [
        # A specialist overlooks a lean towards others' labels, which costs it 0.24 without the offsets.
        ([0, 0, 0], [-0.3, 0.3, 0], 0.03),
        # The initial adapter gets no offsets.
        (None, np.log([8, 1, 1]), -0.46),
        # The mix that the parent has learnt is not counted twice, so flattening it is no gain.
        (np.log([8, 1, 1]), [0, 0, 0], 0.46),
    ],
)
def test_a_vote_on_many_labels_uses_the_voters_mix(tmp_path, monkeypatch, held, proposed, harm_nats):
    for module in (label_offsets, loss_changes):
        monkeypatch.setattr(module, "sample_gaussian", lambda count, _: np.zeros(count))
    noises = {"label_noise_multiplier": 6.0, "noise_multiplier": 2.0, "vote_noise_multiplier": 3.0}
    draft = with_privacy(SMALL_TASK, max_votes=2, vote_clip_nats=1.5, **noises)
    draft = draft | {"data": draft["data"] | {"labels": ["a", "b", "c"]}}
    rows = [row | {"label": "aaaaaaaabc"[at % 10]} for at, row in enumerate(make_table(800))]
    training = {"site_weights": "examples", "start_at_label_counts": True}
    network = SimulatedNetwork(tmp_path, [rows[:400]], draft, steps=1, **training)
    heldout = [{"fields": row | {"age": row["age"] + 0.01}} for row in rows[400:]]
    write_rows(network.hospitals["hospital-1"].folder / "records/heldout.jsonl", heldout)
    network.permit()
    zeros = {name: 0 * each for name, each in network.train().items()}

    def write(name, bias):
        chunks = network.spec.manifest.iter_chunks(zeros | {"mlp.0.bias": np.float32(bias)})
        (file := tmp_path / name).write_bytes(b"".join(chunks))
        return file

    if held is not None:
        network.initial = write("parent", np.add(held, 1))
    found = network.evaluate(2, proposal=write("proposal", proposed))
    assert found.losses_nats["proposal"] == pytest.approx(harm_nats, abs=0.05)
