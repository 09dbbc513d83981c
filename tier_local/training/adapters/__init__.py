"""What is trained on a base model, a file for each method: put in, set, taken out, begun with.

Tensor names are PEFT's own (``get_peft_model_state_dict``), so that an exported adapter loads anywhere;
tensors are float32. What may be in an adapter is the manifest's word. Every method here goes on from its file
just as if it had never been written: what PEFT does not save whole is no method of the spec.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np
import torch

from contracts.adapter.manifest import FloatArray
from contracts.task.adapter import Adapter, FullFineTuning, Ia3, Lora, PrefixTuning, PromptTuning
from tier_local.errors import InvalidInputError, is_out_of_memory
from tier_local.training.adapters import full, ia3, lora, prefix_tuning, prompt_tuning
from tier_local.training.adapters.attached import AttachedAdapter
from tier_local.training.language_model import LanguageModel

if TYPE_CHECKING:
    from transformers import PreTrainedModel

__all__ = ["AttachedAdapter", "attach", "create_initial_adapter"]


def attach(model: PreTrainedModel, spec: Adapter) -> AttachedAdapter:
    """Put an adapter into ``model`` (changed in place); its values are not set yet.

    Raises:
        InvalidInputError: the method does not fit the model.
    """
    match spec:
        case Lora():
            return lora.attach(model, spec)
        case Ia3():
            return ia3.attach(model, spec)
        case PromptTuning():
            return prompt_tuning.attach(model, spec)
        case PrefixTuning():
            return prefix_tuning.attach(model, spec)
        case FullFineTuning():
            return full.attach(model)


def create_initial_adapter(spec: Adapter, model: PreTrainedModel, seed: int) -> dict[str, FloatArray]:
    """The first adapter of a task, with ``model`` as the base; ``seed`` decides all that is random in it.

    numpy promises that RandomState's stream never changes, and a uniform number takes no libm call: LoRA,
    rsLoRA, IA³, prompt tuning and full fine-tuning begin with the same bytes on any machine. DoRA and prefix
    tuning begin with what the base model computes, which machines may round differently.

    Raises:
        InvalidInputError: the method does not fit the model, which is tried out.
    """
    try:
        attached = _attach_and_initialize(spec, model, np.random.RandomState(seed))
        _check_backward_pass(attached, model)
    except (RuntimeError, ValueError, TypeError, AttributeError, LookupError) as error:
        if is_out_of_memory(error):
            raise
        reason = next(iter(str(error).strip().splitlines()), type(error).__name__)
        raise InvalidInputError(
            f"the method {spec.method} does not fit a {model.config.model_type}; take another one ({reason})"
        ) from error
    return attached.extract()


def _attach_and_initialize(
    spec: Adapter, model: PreTrainedModel, random: np.random.RandomState
) -> AttachedAdapter:
    attached = attach(model, spec)
    match spec:
        case Lora():
            lora.initialize(attached, random)
        case PromptTuning():
            prompt_tuning.initialize(attached, model, random)
        case PrefixTuning():
            prefix_tuning.initialize(attached, model, random)
        case Ia3() | FullFineTuning():
            # Factors of one and differences of zero, as they are attached.
            pass
    return attached


def _check_backward_pass(attached: AttachedAdapter, model: PreTrainedModel) -> None:
    """Compute a gradient: whether a family's blocks can do it with the adapter, nothing else says."""
    # No more tokens than make a text: in bfloat16 each takes many processors 10 s for a billion weights.
    input_ids_BT = torch.ones((1, 2), dtype=torch.long, device=model.device)
    hidden_BTH = LanguageModel(model, attached.module).hidden_states(input_ids_BT)
    # The lowest one's needs all blocks above it; those of all weights would take as much memory as these.
    lowest = next(iter(attached.parameters.values()))
    torch.autograd.grad(hidden_BTH.sum(), lowest, allow_unused=True)
