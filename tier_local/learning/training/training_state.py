"""The state of the built-in training loop between two steps, from which it continues without loss."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Self

from contracts.adapter.manifest import FloatArray, Tensors

if TYPE_CHECKING:
    from torch import Tensor
    from torch.optim import AdamW

_MOMENTS = ("exp_avg", "exp_avg_sq")
_INTERVAL_PER_SAVE_TIME = 50
"""Saving takes about 2 % of the training time."""
_ASSUMED_BYTES_PER_SECOND = 100e6


@dataclass(frozen=True)
class OptimizerState:
    """AdamW's state. It carries traces of recent gradients, and so never leaves the hospital.

    Attributes:
        moments: The first and the second moment; each with the adapter's names and shapes.
        steps: The step count of each parameter that has had a gradient.
    """

    moments: Sequence[Tensors]
    steps: Mapping[str, int]

    @classmethod
    def capture(cls, parameters: Mapping[str, Tensor], optimizer: AdamW) -> Self:
        """Return views of an optimizer's state for the named parameters, which its next step changes."""
        states = {name: optimizer.state[each] for name, each in parameters.items() if each in optimizer.state}
        moments = [
            {
                # Expanded, so that a frozen parameter takes no memory.
                name: states[name][moment] if name in states else each.new_zeros(()).expand(each.shape)
                for name, each in parameters.items()
            }
            for moment in _MOMENTS
        ]
        return cls(list(map(HostArrays, moments)), {name: int(each["step"]) for name, each in states.items()})

    def restore(self, parameters: Mapping[str, Tensor], optimizer: AdamW) -> None:
        """Copy this state into a new optimizer, given its parameters by name and in its order."""
        restored = optimizer.state_dict()
        for index, (name, parameter) in enumerate(parameters.items()):
            if name in self.steps:
                values = (parameter.new_tensor(each[name]) for each in self.moments)
                restored["state"][index] = dict(zip(_MOMENTS, values, strict=True), step=self.steps[name])
        optimizer.load_state_dict(restored)


@dataclass(frozen=True)
class TrainingState:
    """A checkpoint of `Learner.train`, as plain data and arrays.

    Attributes:
        weights: The trainable parameters, with the adapter's names and shapes. With full fine-tuning these
            are the weights themselves, because their difference to the base model would be rounded.
        optimizer: Their optimizer's state.
        loss_scaler: The result of `LossScaler.state_dict`.
        losses_nats: The loss of each step so far.
        trained_tokens: Target tokens so far.
        dropped_examples: Diverging examples so far.
    """

    weights: Tensors
    optimizer: OptimizerState
    loss_scaler: dict[str, float]
    losses_nats: list[float]
    trained_tokens: int
    dropped_examples: int


SaveCallback = Callable[[TrainingState], None]
"""Stores a checkpoint. Its arrays may be views of the model, and are valid only during the call."""


def parse_optimizer(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return a dataclass's fields as they came from another process, with `optimizer` as an object again."""
    return {**fields, "optimizer": fields["optimizer"] and OptimizerState(**fields["optimizer"])}


class HostArrays(Mapping[str, FloatArray]):
    """Tensors as NumPy arrays. Those on a GPU are copied at each lookup, and so never all at once."""

    def __init__(self, tensors: Mapping[str, Tensor]) -> None:
        self._tensors = tensors

    def __getitem__(self, name: str) -> FloatArray:
        return self._tensors[name].detach().cpu().numpy()

    def __iter__(self) -> Iterator[str]:
        return iter(self._tensors)

    def __len__(self) -> int:
        return len(self._tensors)


class CheckpointTimer:
    """Spaces checkpoints by a multiple of the time that saving one takes.

    Args:
        adapter_bytes: The adapter's size, from which the time of the first save is estimated.
    """

    def __init__(self, adapter_bytes: int) -> None:
        self._schedule((1 + len(_MOMENTS)) * adapter_bytes / _ASSUMED_BYTES_PER_SECOND)

    def save_if_due(self, save: Callable[[], None]) -> None:
        """Call `save` if a checkpoint is due, and schedule the next one by its duration."""
        if (started_s := time.monotonic()) >= self._due_s:
            save()
            self._schedule(time.monotonic() - started_s)

    def _schedule(self, save_s: float) -> None:
        self._due_s: float = time.monotonic() + _INTERVAL_PER_SAVE_TIME * save_s
