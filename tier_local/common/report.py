"""The files that an inner job writes: its report and its progress.

Reports describe the whole network, and no single hospital.
"""

from enum import StrEnum
from pathlib import Path
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from collegium.common.system.files import atomic_write
from contracts.api.rounds import VoterMetric
from contracts.digests import Digest
from contracts.task.base_model import Precision
from contracts.task.label_correction import LabelMix
from contracts.task.recipe import Recipe
from contracts.task.training import Schedule
from tier_local.common.devices import DeviceType
from tier_local.common.files import atomic_write_unsynced
from tier_local.common.network import SiteName

REPORT_FILE = "report.json"
ADAPTER_FILE = "adapter.safetensors"
SPEC_FILE = "task.json"
PROGRESS_FILE = "progress.json"

ExclusionReason = Literal["no reply", "failed"]
"""Why a site did not contribute to a result."""

Loss = Annotated[float, Field(allow_inf_nan=False)] | None
"""Loss in nats per record; null if it is not finite or no stratum has enough records."""


class RoundReport(BaseModel):
    """Base class of the training and evaluation reports."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    task_digest: Digest
    network: str
    seconds: float
    parent_digest: Digest
    sites: int
    """Number of sites whose replies were aggregated."""
    sites_left_out: dict[SiteName, ExclusionReason]
    records: int
    """Their training or held-out records."""

    def write(self, folder: Path) -> None:
        """Write ``report.json`` into ``folder``."""
        atomic_write(folder / REPORT_FILE, (self.model_dump_json(indent=2) + "\n").encode())


class TrainReport(RoundReport):
    """The report of a training job."""

    kind: Literal["train"] = "train"
    adapter_digest: Digest
    adapter_bytes: int
    records_too_long: int
    """Records skipped because they exceed the task's or a hospital's length limit."""
    trainer: str
    precision: Precision
    devices: dict[DeviceType, int]
    """Number of sites that trained on each type of device, without those that withhold their metrics."""
    steps_per_site: int
    """With `epochs`, the upper limit: a site's own count would reveal its number of records."""
    epochs: float | None = None
    inner_rounds: int = 1
    gradient_averaging: bool = False
    batch_size: int
    micro_batch_size: int
    """The task's limit on the examples in one pass. A site takes fewer if its token budget is lower."""
    gradient_checkpointing: bool
    learning_rate: float
    schedule: Schedule
    trained_tokens: int
    """Completion tokens trained on at all sites; 0 with a trainer plugin, which does not report them."""
    first_loss_nats: Loss
    """Mean training loss over the first quarter of the first inner round, equal weight per hospital.

    With gradient averaging, the quarters are those of the whole round.
    """
    last_loss_nats: Loss
    """The same over the last quarter of the last inner round."""
    label_mix: LabelMix | None = Field(None, exclude_if=lambda each: each is None)
    """The labels' frequencies and those that the parent predicts, if the job has asked for them."""


class EvaluateReport(RoundReport):
    """The report of an evaluation job: held-out losses of the parent and the candidate adapters."""

    kind: Literal["evaluate"] = "evaluate"
    candidates: dict[str, Digest]
    """The candidates that were sent as files."""
    recipes: dict[str, Recipe] = {}
    """The candidates that the sites computed from a round's proposals."""
    losses_nats: dict[str, Loss]
    """The loss of `parent` and of every candidate."""
    strata: int
    """Number of strata with sums of their own and enough records. A classification task has none."""
    voter_metric: VoterMetric | None = None
    """The metric of the candidate that is an aggregate, on probe or held-out records."""


class JobStage(StrEnum):
    """The stages of a job, in order."""

    STARTING = "starting"
    LOADING = "loading"
    TRAINING = "training"
    EVALUATING = "evaluating"
    DONE = "done"


class Progress(BaseModel):
    """The progress of a job or of one site."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    stage: JobStage
    done: int
    total: int
    unit: Literal["steps", "records", "replies"]

    def write(self, path: Path) -> None:
        """Write the progress to `path` as JSON, atomically."""
        atomic_write_unsynced(path, self.model_dump_json().encode())


def finite_or_none(loss_nats: float) -> float | None:
    """Return the loss, or None if it is NaN or infinite, which JSON cannot represent."""
    return loss_nats if abs(loss_nats) < float("inf") else None
