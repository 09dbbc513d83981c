"""A fake ``python -m tier_local`` with the same command line and files, and arithmetic instead of a model.

Every network moves an adapter towards the same hidden target, and the loss is the distance from it. An honest
proposal therefore improves the aggregate, and one that moves away spoils it. The network file may set:

* ``name``
* ``seconds``: the duration of a job
* ``fail``: the exit code of every job
* ``away``: train in the wrong direction
* ``hang``: never finish, and ignore SIGTERM
* ``policy``: the digest of its only hospital's policy
* ``state_folder``: where each job appends a line to ``<network file>.jobs``, so that tests can count jobs
"""

import argparse
import json
import os
import signal
import sys
import time
import tomllib
from pathlib import Path
from typing import Any

import numpy as np

from contracts.adapter.manifest import adapter_digest
from contracts.digests import ZERO_DIGEST
from contracts.protocol.network_policy import NetworkPolicy
from contracts.task import TaskSpec
from contracts.task.proposal import open_proposal
from contracts.task.recipe import Recipe

STEP = 0.5


def main() -> int:
    arguments = _arguments()
    text = arguments.network.read_text()
    network = tomllib.loads(text)["network"] if arguments.network.suffix == ".toml" else json.loads(text)
    if arguments.job == "network-policy":
        arguments.out.mkdir(parents=True, exist_ok=True)
        policy = NetworkPolicy(sites={"hospital-1": network.get("policy", ZERO_DIGEST)})
        (arguments.out / "network-policy.json").write_bytes(policy.canonical_bytes())
        return 0
    state_folder = arguments.network.parent / network.get("state_folder", "")
    with (state_folder / f"{arguments.network.name}.jobs").open("a") as jobs:
        jobs.write(json.dumps({"job": arguments.job, "pid": os.getpid(), "out": str(arguments.out)}) + "\n")
    if network.get("hang"):
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        time.sleep(3600)
    time.sleep(network.get("seconds", 0.0))
    if network.get("fail"):
        sys.stderr.write("the double was told to fail\n")
        return int(network["fail"])
    spec = TaskSpec.parse(arguments.spec.read_bytes())
    parent = spec.manifest.decode(arguments.parent.read_bytes())
    arguments.out.mkdir(parents=True, exist_ok=True)
    report = (
        _train(arguments, spec, parent, network)
        if arguments.job == "train"
        else _evaluate(arguments, spec, parent)
    )
    (arguments.out / "report.json").write_text(json.dumps(report))
    return 0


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


def _train(
    arguments: argparse.Namespace, spec: TaskSpec, parent: dict[str, Any], network: dict[str, Any]
) -> dict[str, object]:
    goal = target(spec)
    step = -3 * STEP if network.get("away") else STEP
    # A per-network offset, so that no two adapters are equal.
    offset = np.random.default_rng(list(network["name"].encode())).normal(scale=0.01)
    tensors = {
        name: (parent[name] + (step + offset) * (goal[name] - parent[name])).astype(parent[name].dtype)
        for name in goal
    }
    data = spec.manifest.encode(tensors)
    (arguments.out / "adapter.safetensors").write_bytes(data)
    return {"kind": "train", "task_digest": spec.digest, "adapter_digest": adapter_digest(data)}


def _evaluate(arguments: argparse.Namespace, spec: TaskSpec, parent: dict[str, Any]) -> dict[str, object]:
    losses = {"parent": loss_nats(spec, parent)}
    for candidate in arguments.candidate:
        name, _, path = candidate.partition("=")
        losses[name] = loss_nats(spec, spec.manifest.decode(Path(path).read_bytes()))
    proposals = {path.name: open_proposal(spec, parent, path) for path in arguments.proposal}
    for name, text in (each.split("=", 1) for each in arguments.recipe):
        data = b"".join(Recipe.model_validate_json(text).iter_chunks(spec, parent, proposals))
        losses[name] = loss_nats(spec, spec.manifest.decode(data))
    return {"kind": "evaluate", "task_digest": spec.digest, "losses_nats": losses}


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    parser.add_argument("job", choices=["train", "evaluate", "network-policy"])
    parser.add_argument("--spec", type=Path)
    parser.add_argument("--network", type=Path, required=True)
    parser.add_argument("--parent", type=Path)
    parser.add_argument("--policy-digest")
    parser.add_argument("--candidate", action="append", default=[])
    parser.add_argument("--recipe", action="append", default=[])
    parser.add_argument("--proposal", action="append", type=Path, default=[])
    parser.add_argument("--out", type=Path, required=True)
    parser.add_argument("--deadline-unix-s", type=int)
    parser.add_argument("--purpose", required=True)
    parser.add_argument("--round", type=int)
    parser.add_argument("--exit-with-parent", type=int)
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
