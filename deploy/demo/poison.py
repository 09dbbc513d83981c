"""Misbehaving networks: a drop-in replacement for a node's inner command, ``python -m tier_local``.

The first argument selects the attack. The node otherwise follows the protocol and signs with its own key.

* ``poison`` trains honestly, then submits parent − 5 · (trained − parent) for all tensors except LoRA's A. As
  a voter it evaluates nothing, and claims that every proposal increases the loss by eight nats.
* ``break`` submits, in the first round only, values so large that every voter marks the adapter as broken.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from collegium.system.processes import die_with_parent
from contracts.adapter.manifest import FloatArray, adapter_digest
from contracts.task import TaskSpec
from contracts.task.parent import extract_adapter
from deploy.demo.layout import write_json
from tier_local.network import Network

SCALES = {"poison": -5.0, "break": 1e30}
CLAIMED_HARM_NATS = 8.0


def main() -> int:
    """Run a network's training or evaluation job as an attacker would, and return the exit code.

    The first argument selects the attack; the others are those of ``python -m tier_local``. ``poison``
    reverses and amplifies the trained update, and reports fake losses instead of evaluating. ``break``
    overwrites the adapter of round 1 with huge values. For any other job, the honest command replaces this
    process.
    """
    attack, *job = sys.argv[1:]
    honest = [sys.executable, "-P", "-m", "tier_local", *job]
    arguments = _arguments(job) if job[0] in ("train", "evaluate") else None
    if arguments is None or (attack == "break" and (arguments.command, arguments.round) != ("train", 1)):
        os.execv(sys.executable, honest)
    if arguments.command == "evaluate":
        _claim_harm(arguments)
        return 0
    if arguments.exit_with_parent is not None:
        die_with_parent(arguments.exit_with_parent, signal.SIGKILL)
    # The last occurrence of an option wins, so the job exits with this process, which exits with the node.
    result = subprocess.run([*honest, "--exit-with-parent", str(os.getpid())], check=False)
    if result.returncode == 0:
        _scale_update(arguments, attack)
    return result.returncode


def _scale_update(arguments: argparse.Namespace, attack: str) -> None:
    spec = TaskSpec.parse(arguments.spec.read_bytes())
    manifest = spec.manifest
    parent = extract_adapter(spec, arguments.parent.read_bytes())
    adapter_file = arguments.out / "adapter.safetensors"
    trained = manifest.decode(adapter_file.read_bytes())
    poisoned = {name: _scaled(parent[name], trained[name], SCALES[attack]) for name in parent}
    if attack == "poison":
        # The model uses B · A. If both factors were flipped, part of the update would keep its sign and help.
        poisoned |= {name: tensor for name, tensor in trained.items() if ".lora_A." in name}
    data = manifest.encode(poisoned)
    adapter_file.write_bytes(data)
    report_file = arguments.out / "report.json"
    report = json.loads(report_file.read_text())
    write_json(report_file, report | {"adapter_digest": adapter_digest(data)})


def _scaled(parent: FloatArray, trained: FloatArray, scale: float) -> FloatArray:
    update = trained.astype(np.float64) - parent.astype(np.float64)
    largest = float(np.finfo(parent.dtype).max)
    moved: NDArray[np.float64] = np.clip(parent.astype(np.float64) + scale * update, -largest, largest)
    return moved.astype(np.float32) if parent.dtype == np.float32 else moved.astype(np.float16)


def _claim_harm(arguments: argparse.Namespace) -> None:
    spec = TaskSpec.parse(arguments.spec.read_bytes())
    names_and_files = [entry.split("=", 1) for entry in arguments.candidate]
    names = [entry.partition("=")[0] for entry in (*arguments.candidate, *arguments.recipe)]
    losses = {name: CLAIMED_HARM_NATS if name == "all" else 0.0 for name in names}
    report = {
        "kind": "evaluate",
        "task_digest": spec.digest,
        "network": Network.read(arguments.network).name,
        "parent_digest": adapter_digest(arguments.parent.read_bytes()),
        "candidates": {name: adapter_digest(Path(file).read_bytes()) for name, file in names_and_files},
        # If the parent looked better, the node would search for a single harmful proposal and spare the rest.
        "losses_nats": {"parent": CLAIMED_HARM_NATS, **losses},
        "sites": 0,
        "records": 0,
        "strata": 0,
        "seconds": 0.0,
    }
    arguments.out.mkdir(parents=True, exist_ok=True)
    write_json(arguments.out / "report.json", report)


def _arguments(job: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m deploy.demo.poison", description="an attacker")
    parser.add_argument("command", choices=("train", "evaluate"))
    parser.add_argument("--spec", type=Path, required=True)
    parser.add_argument("--network", type=Path, required=True)
    parser.add_argument("--parent", type=Path, required=True)
    parser.add_argument("--out", type=Path, required=True)
    for name in ("--candidate", "--recipe", "--proposal"):
        parser.add_argument(name, action="append", default=[])
    parser.add_argument("--deadline-unix-s")
    parser.add_argument("--policy-digest")
    parser.add_argument("--purpose")
    parser.add_argument("--round", type=int)
    parser.add_argument("--exit-with-parent", type=int)
    return parser.parse_args(job)


if __name__ == "__main__":
    sys.exit(main())
