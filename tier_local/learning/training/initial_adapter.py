"""The initial adapters that follow from a task's manifest and seed alone. This module imports no torch."""

from collections.abc import Mapping

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import FullFineTuning, Ia3, Lora

LORA_A = ".lora_A.weight"


def draw_lora_a(
    shapes: Mapping[str, tuple[int, ...]], random: np.random.RandomState
) -> dict[str, FloatArray]:
    """Draw the A matrices among `shapes` uniformly within ±1/√fan_in, as PEFT does (Kaiming, a = √5)."""
    matrices: dict[str, FloatArray] = {}
    for name, shape in sorted(shapes.items()):
        if name.endswith(LORA_A):
            bound = shape[-1] ** -0.5
            matrices[name] = random.uniform(-bound, bound, shape).astype(np.float32)
    return matrices


def is_derivable(spec: TaskSpec) -> bool:
    """Return whether a task's initial adapter can be computed without building or loading a model."""
    adapter = spec.adapter
    is_plain_lora = (
        isinstance(adapter, Lora) and adapter.method != "dora" and not adapter.trainable_token_indices
    )
    return spec.data.tags.generates_text and (is_plain_lora or isinstance(adapter, Ia3 | FullFineTuning))


def derive_initial_adapter(spec: TaskSpec) -> Tensors:
    """Return what `adapters.create_initial_adapter` would, for a task that `is_derivable`."""
    shapes = {tensor.name: tensor.shape for tensor in spec.manifest.tensors}
    constant = np.float32(isinstance(spec.adapter, Ia3))
    # Broadcast, so that the deltas of full fine-tuning take no memory.
    tensors = {name: np.broadcast_to(constant, shape) for name, shape in shapes.items()}
    return tensors | draw_lora_a(shapes, np.random.RandomState(spec.training.seed))
