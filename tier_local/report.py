"""The reports of inner jobs, and the progress file while one runs.

A report is the network's: it holds no figure of a single hospital, and names those only that were left out.
"""

from enum import StrEnum
from pathlib import Path
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from collegium.system.files import atomic_write
from contracts.digests import Digest
from contracts.task.base_model import Precision
from contracts.task.training import Schedule
from tier_local.files import atomic_write_unsynced
from tier_local.network import SiteName

REPORT_FILE = "report.json"
ADAPTER_FILE = "adapter.safetensors"
SPEC_FILE = "task.json"
PROGRESS_FILE = "progress.json"
FAILURE_FILE = "failure.json"
NETWORK_POLICY_FILE = "network-policy.json"

ExclusionReason = Literal["no answer", "failed"]
"""Why a site is not in a result."""

Loss = Annotated[float, Field(allow_inf_nan=False)] | None
"""Nats per record; null where the loss is NaN or infinite, or no stratum holds enough records."""


class _Report(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")

    def to_json(self) -> bytes:
        """Indented JSON, ending with a line feed."""
        return (self.model_dump_json(indent=2) + "\n").encode()

    def write(self, folder: Path) -> None:
        """Write ``report.json`` into ``folder``."""
        atomic_write(folder / REPORT_FILE, self.to_json())


class TrainReport(_Report):
    """What a network says about an adapter that it trained."""

    kind: Literal["train"] = "train"
    task_digest: Digest
    network: str
    parent_digest: Digest
    adapter_digest: Digest
    adapter_bytes: int
    sites: int
    """Those whose work is in the adapter."""
    sites_left_out: dict[SiteName, ExclusionReason]
    records: int
    """Training records of these hospitals."""
    records_too_long: int
    """Further ones that were left out, by the task's or a hospital's limit."""
    trainer: str
    precision: Precision
    sites_on_gpu: int
    steps_per_site: int
    batch_size: int
    micro_batch_size: int
    """So many of a batch are computed at a time; where that is not all, gradients are accumulated."""
    gradient_checkpointing: bool
    learning_rate: float
    schedule: Schedule
    trained_tokens: int
    """Answer tokens that the steps of all sites learnt from; 0 where a trainer of others does not count."""
    first_loss_nats: Loss
    """Mean training loss over the first quarter of the steps, equal weight per hospital."""
    last_loss_nats: Loss
    """The same over the last quarter."""
    seconds: float


class EvaluateReport(_Report):
    """A network's losses of the parent and of the candidates on its hospitals' held-out records."""

    kind: Literal["evaluate"] = "evaluate"
    task_digest: Digest
    network: str
    parent_digest: Digest
    candidates: dict[str, Digest]
    losses_nats: dict[str, Loss]
    """``parent`` and every candidate."""
    sites: int
    """Those whose records were measured."""
    sites_left_out: dict[SiteName, ExclusionReason]
    records: int
    strata: int
    """Strata that held enough records in the whole network to count."""
    seconds: float


class FailureReport(BaseModel):
    """Why a command has no result, in a sentence; where a hospital's policy refuses, by which rule."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    message: str
    rule: str | None = None
    site: str | None = None
    """None where the network as a whole refuses."""

    def write(self, folder: Path) -> None:
        """Write ``failure.json`` into ``folder``."""
        atomic_write(folder / FAILURE_FILE, self.model_dump_json(exclude_none=True).encode())


class Stage(StrEnum):
    """What a job is doing."""

    PREPARING = "preparing"
    STARTING = "starting"
    LOADING = "loading"
    TRAINING = "training"
    EVALUATING = "measuring"
    DONE = "done"


class Progress(BaseModel):
    """How far a job, or one site of it, has come."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    stage: Stage
    done: int
    total: int
    unit: Literal["steps", "records"]

    def write(self, path: Path) -> None:
        """Replace the file at ``path``."""
        atomic_write_unsynced(path, self.model_dump_json().encode())


def finite_or_none(loss_nats: float) -> float | None:
    """The loss, or None when it is NaN or infinite (JSON has neither)."""
    return loss_nats if abs(loss_nats) < float("inf") else None
