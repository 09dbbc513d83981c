"""Inner rounds with real training: equal results in every runner, site weights, and the site's cache."""

import json
import random
from pathlib import Path
from typing import Any

import pytest

from contracts.aggregation import Contribution
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.task import TaskSpec
from contracts.task.communication import get_inner_format
from contracts.task.parent import next_parent
from contracts.task.proposal import decode_proposal
from contracts.task.recipe import Recipe
from tests.support.local_world import LocalWorld, make_world, run, write_records
from tests.support.task_specs import changed, encode_proposal
from tests.support.training_site import TrainingSite
from tests.support.transfers import record_transfers
from tests.support.world_network import WorldNetwork
from tier_local.learning.kinds.base import RecordEncoder
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.plain_gradient import PlainGradient
from tier_local.messages import is_failure

pytestmark = pytest.mark.usefixtures("no_memory_limit")


@pytest.fixture
def world(tmp_path: Path) -> LocalWorld:
    return make_world(tmp_path)


def with_training(world: LocalWorld, **changes: object) -> TaskSpec:
    return changed(world.spec, training=world.spec.training.model_dump(mode="json") | changes)


def record_calls(monkeypatch: pytest.MonkeyPatch, owner: type, method: str) -> list[Any]:
    """Return a list that receives the first argument of each call."""
    calls, original = [], getattr(owner, method)

    def recorded(self: object, *arguments: Any, **options: Any) -> Any:
        calls.append(arguments[0])
        return original(self, *arguments, **options)

    monkeypatch.setattr(owner, method, recorded)
    return calls


def test_a_train_job_and_a_simulation_give_the_same_bytes(world: LocalWorld, tmp_path: Path) -> None:
    write_records(world.hospital(1) / "train.jsonl", 80, random.Random(1))
    spec = with_training(world, steps=100, epochs=1, inner_rounds=3, min_inner_steps=1)
    world.spec_file.write_bytes(spec.canonical_bytes())
    done = run(*world.job("train", tmp_path / "out"))
    assert done.returncode == 0, done.stderr
    network = WorldNetwork(world, spec)
    expected = spec.manifest.encode(network.train(1))
    assert (tmp_path / "out/adapter.safetensors").read_bytes() == expected
    # One epoch, with one target token per record.
    assert json.loads((tmp_path / "out/report.json").read_bytes())["trained_tokens"] == 80 + 24


def test_an_epoch_uses_each_example_once_across_inner_rounds(
    world: LocalWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = [json.dumps({"text": f"record {number}", "label": "a"}) for number in range(200)]
    (world.hospital(1) / "train.jsonl").write_text("\n".join(lines))
    batches = record_calls(monkeypatch, PlainGradient, "compute")
    spec = with_training(world, steps=100, epochs=1, inner_rounds=3, min_inner_steps=1)
    network = WorldNetwork(world, spec, hospitals=1)
    network.train(1)
    seen = [example.input_ids.tobytes() for batch in batches for example in batch]
    assert len(seen) == len(set(seen)) == 200


def test_five_contrary_records_do_not_undo_a_large_site(world: LocalWorld) -> None:
    write_records(world.hospital(1) / "train.jsonl", 500, random.Random(1))
    (world.hospital(2) / "train.jsonl").write_text((json.dumps({"text": "mnopmx", "label": "b"}) + "\n") * 5)

    def gain_nats(hospitals: int, site_weights: str) -> float:
        network = WorldNetwork(world, with_training(world, steps=30, site_weights=site_weights), hospitals)
        losses: Any = network.evaluate({"trained": network.train(1)})
        return float(losses["parent"] - losses["trained"])

    assert gain_nats(2, "examples") > 0.9 * gain_nats(1, "examples") > gain_nats(2, "equal")


def test_model_and_tokens_are_reused_until_the_records_change(
    world: LocalWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    loads, encoded = (
        record_calls(monkeypatch, Learner, "__init__"),
        record_calls(monkeypatch, RecordEncoder, "encode"),
    )
    network = WorldNetwork(world, with_training(world, inner_rounds=3), hospitals=1)
    network.train(1)
    write_records(world.hospital(1) / "train.jsonl", 23, random.Random(5))
    network.train(2)
    assert (len(loads), [len(records) for records in encoded]) == (1, [24, 23])


def test_site_accepts_only_the_next_inner_round_with_true_digests(world: LocalWorld) -> None:
    site = TrainingSite(world, with_training(world, inner_rounds=2))
    site.permit()

    def is_accepted(inner_round: int, **changes: str) -> bool:
        return not is_failure(site.request(inner_round, **changes))

    assert [is_accepted(number) for number in (2, 1, 2, 2, 3, 1)] == [False, True, True, False, False, True]
    assert not is_accepted(2, parent_digest=ZERO_DIGEST)
    assert not is_accepted(2, start_digest=ZERO_DIGEST)
    site.cache.free()
    assert is_accepted(2)


def test_vote_from_proposals_gives_the_losses_of_whole_adapters(world: LocalWorld) -> None:
    spec = changed(world.spec, compression={"method": "quantized_delta"})
    network = WorldNetwork(world, spec)
    with record_transfers() as training_bytes:
        files = [encode_proposal(spec, network.parent.adapter, network.train(number)) for number in (1, 2)]
    proposals = {sha256_digest(data): data for data in files}
    contributions = [
        Contribution(digest, digest, decode_proposal(spec, network.parent.adapter, data))
        for digest, data in proposals.items()
    ]

    with record_transfers() as voting_bytes:
        losses = network.evaluate({"all": Recipe.from_contributions(contributions)}, files)

    # Each of the two sites downloads the parent once, and uploads an update in each round.
    assert sorted(training_bytes) == [get_inner_format(spec).file_bytes] * 4 + [len(network.parent.data)] * 2
    assert voting_bytes == [*map(len, files)] * 2
    assert losses == network.evaluate({"all": next_parent(spec, network.parent, contributions).adapter})
