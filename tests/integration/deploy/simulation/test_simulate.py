"""`collegium simulate` on the tiny random Llama."""

import json
import random
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.cli.exit_codes import ExitCode
from contracts.digests import sha256_digest
from deploy.simulation.cli import app
from deploy.simulation.data import find_hospitals, partition_records
from tests.support.local_world import LocalWorld, draft, make_world, write_records

pytestmark = pytest.mark.usefixtures("no_memory_limit")

TRAINING = {"steps": 20, "inner_rounds": 2, "batch_size": 8, "learning_rate": 0.01, "seed": 7}


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> LocalWorld:
    world = make_world(tmp_path_factory.mktemp("world"))
    for name, count in (("train", 120), ("heldout", 36)):
        write_records(world.folder / "all" / f"{name}.jsonl", count, random.Random(name))
    return world


def simulate(world: LocalWorld, folder: Path, *options: str, **changes: Any) -> tuple[int, Any]:
    (folder / "draft.json").write_text(json.dumps(draft(**{"training": TRAINING} | changes)))
    paths = {
        "draft": folder / "draft.json",
        "data": world.folder / "all",
        "model-cache": world.model_cache,
        "out": folder / "out",
    }
    arguments = [f"--{name}={path}" for name, path in paths.items()]
    result = CliRunner().invoke(app, [*arguments, "--threads=1", "--json", *options], catch_exceptions=False)
    return result.exit_code, json.loads(result.stdout).get("data")


@pytest.mark.parametrize(
    "changes",
    [
        {"compression": {"method": "quantized_delta"}},
        {
            "aggregation": {"rule": "mean"},
            "outer_optimiser": {
                "name": "momentum",
                "momentum_millionths": 1,
                "learning_rate_millionths": 10**6,
            },
        },
    ],
    ids=["compressed", "outer optimiser"],
)
def test_rounds_lower_every_voters_loss(world: LocalWorld, tmp_path: Path, changes: dict[str, Any]) -> None:
    code, report = simulate(world, tmp_path, "--term=rounds=2", "--term=proposers=2", **changes)
    first, second = report["rounds"]
    assert (code, first["outcome"], len(first["proposals"])) == (0, "final", 2)
    assert second["losses_before_nats"] == pytest.approx(first["losses_after_nats"], abs=0.01)
    assert max(second["losses_after_nats"].values()) < 0.9 * min(first["losses_before_nats"].values())
    assert second["model_digest"] == sha256_digest((tmp_path / "out/adapter.safetensors").read_bytes())
    assert json.loads((tmp_path / "out/report.json").read_bytes()) == report


def test_voters_refuse_a_network_with_swapped_labels(world: LocalWorld, tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    partition_records(world.folder / "all", tree, world.spec.data, networks=4, hospitals=1, skew=0, seed=1)
    file = tree / "network-2/hospital-1/train.jsonl"
    file.write_text(file.read_text().replace('"a"', '"c"').replace('"b"', '"a"').replace('"c"', '"b"'))
    _, report = simulate(world, tmp_path, f"--data={tree}", "--term=rounds=1")
    refused = [name for name, standing in report["rounds"][0]["proposals"].items() if standing != "accepted"]
    assert refused == ["network-2"]


def test_task_stops_early(world: LocalWorld, tmp_path: Path) -> None:
    rule = {"rounds": 2, "min_improvement_micronats": 2_000_000}
    _, report = simulate(world, tmp_path, "--networks=2", "--hospitals=1", early_stopping=rule)
    assert len(report["rounds"]) == 2


@pytest.mark.parametrize(
    "option", ["--term=training_s=5", "--term=rounds=0", "--networks=40", "--data=/nowhere", "--out=."]
)
def test_bad_input_is_rejected_before_any_work(world: LocalWorld, tmp_path: Path, option: str) -> None:
    assert simulate(world, tmp_path, option)[0] == ExitCode.BAD_INPUT
    assert not (tmp_path / "out").exists()


def test_network_that_could_not_vote_is_rejected_before_any_work(world: LocalWorld, tmp_path: Path) -> None:
    data = draft()["data"] | {"min_stratum_records": 13}
    assert simulate(world, tmp_path, data=data)[0] == ExitCode.BAD_INPUT
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(("skew", "labels"), [(0, 2), (0.5, 2), (1, 1)])
def test_partition_uses_every_record_once(
    world: LocalWorld, tmp_path: Path, skew: float, labels: int
) -> None:
    source = world.folder / "all"
    partition_records(source, tmp_path, world.spec.data, networks=2, hospitals=3, skew=skew, seed=1)
    folders = [folder for network in find_hospitals(tmp_path).values() for folder in network.values()]
    parts = [(folder / "train.jsonl").read_text().splitlines() for folder in folders]
    assert [len(part) for part in parts] == [20] * 6
    original = Counter((source / "train.jsonl").read_text().splitlines())
    assert Counter(line for part in parts for line in part) == original
    assert {len({json.loads(line)["label"] for line in part}) for part in parts} == {labels}
