"""Plugin interface for third-party trainers.

A trainer is an entry point in the group `collegium.trainers` whose object has a function `train(context:
TrainingContext) -> Tensors`. The task names it, and each hospital installs it and allows it in its policy.
Its code is never sent over the network, and evaluation always uses the built-in code. See
`examples/trl-trainer`.
"""

import os
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import TYPE_CHECKING, Any

from contracts.adapter.manifest import Tensors
from contracts.aggregation.ranks import match_parent_rank
from contracts.task import TaskSpec
from contracts.task.training import BUILTIN_TRAINER
from tier_local.devices import AttnImplementation
from tier_local.errors import InvalidInputError, JobFailedError
from tier_local.training.records import Record

if TYPE_CHECKING:
    import torch

GROUP = "collegium.trainers"


@dataclass(frozen=True)
class TrainingContext:
    """The input of a trainer plugin for one inner round."""

    spec: TaskSpec
    model_folder: Path | None
    """Local folder of the base model; None if the task trains from scratch."""
    parent: Tensors
    """The adapter to start from: float32 arrays by name."""
    examples: Sequence[Any]
    """The examples of the task's kind. Those of a causal language model have `input_ids` and `loss_mask`."""
    records: Sequence[Record]
    """The same records before tokenization, in the same order."""
    seed: str
    """A hexadecimal seed. Derive all randomness from it, so that training is reproducible."""
    learning_rates: Sequence[float]
    """Take one optimizer step for each entry, at that learning rate."""
    threads: int
    device: "torch.device"
    """The device that the hospital provides. The trainer must use no other."""
    attn_implementation: AttnImplementation | None
    """The hospital's choice of attention implementation; None leaves it to Transformers."""
    folder: Path
    """Scratch folder, deleted afterwards. The trainer must not write anywhere else."""
    progress: Callable[[int, int], None]
    """Call with `(done, total)` after every step. Raises if the hospital's policy stops the job."""


def require_installed(name: str) -> None:
    """Raise `InvalidInputError` unless `name` is the built-in trainer or an installed plugin."""
    if name != BUILTIN_TRAINER:
        _entry_point(name)


def run_trainer(name: str, context: TrainingContext) -> Tensors:
    """Train with the installed plugin `name`, and return its adapter after validating the tensors.

    The plugin's exceptions propagate. Sets `HF_DATASETS_CACHE` to the context's scratch folder, because that
    cache may hold records. If the task averages LoRA products (`aggregation.space` is `updates`), the plugin
    may return any rank; the result is converted to the task's rank.

    Raises:
        InvalidInputError: The plugin is not installed.
        ProtocolError: The result's tensors are not finite, or do not have the task's names and shapes.
    """
    # Keep the cache of `datasets`, which may hold records, in the scratch folder.
    os.environ["HF_DATASETS_CACHE"] = str(context.folder)
    tensors: Tensors = _entry_point(name).load().train(context)
    if context.spec.aggregation.space == "updates":
        tensors = match_parent_rank(context.parent, tensors)
    context.spec.manifest.check(tensors)
    return tensors


def redact_error(what: str, error: Exception) -> JobFailedError:
    """Wrap a third-party exception, keeping only its type and location: its message may quote a record.

    Args:
        what: What failed, as the subject of the new message.
        error: The exception, with its traceback.
    """
    frame = traceback.extract_tb(error.__traceback__)[-1]
    where = f"{Path(frame.filename).name} line {frame.lineno}"
    return JobFailedError(f"{what} failed: {type(error).__name__} in {where}")


def _entry_point(name: str) -> EntryPoint:
    found = entry_points(group=GROUP, name=name)
    if not found:
        installed = ", ".join(sorted(entry_points(group=GROUP).names)) or "none"
        raise InvalidInputError(f"the task's trainer {name} is not installed here; installed: {installed}")
    return next(iter(found))
