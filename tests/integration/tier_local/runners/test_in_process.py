"""Jobs in the `simulator` environment: results, failing sites, the deadline and stop signals."""

import json
import resource
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from safetensors.numpy import load_file, save_file

from contracts.api.status import HEARTBEATS, HEARTBEATS_FILE
from contracts.digests import sha256_digest
from tests.support.job_commands import run_job_command
from tests.support.local_world import LocalWorld, draft, make_world, run, start
from tier_local.common.network import Network
from tier_local.learning.tasks.task import Task
from tier_local.runners.network_checks import network_checks

pytestmark = pytest.mark.usefixtures("forks")

DEADLINE_SECONDS = 300.0


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> LocalWorld:
    return make_world(tmp_path_factory.mktemp("world"))


@pytest.fixture(scope="module")
def endless(tmp_path_factory: pytest.TempPathFactory) -> LocalWorld:
    """A task that trains until it is stopped."""
    return make_world(tmp_path_factory.mktemp("endless")).with_steps(10_000)


@pytest.fixture(scope="module")
def trained(forks: None, world: LocalWorld, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a finished train job."""
    out = tmp_path_factory.mktemp("trained")
    done = run(*world.job("train", out))
    assert (done.returncode, done.stderr) == (0, "")
    return out


def report_in(folder: Path) -> dict[str, object]:
    report: dict[str, object] = json.loads((folder / "report.json").read_bytes())
    return report


def wait_until(condition: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < end, f"not within {DEADLINE_SECONDS} s: {what}"
        time.sleep(0.05)


def test_a_train_job_leaves_the_networks_adapter_and_report(world: LocalWorld, trained: Path) -> None:
    adapter = (trained / "adapter.safetensors").read_bytes()
    world.spec.manifest.decode(adapter)
    report = report_in(trained)
    assert report["kind"] == "train"
    assert report["devices"] in ({"cpu": report["sites"]}, {"cuda": report["sites"]})
    assert report["adapter_digest"] == sha256_digest(adapter)
    assert report["adapter_bytes"] == len(adapter)
    assert report["parent_digest"] == world.spec.initial_adapter_digest != report["adapter_digest"]
    assert report["task_digest"] == world.spec.digest
    # The default policy rounds each site's 24 records down.
    assert (report["sites"], report["records"], report["steps_per_site"]) == (2, 40, 6)
    assert report["sites_left_out"] == {}
    assert json.loads((trained / "progress.json").read_bytes()) == {
        "stage": "done",
        "done": 12,
        "total": 12,
        "unit": "steps",
    }


def test_the_same_inputs_give_the_same_adapter(world: LocalWorld, trained: Path, tmp_path: Path) -> None:
    assert run_job_command(world.job("train", tmp_path)) == 0
    again = (tmp_path / "adapter.safetensors").read_bytes()
    assert again == (trained / "adapter.safetensors").read_bytes()


def test_evaluate_job_scores_parent_and_candidates(world: LocalWorld, trained: Path, tmp_path: Path) -> None:
    candidate = trained / "adapter.safetensors"
    done = run(
        *world.job("evaluate", tmp_path),
        *("--candidate", f"all={candidate}", "--candidate", f"step-0={world.initial_adapter_file}"),
    )
    assert (done.returncode, done.stderr) == (0, "")
    report = report_in(tmp_path)
    losses = report["losses_nats"]
    assert isinstance(losses, dict)
    assert losses.keys() == {"parent", "all", "step-0"}
    assert losses["parent"] == losses["step-0"] != losses["all"]
    # No site has five records of a label, so all are pooled.
    assert (report["sites"], report["records"], report["strata"]) == (2, 16, 0)
    # No per-hospital count appears in what leaves the network.
    assert "hospital" not in json.dumps(report)


def test_invalid_record_is_skipped_with_a_warning_that_does_not_quote_it(
    trained: Path, tmp_path: Path
) -> None:
    world = make_world(tmp_path)
    with (world.hospital(2) / "train.jsonl").open("a") as records:
        records.write('{"text": "patient Smith", "label": "z"}\n')
    out = tmp_path / "out"
    done = run(*world.job("train", out))
    assert (done.returncode, done.stderr.count("\n")) == (0, 1)
    assert "hospital-2" in done.stderr
    assert "line 25: label:" in done.stderr
    assert "Smith" not in done.stderr
    assert report_in(out)["adapter_digest"] == report_in(trained)["adapter_digest"]


def test_a_site_that_names_no_policy_refuses_by_the_default_one(tmp_path: Path) -> None:
    assert run_job_command(make_world(tmp_path).with_steps(10_001).job("train", tmp_path / "out")) == 3


def test_a_failing_site_is_left_out_if_the_others_suffice(tmp_path: Path) -> None:
    world = make_world(tmp_path)
    (world.hospital(1) / "train.jsonl").write_text("not a record")
    settings = json.loads(world.network_file.read_bytes()) | {"min_sites": 1, "reply_timeout_seconds": 600}
    world.network_file.write_text(json.dumps(settings))
    limits = resource.getrlimit(resource.RLIMIT_DATA)
    assert run_job_command(world.job("train", tmp_path / "out")) == 0
    assert report_in(tmp_path / "out")["sites_left_out"] == {"hospital-1": "failed"}
    heartbeats = HEARTBEATS.validate_json((tmp_path / "out" / HEARTBEATS_FILE).read_bytes())
    assert {each.name: each.problem for each in heartbeats} == {
        "hospital-1": "policy_refused",
        "hospital-2": None,
    }
    assert resource.getrlimit(resource.RLIMIT_DATA) == limits


def test_a_dry_run_names_the_site_that_cannot_vote(tmp_path: Path) -> None:
    world = make_world(tmp_path)
    (world.hospital(2) / "heldout.jsonl").unlink()
    checks = network_checks(Network.read(world.network_file), world.spec, tmp_path, must_run=True)
    assert [check.state for check in checks] == ["ok", "failed"]


def test_a_deadline_ends_the_job(endless: LocalWorld, tmp_path: Path) -> None:
    assert run_job_command(endless.job("train", tmp_path, "--deadline-unix-s", str(time.time() + 2))) == 4
    assert not (tmp_path / "adapter.safetensors").exists()


def test_a_stop_signal_ends_the_job(endless: LocalWorld, tmp_path: Path) -> None:
    progress = tmp_path / "progress.json"
    with start(endless.job("train", tmp_path)) as job:
        try:
            wait_until(lambda: progress.exists() and json.loads(progress.read_bytes())["done"], "a step")
            job.terminate()
            assert job.wait(DEADLINE_SECONDS) == -signal.SIGTERM
        finally:
            job.kill()
    assert not (tmp_path / "adapter.safetensors").exists()


def test_a_parent_with_another_manifest_is_bad_input(world: LocalWorld, tmp_path: Path) -> None:
    tensors = load_file(world.initial_adapter_file)
    tensors.popitem()
    save_file(tensors, tmp_path / "short.safetensors")
    arguments = world.job("train", tmp_path / "out")
    arguments[arguments.index("--parent") + 1] = str(tmp_path / "short.safetensors")
    done = run(*arguments)
    assert done.returncode == 2
    assert "adapter parent" in done.stderr
    assert "is missing" in done.stderr


def test_initial_adapter_is_reproducible(world: LocalWorld, tmp_path: Path) -> None:
    Task(draft(), world.model_cache).build(tmp_path / "again")
    for name in ("task.json", "adapter.safetensors"):
        assert (tmp_path / "again" / name).read_bytes() == (world.spec_file.parent / name).read_bytes()
    assert sha256_digest(world.spec_file.read_bytes()) == world.spec.digest
    assert sha256_digest(world.initial_adapter_file.read_bytes()) == world.spec.initial_adapter_digest
