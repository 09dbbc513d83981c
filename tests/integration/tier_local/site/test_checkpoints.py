"""A killed site resumes its round from a checkpoint, with the same result and within its budgets."""

import json
import os
import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from contracts.digests import sha256_digest
from tests.integration.tier_local.server.test_inner_rounds import with_training
from tests.support.local_policies import make_private
from tests.support.local_world import LocalWorld, draft, make_world, start, write_records
from tests.support.replies import decode_refusal_rule
from tests.support.training_site import TrainingSite
from tests.support.waiting import until
from tests.support.world_network import WorldNetwork
from tier_local.common.network import Network
from tier_local.common.rules import Rule
from tier_local.learning.tasks.task import Task
from tier_local.learning.training import training_state
from tier_local.learning.training.plain_gradient import PlainGradient
from tier_local.messages import is_failure
from tier_local.runners import commands
from tier_local.site.cache import SiteCache
from tier_local.site.checkpoints import CHECKPOINTS_FOLDER, MAX_TASKS, delete_checkpoints
from tier_local.site.policy import budgets
from tier_local.site.policy.budgets import MAX_FREE_RETRIES
from tier_local.site.policy.egress import read_rows

pytestmark = pytest.mark.usefixtures("no_memory_limit")


class Killed(BaseException):
    """Ends a site's work without a reply."""


@dataclass
class Steps:
    """Counts the training steps that are computed, and runs an action when a count is reached."""

    count: int = 0
    actions: dict[int, Callable[[], object]] = field(default_factory=dict)

    @contextmanager
    def kill_after(self, steps: int, site: TrainingSite) -> Iterator[None]:
        def kill() -> None:
            raise Killed

        self.actions[self.count + steps] = kill
        with pytest.raises(Killed):
            yield
        site.cache, self.count = SiteCache(), 0


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> Steps:
    steps, original = Steps(), PlainGradient.compute

    def counted(*arguments: Any, **options: Any) -> Any:
        steps.actions.pop(steps.count, lambda: None)()
        steps.count += 1
        return original(*arguments, **options)

    monkeypatch.setattr(PlainGradient, "compute", counted)
    monkeypatch.setattr(training_state, "_INTERVAL_PER_SAVE_TIME", 0)
    return steps


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalWorld:
    # Admission sets this variable for the whole process.
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    return make_world(tmp_path)


@pytest.fixture
def site(world: LocalWorld) -> TrainingSite:
    site = TrainingSite(world, world.spec)
    site.permit()
    return site


def list_checkpoints(site: TrainingSite) -> list[Path]:
    return list((site.state / CHECKPOINTS_FOLDER).rglob("*.checkpoint"))


@pytest.mark.parametrize(
    "task",
    [
        {},
        {"base_model": draft()["base_model"] | {"precision": "float16"}},
        {"adapter": {"method": "full"}, "aggregation": {"rule": "mean"}},
    ],
    ids=["lora", "float16", "full"],
)
def test_resumed_round_is_identical_and_fits_an_exact_budget(
    world: LocalWorld, site: TrainingSite, steps: Steps, task: dict[str, Any]
) -> None:
    (world.folder / "draft.json").write_text(json.dumps(draft(**task)))
    Task.load(world.folder / "draft.json", world.model_cache).build(world.spec_file.parent)
    site.spec = with_training(world, steps=12, inner_rounds=3, weight_decay=0.1, schedule={"warmup_steps": 9})
    site.permit(work={"max_steps_per_task": 12, "max_steps_per_day": 12})
    expected = [site.train(number) for number in (1, 2, 3)]
    shutil.rmtree(site.state)

    site.train(1)
    with steps.kill_after(2, site):
        site.train(2)
    assert not is_failure(site.request(type="precheck"))
    assert [site.train(number) for number in (1, 2, 3)] == expected
    assert steps.count == 6
    # Another site may still die in the last inner round.
    assert [site.train(number) for number in (1, 2, 3)] == expected
    assert steps.count == 6


def list_optimizers(site: TrainingSite) -> list[Path]:
    return list((site.state / CHECKPOINTS_FOLDER).rglob("*.optimizer"))


def test_optimizer_continues_in_the_next_round_after_a_vote_and_a_restart(
    world: LocalWorld, site: TrainingSite
) -> None:
    site.spec = with_training(world, inner_rounds=2, schedule={"restart_warmup_steps": 3})
    fresh = site.train(round_number=2)
    shutil.rmtree(site.state)
    site.train(1)
    site.train(2)
    assert not is_failure(site.request(kind="evaluate"))
    site.cache = SiteCache()
    continued = site.train(round_number=2)
    assert continued[0] != fresh[0]
    site.train(2, round_number=2)
    assert len(list_optimizers(site)) == 2

    # A vote deletes the round's results, so an aborted round is computed again.
    assert not is_failure(site.request(kind="evaluate", round_number=2))
    assert site.train(round_number=2) == continued


def test_lone_hospital_loses_nothing_between_inner_rounds(world: LocalWorld) -> None:
    def train(inner_rounds: int) -> bytes:
        settings = {"steps": 12, "inner_rounds": inner_rounds, "schedule": {"restart_warmup_steps": 3}}
        site = TrainingSite(world, with_training(world, **settings))
        site.permit()
        adapter, _ = site.train()
        for number in range(2, inner_rounds + 1):
            world.initial_adapter_file.write_bytes(adapter)
            adapter, _ = site.train(number, start_digest=sha256_digest(adapter))
        return adapter

    assert train(1) == train(3)


