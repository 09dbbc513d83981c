"""The inputs of a plugin's trainer."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import torch

    from contracts.adapter.manifest import Tensors
    from contracts.task import TaskSpec
    from tier_local.common.devices import AttnImplementation


class TrainerError(Exception):
    """A trainer cannot do its work. A simulation shows the message; a hospital discards it."""


@dataclass(frozen=True)
class TrainingContext:
    """The input of a plugin's trainer for one inner round.

    Attributes:
        task: The task spec, as parsed JSON.
        args: The task's `training.trainer_args`, with the placeholders filled in.
        site: The hospital's name.
        round_index: The number of inner rounds that the task has had before this one.
        model_folder: Local folder of the base model; None if the task trains from scratch.
        parent: The adapter to start from: float32 arrays by name.
        examples: Objects with `stratum` and the arrays `inputs` and `target`, or for a causal language
            model `input_ids` and `loss_mask`. A record that is split into windows has one for each window.
        records: The same records as JSON objects, in the same order, with only the task's columns.
        label_offsets: Add them to a classifier's logits before the loss, or training erases the labels that
            the hospital lacks. None if the task has no labels.
        seed: Python's, NumPy's and PyTorch's global generators are already seeded with it.
        learning_rates: Take one optimizer step for each entry, at that learning rate.
        threads: The number of CPU threads, to which PyTorch is already set.
        device: The only device that the trainer can see.
        attn_implementation: The hospital's choice; None leaves it to Transformers.
        folder: The working directory, which alone is writable. It is deleted after the round.
    """

    task: Mapping[str, Any]
    args: Sequence[str]
    site: str
    round_index: int
    model_folder: Path | None
    parent: Tensors
    examples: Sequence[Any]
    records: Sequence[Mapping[str, Any]]
    label_offsets: Sequence[float] | None
    seed: int
    learning_rates: Sequence[float]
    threads: int
    device: torch.device
    attn_implementation: AttnImplementation | None
    folder: Path

    @cached_property
    def spec(self) -> TaskSpec:
        """The validated `task`, with its defaults. Needs Collegium's versions of pydantic and NumPy."""
        from contracts.task import TaskSpec

        return TaskSpec.parse(json.dumps(self.task).encode())


def find_key_prefix(names: Collection[str], expected: Collection[str]) -> str:
    """Return the shortest prefix, such as `model.`, without which all names are expected; else nothing."""
    parts, known = next(iter(names), "").split("."), set(expected)
    for prefix in ("".join(f"{each}." for each in parts[:length]) for length in range(len(parts))):
        if all(name.startswith(prefix) and name.removeprefix(prefix) in known for name in names):
            return prefix
    return ""
