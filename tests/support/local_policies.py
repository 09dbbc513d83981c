"""A hospital for tests: its folder, its clock, and a policy that permits everything unless changed."""

import json
import time
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest, TensorSpec
from contracts.task import TaskSpec
from tests.support.task_specs import task_spec
from tier_local.site.policy.enforcer import JobContext, PolicyEnforcer
from tier_local.site.policy.schema import DataUse

NOON_UNIX_S = 1_780_000_000
PARENT_DIGEST = "0x" + "22" * 32
MANIFEST = Manifest(
    tensors=(
        TensorSpec(name="layer.a", dtype="F32", shape=(3, 5)),
        TensorSpec(name="layer.b", dtype="F16", shape=(7,)),
    )
)
PRIVACY_LIMITS = {
    "unit": "record",
    "delta": 1e-5,
    "max_epsilon_per_task": 8.0,
    "max_epsilon_per_dataset": 12.0,
}
PRIVACY = {
    "unit": "record",
    "epsilon": 8,
    "delta": 1e-5,
    "sample_rate": 0.4,
    "noise_multiplier": 1.6,
    "max_steps": 30,
    "vote_noise_multiplier": 1.1,
    "max_votes": 3,
    "statistics_noise_multiplier": 4.3,
    "max_statistics": 2,
}
"""A task's `privacy` section that nearly spends its ε."""


def with_privacy(draft: dict[str, Any], **privacy: Any) -> dict[str, Any]:
    """Return a draft with differential privacy."""
    return draft | {
        "privacy": PRIVACY | privacy,
        "data": draft["data"] | {"stratum_weights": "examples", "max_vote_examples": None},
        "training": draft["training"] | {"site_weights": "equal", "epochs": None},
    }


def make_private(spec: TaskSpec, **privacy: Any) -> TaskSpec:
    """Return a task with differential privacy."""
    return TaskSpec.parse(json.dumps(with_privacy(json.loads(spec.canonical_bytes()), **privacy)).encode())


def make_spec(**training: Any) -> TaskSpec:
    """A task of 10 steps of 4 records."""
    wanted = {"steps": 10, "batch_size": 4, "learning_rate": 0.1, "seed": 1} | training
    return task_spec(MANIFEST, name="guarded", training=wanted)


def policy_fields(folder: Path, **changes: Any) -> dict[str, Any]:
    """A policy that permits everything on ``folder``/records."""
    return {
        "schema": "collegium.policy/1",
        "site": "hospital-1",
        "tasks": "any",
        "base_models": "any",
        "precisions": "any",
        "trainers": "any",
        "max_completion_tokens": None,
        "datasets": [{"folder": str(folder / "records"), "uses": ["train", "evaluate"]}],
        "work": {
            "max_steps_per_round": None,
            "max_epochs_per_round": None,
            "max_steps_per_day": None,
            "max_steps_per_task": None,
        },
        "resources": {"max_memory_bytes": None, "gpu_memory_fraction": None},
        "hours": None,
        "min_records": 1,
        "min_group_records": 1,
        "max_replies_per_day": None,
        "privacy": None,
        "share_gradients": False,
        "share_error_messages": True,
        "share_egress_summary": False,
        "kill_switch_file": "STOP",
    } | changes


@dataclass
class Hospital:
    """A hospital's folder and clock. Jobs see its policy as it is when they run."""

    folder: Path
    now_unix_s: float = NOON_UNIX_S
    spec: TaskSpec = field(default_factory=make_spec)

    @property
    def policy_file(self) -> Path:
        return self.folder / "policy.json"

    @property
    def state(self) -> Path:
        return self.folder / "state"

    def permit(self, **changes: Any) -> "Hospital":
        """Rewrite the policy as the permissive default plus ``changes``."""
        self.policy_file.write_text(json.dumps(policy_fields(self.folder, **changes)))
        self.policy_file.chmod(0o600)
        return self

    def job_context(self, use: DataUse = "train", **changes: Any) -> JobContext:
        """Return the context of a job at this hospital."""
        job_context = JobContext(
            site="hospital-1",
            use=use,
            parent_digest=PARENT_DIGEST,
            data_folder=self.folder / "records",
            recipient="the server of aurora",
            approved_policy_digest=None,
        )
        return replace(job_context, **changes)

    def enforcer(self, use: DataUse = "train", **changes: Any) -> PolicyEnforcer:
        """Return a policy enforcer, as a new job process would create it."""
        job_context = self.job_context(use, **changes)
        return PolicyEnforcer(job_context, self.policy_file, self.state, now_unix_s=lambda: self.now_unix_s)


def make_tensors(seed: int, scale: float = 1.0) -> dict[str, FloatArray]:
    """Random tensors of the manifest."""
    random = np.random.default_rng(seed)
    return {
        "layer.a": (scale * random.normal(size=(3, 5))).astype(np.float32),
        "layer.b": (scale * random.normal(size=7)).astype(np.float16),
    }


def unix_s(text: str) -> float:
    """Parse a UTC time such as "2026-01-31 12:00"."""
    return time.mktime(time.strptime(text, "%Y-%m-%d %H:%M")) - time.timezone
