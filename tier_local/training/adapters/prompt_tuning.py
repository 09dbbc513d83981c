"""Prompt tuning: learnt embeddings in front of every record."""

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
"""The paper begins with the commonest tokens; a vocabulary has them first, as they were merged."""


def attach(model: PreTrainedModel, spec: PromptTuning) -> AttachedAdapter:
    """Put embeddings in front of what the model is given."""
    from peft import PromptTuningConfig, TaskType

    config = PromptTuningConfig(task_type=TaskType.CAUSAL_LM, num_virtual_tokens=spec.num_virtual_tokens)
    return PeftAdapter(model, config)


def initialize(attached: AttachedAdapter, model: PreTrainedModel, random: np.random.RandomState) -> None:
    """The embeddings of some common tokens: the paper (arXiv:2104.08691) found noise to learn worse."""
    (embeddings_PH,) = attached.parameters.values()
    tokens_P = sample_common_tokens(model, len(embeddings_PH), random)
    with torch.no_grad():
        embeddings_PH.copy_(model.get_input_embeddings()(tokens_P))


def sample_common_tokens(model: PreTrainedModel, count: int, random: np.random.RandomState) -> Tensor:
    """Some of the vocabulary's commonest tokens."""
    vocabulary = model.get_input_embeddings().weight
    return torch.from_numpy(random.randint(0, min(_COMMON_TOKENS, len(vocabulary)), count)).to(
        vocabulary.device
    )
