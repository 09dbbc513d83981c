"""Fine-tuning methods: LoRA, IA³, prompt, p- and prefix tuning, and full fine-tuning.

Adapter tensors are float32 and use PEFT's names (`get_peft_model_state_dict`), so an exported adapter loads
anywhere. The task's manifest lists their names and shapes. Training must be resumable from the adapter file
alone, so a p-tuning adapter holds more than PEFT saves.

Shapes: B batch size, T sequence length, H hidden size.
"""

import numpy as np
import torch
from transformers import PreTrainedModel

from contracts.adapter.manifest import FloatArray
from contracts.task.adapter import Adapter, FullFineTuning, Ia3, Lora, PrefixTuning, PromptTuning, PTuning
from tier_local.common.errors import InvalidInputError, is_out_of_memory, summarize_error
from tier_local.learning.models.decoder import ARCHITECTURE_ERRORS, LanguageModel
from tier_local.learning.training.adapters import full, ia3, lora, virtual_tokens
from tier_local.learning.training.adapters.peft_adapter import ignore_peft_warnings
from tier_local.learning.training.attached_adapter import AttachedAdapter

__all__ = ["attach", "create_initial_adapter", "ignore_peft_warnings", "outline_adapter"]


def attach(model: PreTrainedModel, spec: Adapter) -> AttachedAdapter:
    """Inject the adapter that `spec` describes into `model`, in place, without loading weights.

    Raises:
        InvalidInputError: The method does not support this model.
    """
    match spec:
        case Lora():
            return lora.attach(model, spec)
        case Ia3():
            return ia3.attach(model, spec)
        case PromptTuning() | PTuning() | PrefixTuning():
            return virtual_tokens.attach(model, spec)
        case FullFineTuning():
            return full.FullWeights(model)


def create_initial_adapter(spec: Adapter, model: PreTrainedModel, seed: int) -> dict[str, FloatArray]:
    """Create the adapter from which a task's first round starts.

    All methods but DoRA and prefix tuning are bit-identical on every machine: NumPy guarantees
    that the `RandomState` stream never changes, and uniform sampling needs no libm call. DoRA and prefix
    tuning start from values that the base model computes, which machines may round differently.

    Args:
        spec: The fine-tuning method and its hyperparameters.
        model: The base model. Modified in place.
        seed: Seed for all random initialization.

    Returns:
        The float32 tensors by name.

    Raises:
        InvalidInputError: The method does not support this model, or a trial backward pass fails.
    """
    random = np.random.RandomState(seed)
    try:
        attached = attach(model, spec)
        match spec:
            case Lora():
                lora.initialize(attached, random)
            case PromptTuning():
                virtual_tokens.initialize_prompt(attached, model, random)
            case PTuning():
                virtual_tokens.initialize_encoder(attached, random)
            case PrefixTuning():
                virtual_tokens.initialize_prefix(attached, model, random)
            case Ia3() | FullFineTuning():
                # Already initialized by `attach`: scaling vectors of one, or weight deltas of zero.
                pass
        _check_backward_pass(attached, model)
    except ARCHITECTURE_ERRORS as error:
        if is_out_of_memory(error):
            raise
        raise InvalidInputError(
            f"the method {spec.method} does not support {model.config.model_type} models; choose another "
            f"method ({summarize_error(error)})"
        ) from error
    return attached.extract()


def outline_adapter(spec: Lora | Ia3, model: PreTrainedModel) -> dict[str, FloatArray]:
    """Return ones with the names and shapes of an adapter's tensors. The model needs no weights."""
    parameters = attach(model, spec).parameters
    return {name: np.broadcast_to(np.float32(1), each.shape) for name, each in parameters.items()}


def _check_backward_pass(attached: AttachedAdapter, model: PreTrainedModel) -> None:
    """Run one backward pass, the only reliable test that an architecture works with the adapter."""
    # Only two tokens: in bfloat16, many CPUs need 10 s per token and billion parameters.
    input_ids_BT = torch.ones((1, 2), dtype=torch.long, device=model.device)
    hidden_BTH = LanguageModel(model, attached.module).hidden_states(input_ids_BT)
    # The lowest parameter's gradient passes through all blocks; all gradients would double the memory.
    lowest = attached.list_trainable()[0]
    # With an adapter on the head alone, no gradient passes through any.
    if hidden_BTH.requires_grad:
        torch.autograd.grad(hidden_BTH.sum(), lowest, allow_unused=True)
