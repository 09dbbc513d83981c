"""The state of the built-in training loop between two steps, from which it continues without loss."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from contracts.adapter.manifest import FloatArray, Tensors

if TYPE_CHECKING:
    from torch import Tensor
    from torch.optim import AdamW

_MOMENTS = ("exp_avg", "exp_avg_sq")
_INTERVAL_PER_SAVE_TIME = 50
"""Saving takes about 2 % of the training time."""
_ASSUMED_BYTES_PER_SECOND = 100e6


@dataclass
class TrainingState:
    """A checkpoint of `Learner.train`, as plain data and arrays. The default is the state before any step.

    Attributes:
        tensors: The trainable parameters, and AdamW's two moments; each with the adapter's names and shapes.
            With full fine-tuning the parameters are the weights themselves, because their difference to the
            base model would be rounded.
        optimizer_steps: AdamW's step count for each parameter that has had a gradient.
        loss_scaler: The result of `LossScaler.state_dict`.
        losses_nats: The loss of each step so far.
        trained_tokens: Target tokens so far.
        dropped_examples: Diverging examples so far.
    """

    tensors: list[Tensors] = field(default_factory=list)
    optimizer_steps: dict[str, int] = field(default_factory=dict)
    loss_scaler: dict[str, float] = field(default_factory=dict)
    losses_nats: list[float] = field(default_factory=list)
    trained_tokens: int = 0
    dropped_examples: int = 0


SaveCallback = Callable[[TrainingState], None]
"""Stores a checkpoint. Its arrays may be views of the model, and are valid only during the call."""


def capture_optimizer(parameters: Mapping[str, Tensor], optimizer: AdamW) -> TrainingState:
    """Return a checkpoint that holds only the named parameters and their optimizer's state."""
    states = {name: optimizer.state[each] for name, each in parameters.items() if each in optimizer.state}
    steps = {name: int(each["step"]) for name, each in states.items()}
    unused = {name: each.new_zeros(each.shape) for name, each in parameters.items() if name not in states}
    moments = [unused | {name: each[moment] for name, each in states.items()} for moment in _MOMENTS]
    return TrainingState([_HostArrays(each) for each in (parameters, *moments)], steps)


class _HostArrays(Mapping[str, FloatArray]):
    """Tensors as NumPy arrays. Those on a GPU are copied at each lookup, and so never all at once."""

    def __init__(self, tensors: Mapping[str, Tensor]) -> None:
        self._tensors = tensors

    def __getitem__(self, name: str) -> FloatArray:
        return self._tensors[name].detach().cpu().numpy()

    def __iter__(self) -> Iterator[str]:
        return iter(self._tensors)

    def __len__(self) -> int:
        return len(self._tensors)


def restore_optimizer(state: TrainingState, parameters: Mapping[str, Tensor], optimizer: AdamW) -> None:
    """Load a checkpoint into a model's parameters and their optimizer.

    Args:
        state: The checkpoint.
        parameters: The trainable parameters by name, in the optimizer's order.
        optimizer: A new optimizer.
    """
    weights, *moments = state.tensors
    restored = optimizer.state_dict()
    for index, (name, parameter) in enumerate(parameters.items()):
        parameter.detach().copy_(parameter.new_tensor(weights[name]))
        if name in state.optimizer_steps:
            values = {
                key: parameter.new_tensor(each[name]) for key, each in zip(_MOMENTS, moments, strict=True)
            }
            restored["state"][index] = {"step": state.optimizer_steps[name], **values}
    optimizer.load_state_dict(restored)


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
