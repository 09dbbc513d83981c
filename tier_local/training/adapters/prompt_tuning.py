"""Prompt tuning (arXiv:2104.08691): learned embeddings that are prepended to every example.

Shapes: P virtual tokens, H hidden size.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch

from contracts.task.adapter import PromptTuning
from tier_local.training.adapters.attached import AttachedAdapter, PeftAdapter

if TYPE_CHECKING:
    import numpy as np
    from torch import Tensor
    from transformers import PreTrainedModel

_COMMON_TOKENS = 5000
"""The paper samples from the most frequent tokens, which have the lowest ids in a BPE vocabulary."""


def attach(model: PreTrainedModel, spec: PromptTuning) -> AttachedAdapter:
    """Inject trainable virtual token embeddings into `model`."""
    from peft import PromptTuningConfig, TaskType

    config = PromptTuningConfig(task_type=TaskType.CAUSAL_LM, num_virtual_tokens=spec.num_virtual_tokens)
    return PeftAdapter(model, config)


def initialize(attached: AttachedAdapter, model: PreTrainedModel, random: np.random.RandomState) -> None:
    """Initialize the virtual tokens from embeddings of common tokens, which trains better than noise.

    Args:
        attached: The adapter that `attach` returned.
        model: The base model.
        random: Selects the tokens.
    """
    (embeddings_PH,) = attached.parameters.values()
    tokens_P = sample_common_tokens(model, len(embeddings_PH), random)
    with torch.no_grad():
        embeddings_PH.copy_(model.get_input_embeddings()(tokens_P))


def sample_common_tokens(model: PreTrainedModel, count: int, random: np.random.RandomState) -> Tensor:
    """Sample ids of frequent tokens, with replacement.

    Args:
        model: Provides the vocabulary size and the device.
        count: Number of tokens.
        random: The random number generator.

    Returns:
        An int64 tensor of shape `(count,)`.
    """
    vocabulary = model.get_input_embeddings().weight
    return torch.from_numpy(random.randint(0, min(_COMMON_TOKENS, len(vocabulary)), count)).to(
        vocabulary.device
    )
