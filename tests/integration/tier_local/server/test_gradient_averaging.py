"""Gradient averaging with real training: equivalence to central training, and the hospital's policy."""

import json
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.integration.tier_local.server.test_inner_rounds import record_calls, with_training
from tests.support.local_world import LocalWorld, make_world, write_records
from tests.support.replies import decode_refusal_rule
from tests.support.training_site import TrainingSite
from tests.support.world_network import WorldNetwork
from tier_local.common.compute import ComputeOptions
from tier_local.common.rules import Rule
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.models import model_cache
from tier_local.learning.training import learner
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.plain_gradient import PlainGradient
from tier_local.messages import is_failure
from tier_local.site.policy import budgets, consent
from tier_local.site.policy.egress import EgressEvent, read_rows

pytestmark = pytest.mark.usefixtures("no_memory_limit")


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalWorld:
    # Admission sets this variable for the whole process.
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    return make_world(tmp_path)


@pytest.fixture
def batches(monkeypatch: pytest.MonkeyPatch) -> list[Sequence[Example]]:
    return record_calls(monkeypatch, PlainGradient, "compute")


def test_result_matches_central_training_on_the_joined_batches(
    world: LocalWorld, batches: list[Sequence[Example]], monkeypatch: pytest.MonkeyPatch
) -> None:
    write_records(world.hospital(1) / "train.jsonl", 40, random.Random(1))
    schedule = {"shape": "cosine", "rounds": 2, "warmup_steps": 8}
    spec = with_training(
        world,
        gradient_averaging=True,
        weight_decay=0.1,
        adam_epsilon=1e-3,
        max_grad_norm=0.5,
        schedule=schedule,
    )
    network = WorldNetwork(world, spec)
    federated = network.train(2)

    # The first hospital's 40 examples are capped at 25, and the second has 20.
    joined = [5 * [*large] + 4 * [*small] for large, small in zip(batches[::2], batches[1::2], strict=True)]
    monkeypatch.setattr(learner, "infinite_batches", lambda *_: iter(joined))
    loaded = Learner(
        load_kind(spec.data, model_cache.find(spec.base_model, world.model_cache)),
        spec,
        ComputeOptions(threads=1),
    )
    examples = list(dict.fromkeys(example for batch in joined for example in batch))
    central = loaded.train(network.parent.adapter, examples, "", 2, lambda *_: None).tensors
    for name, expected in central.items():
        moved = np.linalg.norm(expected - network.parent.adapter[name])
        assert np.linalg.norm(federated[name] - expected) < 1e-3 * moved


def test_epochs_count_passes_over_the_whole_network(
    world: LocalWorld, batches: list[Sequence[Example]]
) -> None:
    write_records(world.hospital(1) / "train.jsonl", 60, random.Random(1))
    spec = with_training(world, gradient_averaging=True, steps=100, epochs=1, min_inner_steps=1)
    network = WorldNetwork(world, spec)
    network.train(1)
    # The other hospital reports its 24 records as 20.
    assert sum(map(len, batches)) == 60 + 20


@pytest.mark.parametrize(
    ("policy", "rule"),
    [
        ({"share_gradients": False}, Rule.GRADIENTS),
        ({"min_group_records": 9}, Rule.GRADIENTS),
        ({"max_replies_per_day": 6}, Rule.REPLIES_PER_DAY),
        ({"work": {"max_steps_per_task": 5}}, Rule.STEPS_PER_TASK),
        ({"work": {"max_epochs_per_round": 1.5}}, Rule.EPOCHS_PER_ROUND),
    ],
)
def test_policy_refuses_before_the_first_gradient(
    world: LocalWorld, batches: list[Sequence[Example]], policy: dict[str, Any], rule: Rule
) -> None:
    site = TrainingSite(world, with_training(world, gradient_averaging=True, epochs=1, min_inner_steps=1))
    site.permit(**{"share_gradients": True} | policy)
    replies = [site.request(type="dry_run"), site.request(type="precheck"), site.request()]
    assert [decode_refusal_rule(reply) for reply in replies] == [rule] * 3
    assert not batches


def test_every_gradient_is_logged_charged_and_covers_a_group(
    world: LocalWorld, batches: list[Sequence[Example]]
) -> None:
    site = TrainingSite(world, with_training(world, gradient_averaging=True, batch_size=20))
    site.permit(share_gradients=True, min_group_records=20, work={"max_steps_per_task": 6})
    assert [is_failure(site.request(step)) for step in range(1, 8)] == [False] * 6 + [True]
    rows = read_rows(site.state)
    kinds = [row.entry.payloads[0].kind for row in rows if isinstance(row.entry, EgressEvent)]
    assert kinds == ["gradient"] * 6 + ["failure"]
    assert budgets.count_task_steps(rows, site.spec.digest) == 6
    assert {len(set(batch)) for batch in batches} == {20}


def test_withdrawal_edit_and_policy_change_apply_from_the_next_step(
    world: LocalWorld, batches: list[Sequence[Example]]
) -> None:
    site = TrainingSite(world, with_training(world, gradient_averaging=True, batch_size=100))
    site.permit(share_gradients=True)
    site.request(1)
    hashes = site.withdraw_first_record()
    site.request(2)
    with (world.hospital(1) / "train.jsonl").open("a") as file:
        file.write(json.dumps({"text": "new", "label": "a"}))
    site.request(3)
    site.permit(share_gradients=False)
    assert decode_refusal_rule(site.request(4)) is Rule.GRADIENTS
    assert list(map(len, batches)) == [24, 23, 24]
    with consent.open_ledger(site.state) as ledger:
        (use,) = ledger.find_uses(hashes)
    assert use.round_info.parent_digest == site.spec.initial_adapter_digest


def test_withdrawal_during_a_step_keeps_its_gradient_at_the_site(
    world: LocalWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = TrainingSite(world, with_training(world, gradient_averaging=True))
    site.permit(share_gradients=True)
    compute_gradient = Learner.compute_gradient

    def withdraw_and_compute(*arguments: Any) -> object:
        site.withdraw_first_record()
        return compute_gradient(*arguments)

    monkeypatch.setattr(Learner, "compute_gradient", withdraw_and_compute)
    assert decode_refusal_rule(site.request(1)) is Rule.CONSENT


def test_vote_does_not_let_the_server_continue_training_in_an_unlogged_round(world: LocalWorld) -> None:
    site = TrainingSite(world, with_training(world, gradient_averaging=True))
    site.permit(share_gradients=True)
    assert not is_failure(site.request(1))
    assert not is_failure(site.request(1, kind="evaluate", round_number=2))
    assert is_failure(site.request(2, round_number=2))
