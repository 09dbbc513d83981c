"""Model size and context length, default hyperparameters by size, and estimates of memory."""

from dataclasses import dataclass
from math import prod
from pathlib import Path
from typing import Any

from safetensors import safe_open

from contracts.task.base_model import Precision
from tier_local.learning.models.auto_class import is_quantized, load_config, resolve_auto_class
from tier_local.learning.models.model_files import list_model_files


@dataclass(frozen=True)
class SizePreset:
    """Default training settings for models with at most `parameters` parameters."""

    parameters: float
    learning_rate: float
    precision: Precision
    gradient_checkpointing: bool


_PRESETS = (
    # 1e-4 to 2e-4 is common from 7B upwards.
    SizePreset(5e8, 5e-4, "float32", gradient_checkpointing=False),
    SizePreset(4e9, 5e-4, "bfloat16", gradient_checkpointing=True),
    SizePreset(3e10, 2e-4, "bfloat16", gradient_checkpointing=True),
    SizePreset(float("inf"), 1e-4, "bfloat16", gradient_checkpointing=True),
)
_SMALL_LLAMA_RATE = 2e-3
"""Measured with SmolLM2-135M. It does not carry over to other architectures: Pythia-70M is unstable at it."""
_SMALL_SINGLE_PASS_RATE = 1e-3
"""ADR 0136 has the losses and the leakage at other rates."""
_NF4_BYTES = 0.52
"""Per weight, including the scales."""
_NORM_BYTES = 4
"""A normalization keeps its input in float32."""
_EXPERT_COPIES = 4
"""Further copies of a token's hidden state for each expert that it visits."""
_UNFUSED_COPIES = 4
"""The activation functions of GPT-2 and gpt-oss are written in Python, and keep intermediate results."""


def select_preset(parameters: int) -> SizePreset:
    """Return the default training settings for a model with this many parameters."""
    return next(preset for preset in _PRESETS if parameters <= preset.parameters)


def recommend_learning_rate(folder: Path, *, single_pass: bool = False) -> float:
    """Return LoRA's default learning rate for the causal language model in `folder`."""
    preset = select_preset(count_parameters(folder))
    if single_pass and preset is _PRESETS[0]:
        return _SMALL_SINGLE_PASS_RATE
    is_small_llama = preset is _PRESETS[0] and load_config(folder).model_type == "llama"
    return _SMALL_LLAMA_RATE if is_small_llama else preset.learning_rate


def find_last_linear_layer(folder: Path) -> tuple[int, str, int]:
    """Return the index of a model's last block, and the name and input size of its last linear layer."""
    from tier_local.learning.models.blocks import find_linear_layers, get_blocks

    model = build_empty_model(folder)
    block = len(get_blocks(model)) - 1
    # The MLP's projection back to the hidden size is the layer with the most inputs. With experts, which
    # are no linear layers, the attention's projections tie, and the last of them writes its output.
    layers = {name: model.get_submodule(name) for name in find_linear_layers(model, [block])}
    inputs = {name: getattr(each, "in_features", None) or each.nx for name, each in layers.items()}
    name = max(reversed(inputs), key=inputs.__getitem__)
    return block, name.partition(f".{block}.")[2], inputs[name]


def estimate_weight_bytes(folder: Path, precision: Precision) -> int:
    """Estimate the memory of a loaded model's weights, including all of its experts.

    `nf4` quantizes only the linear layers below the head. Embeddings and experts stay in 16 bits.
    """
    from torch import nn
    from transformers.pytorch_utils import Conv1D

    model = build_empty_model(folder)
    parameters: int = model.num_parameters()
    if precision != "nf4" and not is_quantized(model.config):
        return parameters * (4 if precision == "float32" else 2)
    layers = set(model.modules()) - {model.get_output_embeddings()}
    quantized: int = sum(each.weight.numel() for each in layers if type(each) in (nn.Linear, Conv1D))
    return round(_NF4_BYTES * quantized) + 2 * (parameters - quantized)


