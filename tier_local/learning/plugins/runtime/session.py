"""The trainer's end of its connection to the site. `plugins.trainers` has the other end."""

import json
import os
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from tier_local.learning.plugins.context import TrainerError, TrainingContext


class TrainerSession:
    """The inner rounds of one round, each a `receive` and a `send`. Reports the optimizers' steps.

    The site writes a request into a file, and then a byte into a pipe. The session writes its result into
    another file, and reports events as JSON lines in a third.

    Args:
        setup: What stays the same in the round, and the inherited file descriptors.

    Attributes:
        is_idle: Whether a result has been sent, and no further request received.
    """

    def __init__(self, setup: Mapping[str, Any]) -> None:
        self._setup, self.is_idle = setup, False
        self._context: TrainingContext | None = None
        self._steps, self._depths = Counter[int](), Counter[object]()
        with open(setup["arrays_file"], "rb") as file:
            self._examples = [
                SimpleNamespace(stratum=stratum, **{name: np.load(file) for name in setup["example_arrays"]})
                for stratum in setup["strata"]
            ]
        with open(setup["records_file"]) as lines:
            self._records = list(map(json.loads, lines))
        register_optimizer_step_pre_hook(lambda optimizer, *_: self._depths.update([optimizer]))
        register_optimizer_step_post_hook(self._count_step)

    def receive(self) -> TrainingContext:
        """Wait for the next inner round. Until `send`, further calls return the same one."""
        if self._context is None:
            setup = self._setup
            # No timeout: the site ends this process.
            os.read(setup["wakeup_fd"], 1)
            with open(setup["request_fd"], "rb", closefd=False) as file:
                file.seek(0)
                request = json.loads(file.readline())
                parent = {name: np.load(file) for name in request.pop("parent")}
            self.is_idle, self._context = (
                False,
                TrainingContext(
                    **setup["context"],
                    **request,
                    parent=parent,
                    examples=self._examples,
                    records=self._records,
                    model_folder=setup["model_folder"] and Path(setup["model_folder"]),
                    device=torch.device(setup["device"]),
                    folder=Path(setup["folder"]),
                ),
            )
        return self._context

    def receive_state_dict(self) -> dict[str, torch.Tensor]:
        """Like `receive`, but return only a copy of the parent, as PyTorch's tensors."""
        return {name: torch.tensor(values) for name, values in self.receive().parent.items()}

    def send(self, tensors: object) -> None:
        """End the inner round with its result. Raises `TrainerError` unless that has tensors by name."""
        if not isinstance(tensors, Mapping):
            raise TrainerError(f"it returned a {type(tensors).__name__}, not tensors by name")
        with open(self._setup["result_fd"], "wb", closefd=False) as file:
            file.seek(0)
            for values in tensors.values():
                np.save(file, to_array(values))
        self.is_idle, self._context = True, None
        self._steps.clear()
        self.report("result", list(tensors))

    def report(self, *event: object) -> None:
        """Tell the site what has happened."""
        os.write(self._setup["events_fd"], json.dumps(event).encode() + b"\n")

    def _count_step(self, optimizer: torch.optim.Optimizer, *_: object) -> None:
        # A subclass that calls `super().step()` runs the hooks twice.
        self._depths[optimizer] -= 1
        if not self._depths[optimizer]:
            del self._depths[optimizer]
            # By parameter: optimizers that step side by side count once, and each epoch may have a new one.
            self._steps.update({id(each) for group in optimizer.param_groups for each in group["params"]})
            self.report("steps", max(self._steps.values()))


def parse_keywords(context: TrainingContext) -> dict[str, Any]:
    """Read the trainer's arguments as `NAME=VALUE`, where a value is JSON if possible."""
    keywords = {}
    for name, _, value in (each.partition("=") for each in context.args):
        try:
            keywords[name] = json.loads(value)
        except ValueError:
            keywords[name] = value
    return keywords


def to_array(values: Any) -> Any:
    """Convert a tensor or anything like an array to a float32 array."""
    if isinstance(values, torch.Tensor):
        values = values.detach().float().cpu()
    return np.asarray(values, dtype=np.float32)
