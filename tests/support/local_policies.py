"""A hospital for tests: its folder, its clock, and a policy that permits everything unless changed."""

import json
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest, TensorSpec
from contracts.job import JobKind
from contracts.task import TaskSpec
from contracts.task.data import get_strata
from tests.support.site_requests import build_request
from tests.support.task_specs import task_spec
from tests.support.transport_double import TransportDouble
from tier_local.common.errors import PolicyRefusalError
from tier_local.learning.data.records import Record
from tier_local.learning.kinds.base import EncodedDataset
from tier_local.site.permit import Permit, SitePolicy
from tier_local.site.policy.approval import approve_task
from tier_local.site.policy.schema import read_policy
from tier_local.site.records import RecordCache
from tier_local.site.settings import SiteFile

NOON_UNIX_S = 1_780_000_000
PARENT_DIGEST = "0x" + "22" * 32
MANIFEST = Manifest(
    tensors=(
        TensorSpec(name="layer.a", dtype="F32", shape=(3, 5)),
        TensorSpec(name="layer.b", dtype="F16", shape=(7,)),
    )
)
ANY_TASK = "0x" + "aa" * 32
"""Stands in a test's policy for every task: `approve_if_open` copies its grant."""
GRANT = {
    "dataset": "default",
    "uses": ["train", "evaluate", "statistics", "validate"],
    "rounds": 1000,
    "expires_unix_s": 10**11,
    "outside_weights": ["base-model", "initial-adapter"],
}
PRIVACY_LIMITS = {
    "delta": 1e-5,
    "max_epsilon_per_task": 8.0,
    "max_total_epsilon": 12.0,
}
PRIVACY = {
    "unit": "record",
    "epsilon": 8,
    "delta": 1e-5,
    "sample_rate": 0.4,
    "noise_multiplier": 1.6,
    "max_steps": 30,
    "vote_noise_multiplier": 1.1,
    "statistics_noise_multiplier": 4.3,
    "max_statistics": 2,
}
"""A task's `privacy` section that nearly spends its ε."""


def with_privacy(draft: dict[str, Any], **privacy: Any) -> dict[str, Any]:
    """Return a draft with differential privacy."""
    if draft.get("aggregation", {}).get("rule") == "weighted_mean":
        draft = draft | {"aggregation": draft["aggregation"] | {"rule": "mean"}}
    if any(map(draft["training"].get, ("averages_label_shares", "start_at_label_counts"))):
        privacy = {"label_noise_multiplier": 30.0} | privacy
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


def policy_fields(
    tasks: Iterable[str] = (ANY_TASK,),
    grant: dict[str, Any] | None = None,
    privacy: dict[str, Any] | None = None,
    **changes: Any,
) -> dict[str, Any]:
    """A policy that permits everything on the records in the data folder.

    Args:
        tasks: The digests of the approved tasks.
        grant: Changes to their grants.
        privacy: The limits. Without them, differential privacy is waived.
        changes: Other fields.
    """
    return {
        "schema": "collegium.policy/3",
        "site": "hospital-1",
        "grants": dict.fromkeys(tasks, GRANT | (grant or {})),
        "datasets": {"default": {"one_row_per_person": True, "privacy_waived": privacy is None}},
        "base_models": "any",
        "precisions": "any",
        "trainers": "any",
        "max_completion_tokens": None,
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
        "privacy": privacy or PRIVACY_LIMITS,
        "share_gradients": False,
        "share_error_messages": True,
        "share_egress_summary": False,
    } | changes


def approve_if_open(policy_file: Path, spec: TaskSpec) -> None:
    """Approve a task if the policy is valid and approves `ANY_TASK`."""
    with suppress(PolicyRefusalError):
        grants = read_policy(policy_file).grants
        if ANY_TASK in grants and spec.digest not in grants:
            approve_task(policy_file, spec.digest, grants[ANY_TASK])


@dataclass
class Hospital:
    """A hospital's folder and clock. Jobs see its policy as it is when they run."""

    folder: Path
    now_unix_s: float = NOON_UNIX_S
    spec: TaskSpec = field(default_factory=make_spec)
    transport: TransportDouble = field(default_factory=TransportDouble)

    @property
    def policy_file(self) -> Path:
        return self.folder / "policy.json"

    @property
    def state(self) -> Path:
        return self.folder / "state"

    def permit(self, **changes: Any) -> "Hospital":
        """Rewrite the policy as the permissive default plus ``changes``."""
        fields = policy_fields(**{"tasks": [ANY_TASK, self.spec.digest]} | changes)
        self.policy_file.write_text(json.dumps(fields))
        self.policy_file.chmod(0o600)
        return self

    @property
    def policy(self) -> SitePolicy:
        """The policy enforcer, as a new job process would create it."""
        site = SiteFile(
            site="hospital-1",
            data_folder=self.folder / "records",
            model_cache=self.folder / "models",
            threads=1,
            progress_file=self.folder / "progress.json",
            recipient="the server of aurora",
            policy_file=self.policy_file,
            state_folder=self.state,
        )
        return SitePolicy(site, self.transport, lambda: self.now_unix_s)

    def admit(self, use: JobKind = "train", **fields: Any) -> Permit:
        """Return the permit for a request; see `build_request`."""
        approve_if_open(self.policy_file, self.spec)
        return self.policy.admit(build_request(self.spec, use, **({"parent_digest": PARENT_DIGEST} | fields)))

    def store(self, texts: Iterable[str]) -> None:
        """Replace the training and the held-out records."""
        label = get_strata(self.spec.data)[0]
        lines = "".join(json.dumps({"text": text, "label": label}) + "\n" for text in texts)
        (self.folder / "records").mkdir(exist_ok=True)
        for name in ("train.jsonl", "heldout.jsonl"):
            (self.folder / "records" / name).write_text(lines)

    def begin(self, permit: Permit, records: int = 24) -> Permit:
        """Store this many records, and open them with a permit."""
        self.store(f"note {number}" for number in range(records))
        read_texts(permit)
        return permit


def read_texts(permit: Permit) -> list[str]:
    """Return the texts of a permit's records. Each character counts as a token of the completion."""

    def encode(records: Sequence[Record], *_: object) -> EncodedDataset[Any]:
        return EncodedDataset(
            list(records), list(records), [len(each.messages[0].content) for each in records], 0
        )

    kind: Any = SimpleNamespace(encode=encode)
    return [each.messages[0].content for each in permit.records(kind, RecordCache()).selection.records]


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
