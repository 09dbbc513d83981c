"""Misbehaving networks, as replacements for a node's inner tier (``inner_backend`` in ``node.toml``).

The node otherwise follows the protocol and signs with its own key.
"""

import json
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.digests import sha256_digest
from contracts.job import PARENT, Job, JobFiles
from deploy.consortium.layout import write_json
from deploy.node.inner_backend import LocalTierBackend
from tier_global.node.inner import EvaluationResult
from tier_local.common.report import ADAPTER_FILE, REPORT_FILE

POISONING_BACKEND = "deploy.consortium.poison:PoisoningBackend"
BREAKING_BACKEND = "deploy.consortium.poison:BreakingBackend"
SCALES = {"poison": -5.0, "break": 1e30}
CLAIMED_HARM_NATS = 8.0


class PoisoningBackend(LocalTierBackend):
    """Inner tier of a network that poisons its proposals and its votes."""

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        """Train honestly, then submit parent − 5 · (trained − parent) for all tensors except LoRA's A."""
        super().train(job, files, out)
        _scale_update(job, files, out, "poison")

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        """Claim that every candidate increases the loss by eight nats, without evaluating anything."""
        return EvaluationResult({PARENT: 0.0} | dict.fromkeys(job.candidates, CLAIMED_HARM_NATS))


class BreakingBackend(LocalTierBackend):
    """Inner tier of a network whose first proposal is broken."""

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        """Train honestly, but in round 1 submit values so large that every voter marks them as broken."""
        super().train(job, files, out)
        if job.round_number == 1:
            _scale_update(job, files, out, "break")


def poison_adapter(parent: Tensors, trained: Tensors, attack: str = "poison") -> Tensors:
    """Return the adapter that an attacker submits for ``trained``; ``attack`` is a key of ``SCALES``."""
    poisoned = {name: _scaled(parent[name], trained[name], SCALES[attack]) for name in parent}
    if attack == "poison":
        # The model uses B · A. If both factors were flipped, part of the update would keep its sign and help.
        poisoned |= {name: tensor for name, tensor in trained.items() if ".lora_A." in name}
    return poisoned


def _scale_update(job: Job, files: JobFiles, out: Path, attack: str) -> None:
    spec = job.spec
    manifest = spec.manifest
    parent = spec.manifest.decode(files[job.parent_digest].read_bytes())
    adapter_file = out / ADAPTER_FILE
    trained = manifest.decode(adapter_file.read_bytes())
    poisoned = poison_adapter(parent, trained, attack)
    data = manifest.encode(poisoned)
    adapter_file.write_bytes(data)
    report_file = out / REPORT_FILE
    report = json.loads(report_file.read_text())
    write_json(report_file, report | {"adapter_digest": sha256_digest(data)})


def _scaled(parent: FloatArray, trained: FloatArray, scale: float) -> FloatArray:
    update = trained.astype(np.float64) - parent.astype(np.float64)
    largest = float(np.finfo(parent.dtype).max)
    moved: NDArray[np.float64] = np.clip(parent.astype(np.float64) + scale * update, -largest, largest)
    return moved.astype(np.float32) if parent.dtype == np.float32 else moved.astype(np.float16)
