"""The methods that prepend trained virtual tokens to every example.

* Prompt tuning (arXiv:2104.08691) learns their embeddings.
* P-tuning (arXiv:2103.10385) learns a small MLP, the prompt encoder, that computes the embeddings.
* Prefix tuning (arXiv:2101.00190) learns their keys and values in every block, without projection.

Shapes: P virtual tokens, H hidden size.
"""

import math

import numpy as np
import torch
from peft import get_peft_config
from peft.tuners.cartridge.utils import initialize_kv_prefix_from_past_key_values
from torch import Tensor, nn
from transformers import PreTrainedModel

from contracts.task.adapter import PTuning, VirtualTokens
from contracts.task.peft_config import describe_virtual_tokens
from tier_local.learning.training.adapters.peft_adapter import PeftAdapter
from tier_local.learning.training.attached_adapter import AttachedAdapter

_COMMON_TOKENS = 5000
"""The most frequent tokens have the lowest ids in a BPE vocabulary. They start training better than noise."""


class _PromptEncoder(PeftAdapter):
    """Holds the encoder. PEFT saves only the tokens, from which training cannot resume."""

    def _name_parameters(self) -> dict[str, nn.Parameter]:
        (encoder,) = self.module.get_submodule("prompt_encoder").children()
        return dict(encoder.named_parameters(prefix="prompt_encoder"))


def attach(model: PreTrainedModel, spec: VirtualTokens) -> AttachedAdapter:
    """Add trainable virtual tokens, or their encoder, to `model`."""
    config = get_peft_config({"task_type": "CAUSAL_LM", **describe_virtual_tokens(spec)})
    return _PromptEncoder(model, config) if isinstance(spec, PTuning) else PeftAdapter(model, config)


def initialize_prompt(
    attached: AttachedAdapter, model: PreTrainedModel, random: np.random.RandomState
) -> None:
    """Start prompt tuning from the base model's embeddings of random common tokens."""
    (embeddings_PH,) = attached.parameters.values()
    tokens_P = _sample_common_tokens(model, len(embeddings_PH), random)
    with torch.no_grad():
        embeddings_PH.copy_(model.get_input_embeddings()(tokens_P))


def initialize_encoder(attached: AttachedAdapter, random: np.random.RandomState) -> None:
    """Draw the encoder's weights with PyTorch's default variances, but identically on every machine."""
    tensors = {}
    for name, parameter in attached.parameters.items():
        bound = math.sqrt(3 if ".embedding." in name else 1 / parameter.shape[-1])
        values = random.uniform(-bound, bound, parameter.shape).astype(np.float32)
        tensors[name] = np.zeros_like(values) if name.endswith(".bias") else values
    attached.load(tensors)


def initialize_prefix(
    attached: AttachedAdapter, model: PreTrainedModel, random: np.random.RandomState
) -> None:
    """Start prefix tuning from the base model's keys and values of random common tokens."""
    (prefix,) = attached.parameters.values()
    tokens_1P = _sample_common_tokens(model, len(prefix), random).unsqueeze(0)
    attached.load(None)
    with torch.no_grad():
        cache = attached.module(input_ids=tokens_1P, use_cache=True).past_key_values
    attached.load(attached.extract())
    initialize_kv_prefix_from_past_key_values(attached.module, past_key_values=cache)


def _sample_common_tokens(model: PreTrainedModel, count: int, random: np.random.RandomState) -> Tensor:
    """Sample token ids with replacement; int64 `(count,)`, on the model's device."""
    vocabulary = model.get_input_embeddings().weight
    token_ids = random.randint(0, min(_COMMON_TOKENS, len(vocabulary)), count)
    return torch.from_numpy(token_ids).to(vocabulary.device)
