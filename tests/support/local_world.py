"""A small network of two hospitals on the tiny random Llama, for the tests of inner jobs."""

import json
import os
import random
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from collegium.common.system import forking
from contracts.task import TaskSpec
from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from tests.support.paths import REPOSITORY
from tier_local.learning.models.model_cache import add
from tier_local.learning.tasks.task import Task

COMMAND = (sys.executable, "-P", "-m", "tier_local")
LABELS = "ab"
_LETTER_OF_LABEL = {"a": "x", "b": "y"}


@dataclass(frozen=True)
class LocalWorld:
    """The files of one network: task spec, initial adapter, network file and hospital data."""

    folder: Path

    @property
    def spec_file(self) -> Path:
        return self.folder / "task" / "task.json"

    @property
    def initial_adapter_file(self) -> Path:
        return self.folder / "task" / "adapter.safetensors"

    @property
    def network_file(self) -> Path:
        return self.folder / "network.json"

    @property
    def model_cache(self) -> Path:
        return self.folder / "models"

    @property
    def test_file(self) -> Path:
        return self.folder / "test.jsonl"

    @property
    def spec(self) -> TaskSpec:
        return TaskSpec.parse(self.spec_file.read_bytes())

    def hospital(self, number: int) -> Path:
        return self.folder / "data" / f"hospital-{number}"

    def job(self, command: str, out: Path, *more: str) -> list[str]:
        """The arguments of a job on this network that starts from the initial adapter."""
        files = ["--spec", str(self.spec_file), "--network", str(self.network_file)]
        return [command, *files, "--parent", str(self.initial_adapter_file), "--out", str(out), *more]

    def with_steps(self, steps: int) -> "LocalWorld":
        """Change the task's training steps; everything else stays as it is."""
        fields = json.loads(self.spec_file.read_bytes())
        fields["training"]["steps"] = steps
        self.spec_file.write_text(json.dumps(fields))
        return self


def draft(**changes: Any) -> dict[str, Any]:
    """A draft for the tiny random Llama."""
    return {
        "schema": "collegium.task/4",
        "name": "tiny",
        "base_model": {"source": {"kind": "folder", "name": "random-llama"}},
        "adapter": {
            "method": "lora",
            "rank": 4,
            "alpha": 8,
            "target_modules": ["q_proj", "v_proj", "down_proj"],
            "layers_to_transform": [2, 3],
        },
        "data": {
            "kind": "choices",
            "template": "plain",
            "labels": list(LABELS),
            "max_tokens": 32,
            "min_stratum_records": 1,
        },
        "training": {"steps": 6, "batch_size": 8, "learning_rate": 0.01, "seed": 7},
        "aggregation": {"rule": "mean", "space": "updates"},
    } | changes


def make_world(folder: Path, records: int = 24) -> LocalWorld:
    """Write the files and create the initial adapter.

    The network's sites get the default policy, which rounds their `records` down to a multiple of five.
    """
    world = LocalWorld(folder)
    generator = random.Random(5)
    for number in (1, 2):
        write_records(world.hospital(number) / "train.jsonl", records, generator)
        write_records(world.hospital(number) / "heldout.jsonl", 8, generator)
    write_records(world.test_file, 20, generator)
    sites = [{"name": f"hospital-{n}", "data_folder": str(world.hospital(n))} for n in (1, 2)]
    network = {"name": "aurora", "sites": sites, "model_cache": str(world.model_cache)}
    world.network_file.write_text(json.dumps(network))
    random_llama.write(folder / "random-llama")
    add(FolderSource(kind="folder", name="random-llama"), world.model_cache, folder / "random-llama")
    (folder / "draft.json").write_text(json.dumps(draft()))
    Task.load(folder / "draft.json", world.model_cache).build(world.spec_file.parent)
    return world


def write_records(file: Path, count: int, generator: random.Random) -> None:
    """Write records whose label follows from the last character of their text."""
    file.parent.mkdir(parents=True, exist_ok=True)
    labels = [LABELS[index % len(LABELS)] for index in range(count)]
    lines = [
        json.dumps(
            {"text": "".join(generator.choices("mnop", k=5)) + _LETTER_OF_LABEL[label], "label": label}
        )
        for label in labels
    ]
    file.write_text("\n".join(lines) + "\n")


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a job to its end."""
    with _popen(arguments, {}, stdout=subprocess.PIPE) as process:
        try:
            stdout, stderr = process.communicate()
        finally:
            process.kill()
    return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)


def start(arguments: Sequence[str], **environment: str) -> subprocess.Popen[str]:
    """Start a job with additional environment variables."""
    return _popen(arguments, environment)


def _popen(arguments: Sequence[str], environment: Mapping[str, str], **options: Any) -> Any:
    """Start a job, as a fork if the test's module uses the fixture `forks`."""
    return forking.popen(
        [sys.executable, "-P", "-m", "tests.support.job_commands", *arguments],
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": str(REPOSITORY), **environment},
        **options,
    )