def estimate_block_bytes(model: Any, length: int, number_bytes: int) -> int:
    """Estimate the activations that an average block keeps for its backward pass, per token.

    They are about the inputs and outputs of its linear layers. Fused attention adds nothing to those.

    Args:
        model: The result of `build_empty_model`.
        length: The tokens of a sequence.
        number_bytes: The size of one activation.
    """
    from tier_local.learning.models.blocks import find_linear_layers, get_blocks

    text, blocks = model.config.get_text_config(), get_blocks(model)
    shapes = [
        model.get_submodule(name).weight.shape for name in find_linear_layers(model, range(len(blocks)))
    ]
    experts, per_token = _find_experts(model)
    widths = sum(map(sum, shapes)) + per_token * sum(sum(each.shape[1:]) for each in experts)
    width = widths / len(blocks) + per_token * _EXPERT_COPIES * text.hidden_size
    if any(type(each).__name__ == "NewGELUActivation" for each in blocks[0].modules()):
        width += _UNFUSED_COPIES * max(map(max, shapes))
    elif text.model_type == "gpt_oss":
        width += _UNFUSED_COPIES * per_token * text.intermediate_size
    total = number_bytes * width + _NORM_BYTES * _count_normalized_units(blocks[0], text)
    if text._attn_implementation == "eager":
        # The attention weights, before and after their conversion from float32, and any capped scores.
        copies = 2 if getattr(text, "attn_logit_softcapping", None) else 1
        total += getattr(text, "num_attention_heads", 0) * length * (4 + copies * number_bytes)
    return round(float(total))


def _count_normalized_units(block: Any, text: Any) -> int:
    """Count the values per token that a block normalizes. Gemma and Qwen 3 have more than the usual two."""
    heads = {"q_norm": "num_attention_heads", "k_norm": "num_key_value_heads"}
    units = 0
    for name, layer in block.named_modules():
        if type(layer).__name__.endswith("Norm") and getattr(layer, "weight", None) is not None:
            is_per_head = len(layer.weight) == getattr(text, "head_dim", None)
            units += len(layer.weight) * (
                getattr(text, heads.get(name.rpartition(".")[2], ""), 1) if is_per_head else 1
            )
    return max(units, 2 * int(text.hidden_size))


def count_idle_parameters(model: Any) -> int:
    """Count the parameters of the experts that a token does not visit."""
    experts, per_token = _find_experts(model)
    return sum(int(each.numel() - per_token * each[0].numel()) for each in experts)


def _find_experts(model: Any) -> tuple[list[Any], int]:
    """Return the experts' weights, each `(experts, outputs, inputs)`, and how many experts a token visits."""
    experts = [each for name, each in model.named_parameters() if each.ndim == 3 and "conv" not in name]
    per_token = getattr(model.config.get_text_config(), "num_experts_per_tok", None)
    return experts, (per_token or max(map(len, experts))) if experts else 0


def build_empty_model(folder: Path) -> Any:
    """Build a causal language model on the meta device, without its weights."""
    import torch
    import transformers

    config = load_config(folder)
    with torch.device("meta"):
        return getattr(transformers, resolve_auto_class(config)).from_config(config)


def count_parameters(folder: Path) -> int:
    """Count the parameters of the model in `folder`, reading only its safetensors headers."""
    shapes: dict[str, list[int]] = {}
    for name in list_model_files(folder):
        if name.endswith(".safetensors"):
            with safe_open(folder / name, framework="numpy") as weights:
                shapes |= {key: weights.get_slice(key).get_shape() for key in weights.keys()}  # noqa: SIM118
    # bitsandbytes packs two 4-bit values into a byte of `X.weight`, and stores their scales as `X.weight.*`.
    # 4-D tensors are attention masks, which GPT-2 and Pythia checkpoints store for each block.
    return sum(
        prod(shape) * (2 if f"{key}.absmax" in shapes else 1)
        for key, shape in shapes.items()
        if len(shape) < 4 and ".weight." not in key
    )


def get_context_length(folder: Path) -> int | None:
    """Return the model's maximum sequence length, or None if its config does not state one."""
    # AutoConfig maps each architecture's own name for it to `max_position_embeddings`.

    config = load_config(folder)
    found = getattr(config.get_text_config(), "max_position_embeddings", None)
    return int(found) if isinstance(found, int | float) else None
