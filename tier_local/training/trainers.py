"""Training code of others: installed at the hospital, named by the task, permitted by the hospital's policy.

It is an entry point of the group ``collegium.trainers`` whose object has a function
``train(context: TrainingContext) -> Tensors``. Nothing of it is ever sent, and it never measures: scoring is
ours. ``docs/trainers.md`` shows one.
"""

import os
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path

from contracts.adapter.manifest import Tensors
from contracts.aggregation.ranks import match_parent_rank
from contracts.task import TaskSpec
from contracts.task.training import BUILTIN_TRAINER
from tier_local.errors import InvalidInputError, JobFailedError
from tier_local.training.encoding import Example
from tier_local.training.records import Record

GROUP = "collegium.trainers"


@dataclass(frozen=True)
class TrainingContext:
    """All that a trainer is given."""

    spec: TaskSpec
    model_folder: Path
    """The base model, as ``from_pretrained`` reads it."""
    parent: Tensors
    """The adapter to go on from, float32 by name."""
    examples: Sequence[Example]
    """The hospital's records as tokens, and which of them are to be learnt."""
    records: Sequence[Record]
    """The same records as they were read, in the same order."""
    seed: str
    """Hexadecimal; decides all that is random, so that the same work gives the same bytes."""
    round_number: int
    threads: int
    folder: Path
    """For files while it works; emptied afterwards. Nothing may be written elsewhere."""
    progress: Callable[[int, int], None]
    """To be called after every step with (done, total); there the hospital's policy may end the work."""


def require_installed(name: str) -> None:
    """Raises InvalidInputError if no installed package has the trainer."""
    if name != BUILTIN_TRAINER:
        _entry_point(name)


def run_trainer(name: str, context: TrainingContext) -> Tensors:
    """The adapter that an installed trainer makes of the parent; what it raises comes through.

    Where the task folds updates, the trainer's may have any rank.

    Raises:
        InvalidInputError: it is not installed.
        InvalidAdapterError: it gave something else than the task's adapter.
    """
    # What the library datasets would leave in the user's cache goes with the folder.
    os.environ["HF_DATASETS_CACHE"] = str(context.folder)
    tensors: Tensors = _entry_point(name).load().train(context)
    if context.spec.aggregation.space == "updates":
        tensors = match_parent_rank(context.parent, tensors)
    context.spec.manifest.check(tensors)
    return tensors


def redact_error(what: str, error: Exception) -> JobFailedError:
    """What may be said of an error that others' code raised: kind and place. Its words may quote a record."""
    frame = traceback.extract_tb(error.__traceback__)[-1]
    where = f"{Path(frame.filename).name} line {frame.lineno}"
    return JobFailedError(f"{what} failed: {type(error).__name__} in {where}")


def _entry_point(name: str) -> EntryPoint:
    found = entry_points(group=GROUP, name=name)
    if not found:
        installed = ", ".join(sorted(entry_points(group=GROUP).names)) or "none"
        raise InvalidInputError(f"the task's trainer {name} is not installed here; installed: {installed}")
    return next(iter(found))
