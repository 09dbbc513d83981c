"""Prefix tuning (arXiv:2101.00190): learned keys and values in every block, without projection.

Shapes: P virtual tokens.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch

from contracts.task.adapter import PrefixTuning
from tier_local.training.adapters.attached import AttachedAdapter, PeftAdapter
from tier_local.training.adapters.prompt_tuning import sample_common_tokens

if TYPE_CHECKING:
    import numpy as np
    from transformers import PreTrainedModel


def attach(model: PreTrainedModel, spec: PrefixTuning) -> AttachedAdapter:
    """Inject a trainable key-value prefix into `model`."""
    from peft import PrefixTuningConfig, TaskType

    config = PrefixTuningConfig(task_type=TaskType.CAUSAL_LM, num_virtual_tokens=spec.num_virtual_tokens)
    return PeftAdapter(model, config)


def initialize(attached: AttachedAdapter, model: PreTrainedModel, random: np.random.RandomState) -> None:
    """Initialize the prefix from the keys and values of common tokens, which trains better than noise.

    Args:
        attached: The adapter that `attach` returned.
        model: The base model.
        random: Selects the tokens.
    """
    from peft.tuners.cartridge.utils import initialize_kv_prefix_from_past_key_values

    (prefix,) = attached.parameters.values()
    tokens_1P = sample_common_tokens(model, len(prefix), random).unsqueeze(0)
    attached.load(None)
    with torch.no_grad():
        cache = attached.module(input_ids=tokens_1P, use_cache=True).past_key_values
    attached.load({name: value.detach().float().numpy() for name, value in attached.parameters.items()})
    initialize_kv_prefix_from_past_key_values(attached.module, past_key_values=cache)
