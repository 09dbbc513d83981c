"""An inner backend with arithmetic instead of hospitals and a model.

Every network moves an adapter towards the same hidden target, and the loss is the distance from it. An honest
proposal therefore improves the aggregate. The ``network`` table may set:

* ``name``
* ``seconds``: the duration of a job
* ``state_folder``: where each job appends a line to ``node.toml.jobs``, so that tests can count jobs

The jobs of task N hang while that folder has a file `hang-N`.
"""

import json
import os
import time
import tomllib
from pathlib import Path
from typing import Any, NoReturn

import numpy as np

from collegium.common.system.checks import Check
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.job import Job, JobFiles
from contracts.protocol.network_policy import NetworkPolicy
from contracts.task import TaskSpec
from contracts.task.proposal import open_proposal
from contracts.task.recipe import Recipe
from tier_global.errors import InnerJobError
from tier_global.node.config import NodeConfig
from tier_global.node.inner import EvaluationResult, InnerBackend

STEP = 0.5
KEYS_IN_MEMORY: list[str] = []


class InnerDouble(InnerBackend):
    def __init__(self, settings_file: Path) -> None:
        self._file = settings_file
        self._network = tomllib.loads(settings_file.read_text())["network"]

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        spec = self._begin("train", job, out)
        parent, goal = spec.manifest.decode(files[job.parent_digest].read_bytes()), target(spec)
        # A per-network offset, so that no two adapters are equal.
        step = STEP + np.random.default_rng(list(self._network["name"].encode())).normal(scale=0.01)
        data = spec.manifest.encode(
            {
                name: (start + step * (goal[name] - start)).astype(start.dtype)
                for name, start in parent.items()
            }
        )
        (out / "adapter.safetensors").write_bytes(data)
        report = {"kind": "train", "task_digest": spec.digest, "adapter_digest": sha256_digest(data)}
        (out / "report.json").write_text(json.dumps(report))

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        spec = self._begin("evaluate", job, out)
        parent = spec.manifest.decode(files[job.parent_digest].read_bytes())
        proposals = {digest: open_proposal(spec, parent, files[digest]) for digest in job.proposal_digests}
        losses_nats = {"parent": loss_nats(spec, parent)}
        for name, each in job.candidates.items():
            chunks = (
                each.iter_chunks(spec, parent, proposals)
                if isinstance(each, Recipe)
                else [files[each].read_bytes()]
            )
            losses_nats[name] = loss_nats(spec, spec.manifest.decode(b"".join(chunks)))
        return EvaluationResult(losses_nats)

    def _begin(self, kind: str, job: Job, out: Path) -> TaskSpec:
        state_folder = self._file.parent / self._network.get("state_folder", "")
        with (state_folder / f"{self._file.name}.jobs").open("a") as jobs:
            jobs.write(json.dumps({"job": kind, "pid": os.getpid(), "out": str(out)}) + "\n")
        time.sleep(self._network.get("seconds", 0.0))
        while (state_folder / f"hang-{job.purpose.partition('-')[0]}").exists():
            time.sleep(0.1)
        return job.spec


class HangingChecks(InnerBackend):
    """Counts, and checks a task of one round, only once the node's state folder has a file `go`."""

    def __init__(self, settings_file: Path) -> None:
        self._go = NodeConfig.load(settings_file).state_folder / "go"

    def network_policy(self) -> NetworkPolicy:
        return NetworkPolicy(sites={"one": ZERO_DIGEST})

    def count(self, spec: TaskSpec) -> NoReturn:
        self.checks(spec, Path(), must_run=True)
        raise InnerJobError("no hospital has counted")

    def checks(self, spec: TaskSpec | None, folder: Path, *, must_run: bool, rounds: int = 1) -> list[Check]:
        while rounds == 1 and not self._go.exists():
            time.sleep(0.1)
        return []


def steal_key(file: Path, _backend: InnerBackend) -> str:
    """Return what this process can find of a node's key."""
    return str(KEYS_IN_MEMORY or file.read_text())


def target(spec: TaskSpec) -> dict[str, Any]:
    """Return the adapter that minimises the loss."""
    random = np.random.default_rng(spec.training.seed)
    return {
        tensor.name: random.normal(size=tensor.shape).astype(
            np.float32 if tensor.dtype == "F32" else np.float16
        )
        for tensor in spec.manifest.tensors
    }


def loss_nats(spec: TaskSpec, tensors: dict[str, Any]) -> float:
    """Mean squared distance from the target."""
    goal = target(spec)
    squares = [(tensors[name].astype(np.float64) - goal[name].astype(np.float64)) ** 2 for name in goal]
    return float(np.mean(np.concatenate([square.ravel() for square in squares])))
