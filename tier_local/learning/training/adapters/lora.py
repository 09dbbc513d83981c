"""LoRA (arXiv:2106.09685) and its variants rsLoRA and DoRA."""

from collections.abc import Sequence

import numpy as np
import torch
from peft import LoraConfig
from peft.tuners.tuners_utils import _check_lora_target_modules_mamba
from peft.utils.transformers_weight_conversion import convert_peft_config_for_transformers
from transformers import PreTrainedModel

from contracts.task.adapter import LM_HEAD, Lora
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models.blocks import find_linear_layers, resolve_block_indices, select_modules
from tier_local.learning.training.adapters.peft_adapter import PeftAdapter
from tier_local.learning.training.attached_adapter import AttachedAdapter
from tier_local.learning.training.initial_adapter import LORA_A, draw_lora_a


def attach(
    model: PreTrainedModel, spec: Lora, task_type: str | None = "CAUSAL_LM", head: Sequence[str] = ()
) -> AttachedAdapter:
    """Inject LoRA matrices into the linear layers that `spec` selects.

    Args:
        model: The base model. Modified in place.
        spec: The adapter's settings.
        task_type: PEFT's name for the task, if it has one.
        head: Names of the modules that are trained in full.

    Raises:
        InvalidInputError: The model has no such blocks or modules.
    """
    selected = resolve_block_indices(model, spec.layers_to_transform)
    config = LoraConfig(
        task_type=task_type,
        modules_to_save=list(head) or None,
        trainable_token_indices=_select_token_rows(model, spec),
        r=spec.rank,
        lora_alpha=spec.alpha,
        lora_dropout=0.0,
        target_modules=_select_target_modules(model, selected, spec),
        use_rslora=spec.method == "rslora",
        use_dora=spec.method == "dora",
    )
    attached = PeftAdapter(model, config, first_block=0 if spec.trainable_token_indices else min(selected))
    if spec.freeze_a:
        attached.freeze(LORA_A)
    return attached


def initialize(attached: AttachedAdapter, random: np.random.RandomState) -> None:
    """Draw the A matrices.

    B stays zero and DoRA's magnitudes stay the base model's norms, so the output is unchanged.
    """
    shapes = {name: tuple(parameter.shape) for name, parameter in attached.parameters.items()}
    with torch.no_grad():
        for name, matrix in draw_lora_a(shapes, random).items():
            attached.parameters[name].copy_(torch.from_numpy(matrix))


def _select_token_rows(model: PreTrainedModel, spec: Lora) -> dict[str, list[int]] | None:
    """Return the rows to train in the embeddings and, unless it shares their weights, in the output head."""
    if not (wanted := spec.trainable_token_indices):
        return None
    embeddings, head = model.get_input_embeddings(), model.get_output_embeddings()
    rows = sorted(range(len(embeddings.weight)) if wanted == "all" else set(wanted))
    if rows[-1] >= len(embeddings.weight):
        raise InvalidInputError(f"trainable_token_indices: the base model has no token {rows[-1]}")
    layers = [embeddings] if head.weight is embeddings.weight else [embeddings, head]
    return {name: rows for name, module in model.named_modules() if module in layers}


def _drop_unsupported(model: PreTrainedModel, linear: list[str]) -> list[str]:
    """Remove the layers that PEFT cannot adapt individually.

    PEFT treats some names as MoE experts and would adapt them in every block. It also rejects some Mamba
    layers, whose weights are read directly, bypassing the adapter.
    """
    config = LoraConfig(target_modules=linear)
    convert_peft_config_for_transformers(config, model, None)

    def is_supported(name: str) -> bool:
        parent, _, own = name.rpartition(".")
        # PEFT's list lacks this one.
        if own == "dt_proj" and "Mamba" in type(model.get_submodule(parent)).__name__:
            return False
        try:
            _check_lora_target_modules_mamba(config, model, own)
        except ValueError:
            return False
        return name in config.target_modules

    return list(filter(is_supported, linear))


def _select_target_modules(model: PreTrainedModel, blocks: Sequence[int], spec: Lora) -> list[str]:
    linear = _drop_unsupported(model, find_linear_layers(model, blocks))
    if spec.target_modules == "all_linear":
        return linear
    output = model.get_output_embeddings() if spec.adapts_head else None
    head = [name for name, module in model.named_modules() if module is output]
    for wanted in spec.target_modules:
        if not (wanted == "all_linear" or (wanted == LM_HEAD and head) or select_modules(linear, [wanted])):
            available = sorted({name.rsplit(".", 1)[-1] for name in linear})
            raise InvalidInputError(
                f"the selected blocks have no linear layer {wanted!r}; available: {', '.join(available)}"
            )
    return head + (
        linear if "all_linear" in spec.target_modules else select_modules(linear, spec.target_modules)
    )
