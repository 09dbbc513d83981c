"""Prefix tuning without its projection: learnt keys and values in front of every record, for each block."""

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
    """Put keys and values in front of what the model is given."""
    from peft import PrefixTuningConfig, TaskType

    config = PrefixTuningConfig(task_type=TaskType.CAUSAL_LM, num_virtual_tokens=spec.num_virtual_tokens)
    return PeftAdapter(model, config)


def initialize(attached: AttachedAdapter, model: PreTrainedModel, random: np.random.RandomState) -> None:
    """The keys and values of common tokens, as the paper (arXiv:2101.00190) begins: noise learns worse."""
    from peft.tuners.cartridge.utils import initialize_kv_prefix_from_past_key_values

    (prefix,) = attached.parameters.values()
    tokens_1P = sample_common_tokens(model, len(prefix), random).unsqueeze(0)
    attached.load(None)
    with torch.no_grad():
        cache = attached.module(input_ids=tokens_1P, use_cache=True).past_key_values
    attached.load({name: value.detach().float().numpy() for name, value in attached.parameters.items()})
    initialize_kv_prefix_from_past_key_values(attached.module, past_key_values=cache)