@pytest.mark.parametrize(
    "change",
    [
        TrainingSite.withdraw_first_record,
        lambda site: write_records(site.world.hospital(1) / "train.jsonl", 24, random.Random(9)),
    ],
    ids=["withdrawal", "edit"],
)
def test_optimizer_does_not_outlast_its_records(
    site: TrainingSite, change: Callable[[TrainingSite], object]
) -> None:
    site.train()
    (earlier,) = list_optimizers(site)
    change(site)
    after = site.train(round_number=2)
    assert not earlier.exists()
    delete_checkpoints(site.state)
    assert not list_optimizers(site)
    assert site.train(round_number=2) == after


def test_private_task_keeps_no_optimizer(world: LocalWorld, site: TrainingSite) -> None:
    site.spec = make_private(world.spec)
    site.permit()
    site.train()
    assert list_checkpoints(site)
    assert not list_optimizers(site)


def test_task_of_format_2_keeps_no_optimizer(world: LocalWorld, site: TrainingSite) -> None:
    site.spec = world.spec.model_copy(update={"schema_version": "collegium.task/2"})
    site.permit()
    site.train()
    assert list_checkpoints(site)
    assert not list_optimizers(site)


@pytest.mark.slow
def test_killed_command_resumes_in_its_output_folder(world: LocalWorld, steps: Steps, tmp_path: Path) -> None:
    out = tmp_path / "out"
    with start(world.with_steps(60).job("train", out)) as process:
        try:
            until(lambda: any(out.rglob("*.checkpoint")) or process.poll() is not None, 300)
        finally:
            process.kill()
    job = commands.describe_job("train", world.spec, world.initial_adapter_file)
    commands.train(Network.read(world.network_file), *job, out)
    assert steps.count < 2 * 60
    assert not list(out.rglob("*.checkpoint"))
    network = WorldNetwork(world, world.spec)
    assert (out / "adapter.safetensors").read_bytes() == world.spec.manifest.encode(network.train(1))


def test_free_retries_are_limited(site: TrainingSite) -> None:
    site.permit(work={"max_steps_per_task": 6})
    adapters = {site.train()[0] for _ in range(1 + MAX_FREE_RETRIES)}
    assert len(adapters) == 1
    assert decode_refusal_rule(site.request()) is Rule.STEPS_PER_TASK


def test_paid_steps_do_not_cover_another_starting_adapter(world: LocalWorld, site: TrainingSite) -> None:
    site.spec = with_training(world, inner_rounds=2)
    site.permit(work={"max_steps_per_task": 6})
    other, _ = site.train(1)
    site.train(2)
    site.train(1)
    world.initial_adapter_file.write_bytes(other)
    assert decode_refusal_rule(site.request(2, start_digest=sha256_digest(other))) is Rule.STEPS_PER_TASK


@pytest.mark.parametrize(
    "change",
    [
        TrainingSite.withdraw_first_record,
        lambda site: write_records(site.world.hospital(1) / "train.jsonl", 24, random.Random(9)),
        lambda site: site.permit(min_group_records=5),
    ],
    ids=["withdrawal", "edit", "policy"],
)
def test_change_at_the_hospital_starts_the_round_anew(
    site: TrainingSite, steps: Steps, change: Callable[[TrainingSite], object]
) -> None:
    site.train()
    change(site)
    site.train()
    assert steps.count == budgets.count_task_steps(read_rows(site.state), site.spec.digest) == 12


def test_running_work_stores_nothing_after_a_withdrawal(site: TrainingSite, steps: Steps) -> None:
    steps.actions = {2: site.withdraw_first_record, 3: lambda: delete_checkpoints(site.state)}
    assert decode_refusal_rule(site.request()) is Rule.CONSENT
    assert not list_checkpoints(site)
    assert not list_optimizers(site)


def test_damaged_checkpoint_is_logged_and_discarded(site: TrainingSite, steps: Steps) -> None:
    expected = site.train()
    (file,) = list_checkpoints(site)
    assert file.stat().st_mode & 0o777 == 0o600
    data = file.read_bytes()
    for damaged in (b"", data[:-1], data[:-36] + bytes([data[-36] ^ 1]) + data[-35:]):
        file.write_bytes(damaged)
        assert site.train() == expected
    assert steps.count == 4 * 6
    assert (site.state / "site.log").read_text().count(str(file)) == 3


def test_nearly_full_disk_does_not_fail_the_round(
    site: TrainingSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = shutil.disk_usage(site.world.folder)._replace(free=1 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    site.train()
    assert not list_checkpoints(site)
    assert str(site.state / CHECKPOINTS_FOLDER) in (site.state / "site.log").read_text()


def test_obsolete_checkpoints_are_deleted(world: LocalWorld, site: TrainingSite) -> None:
    for seed in range(MAX_TASKS + 1):
        site.spec = with_training(world, steps=1, seed=seed)
        site.train(round_number=1)
        site.train(round_number=2)
        assert len(list_checkpoints(site)) == min(seed + 1, MAX_TASKS)
    site.request(kind="evaluate", round_number=2)
    assert len(list_checkpoints(site)) == MAX_TASKS - 1
    for file in list_checkpoints(site):
        os.utime(file.parents[1], (0, 0))
    site.train()
    assert len(list_checkpoints(site)) == 1
