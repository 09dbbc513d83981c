"""P-tuning (arXiv:2103.10385): virtual tokens that a small MLP, the prompt encoder, computes.

PEFT saves only the tokens, from which training cannot resume. The adapter therefore holds the encoder.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import numpy as np
from peft import PromptEncoderConfig, TaskType

from contracts.task.adapter import PTuning
from tier_local.training.adapters.attached import AttachedAdapter, PeftAdapter

if TYPE_CHECKING:
    from torch import nn
    from transformers import PreTrainedModel


class _PromptEncoder(PeftAdapter):
    def _name_parameters(self) -> dict[str, nn.Parameter]:
        (encoder,) = self.module.get_submodule("prompt_encoder").children()
        return dict(encoder.named_parameters(prefix="prompt_encoder"))


def attach(model: PreTrainedModel, spec: PTuning) -> AttachedAdapter:
    """Add a trainable prompt encoder to `model`."""
    sizes = spec.model_dump(exclude={"method"})
    return _PromptEncoder(model, PromptEncoderConfig(task_type=TaskType.CAUSAL_LM, **sizes))


def initialize(attached: AttachedAdapter, random: np.random.RandomState) -> None:
    """Draw the encoder's weights with PyTorch's default variances, but identically on every machine."""
    tensors = {}
    for name, parameter in attached.parameters.items():
        bound = math.sqrt(3 if ".embedding." in name else 1 / parameter.shape[-1])
        values = random.uniform(-bound, bound, parameter.shape).astype(np.float32)
        tensors[name] = np.zeros_like(values) if name.endswith(".bias") else values
    attached.load(tensors)
