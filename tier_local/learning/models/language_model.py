"""Loading and saving of causal language models."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from safetensors import safe_open

from contracts.task.base_model import Precision
from contracts.task.compatibility import Feature, find_conflict
from tier_local.common.devices import AttnImplementation, has_bfloat16, require_attention
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.learning.models.auto_class import is_quantized, load_config, resolve_auto_class
from tier_local.learning.models.float16 import require_no_overflow
from tier_local.learning.models.float32_copy import find_float32_copy
from tier_local.learning.models.mapped_weights import exempt_from_memory_limit
from tier_local.learning.models.model_files import CONFIG_FILE, copy_companion_files, list_model_files
from tier_local.learning.models.portable_files import complete_config

if TYPE_CHECKING:
    from torch import Tensor
    from transformers import PretrainedConfig, PreTrainedModel


def load_model(
    folder: Path,
    precision: Precision,
    device: torch.device,
    attn_implementation: AttnImplementation | None = None,
) -> PreTrainedModel:
    """Load a base model, frozen and with dropout disabled so that training is deterministic.

    On a CPU, weights that need no conversion are memory-mapped, so processes share them (see `float32_copy`).

    Args:
        folder: Local folder of the model.
        precision: Weight format; `nf4` quantizes to 4 bits and keeps activations in bfloat16, or in float16
            on a GPU that lacks it.
        device: Device for all weights.
        attn_implementation: How to compute attention. Default: `sdpa` if the model supports it, else `eager`.

    Raises:
        InvalidInputError: The attention implementation does not support the device, precision or model.
        JobFailedError: A weight is missing from the checkpoint or has the wrong shape.
    """
    require_attention(attn_implementation, device)
    uses_flash = attn_implementation == "flash_attention_2"
    if conflict := find_conflict(
        {Feature.FLASH_ATTENTION: uses_flash, Feature.FLOAT32: precision == "float32"}
    ):
        raise InvalidInputError(str(conflict))
    if precision == "float32" and device.type == "cpu":
        folder = find_float32_copy(folder) or folder
    options = build_precision_options(folder, precision, "bfloat16" if has_bfloat16(device) else "float16")
    config = load_config(folder)
    if precision == "nf4" and not has_bfloat16(device):
        require_no_overflow(config, precision, device)
    disable_dropout(config)
    if attn_implementation is not None:
        options["attn_implementation"] = attn_implementation
    try:
        model = _from_pretrained(folder, config=config, device_map={"": device}, **options)
    except ValueError as error:
        # Transformers has no exception class for this.
        if attn_implementation is None or "does not support" not in str(error):
            raise
        raise InvalidInputError(
            f"{config.model_type} models do not support {attn_implementation}; "
            "choose another attn_implementation"
        ) from error
    if precision == "nf4" and not has_bfloat16(device):
        _replace_bfloat16(model)
    return model


def _replace_bfloat16(model: Any) -> None:
    """Compute in float16 wherever a model that was published quantized asks for bfloat16."""
    for tensor in (*model.parameters(), *model.buffers()):
        # A quantized weight's own dtype only packs its bits. That of its state is the one it expands to.
        if (state := getattr(tensor, "quant_state", None)) is not None:
            state.dtype = torch.float16 if state.dtype == torch.bfloat16 else state.dtype
        elif tensor.dtype == torch.bfloat16:
            tensor.data = tensor.data.to(torch.float16)
    for layer in model.modules():
        if getattr(layer, "compute_dtype", None) == torch.bfloat16:
            layer.compute_dtype = torch.float16


def build_precision_options(
    folder: Path, precision: Precision, nf4_dtype: str = "bfloat16"
) -> dict[str, Any]:
    """Return the arguments of `from_pretrained` for a precision, as plain values that a model card can show.

    `nf4_dtype` is that of the activations and the unquantized weights in the precision `nf4`.

    Raises:
        InvalidInputError: The model was published in quantized form, and cannot have this precision.
    """
    config = load_config(folder)
    if not is_quantized(config) and precision != "nf4":
        return {"dtype": precision}
    if is_quantized(config):
        require_precision(folder, precision)
        # It brings its own settings. Transformers would convert only some of its weights to another dtype.
        return {"dtype": "auto"}
    quantization = {
        "quant_method": "bitsandbytes",
        "load_in_4bit": True,
        "bnb_4bit_quant_type": "nf4",
        "bnb_4bit_use_double_quant": True,
        "bnb_4bit_compute_dtype": nf4_dtype,
    }
    return {"dtype": nf4_dtype, "quantization_config": quantization}


def require_precision(folder: Path, precision: Precision) -> None:
    """Raise `InvalidInputError` if a model that was published quantized cannot have this precision."""
    config = load_config(folder)
    if is_quantized(config) and precision not in ("nf4", str(config.dtype).removeprefix("torch.")):
        raise InvalidInputError(
            f"base_model/precision: the base model was published in quantized form, and cannot be trained in "
            f"{precision}; set the precision to nf4, or use the model's unquantized version"
        )


def load_model_as_stored(folder: Path) -> PreTrainedModel:
    """Load a frozen model on the CPU in its checkpoint's dtype, so that it stays memory-mapped.

    Raises:
        JobFailedError: A weight is missing from the checkpoint or has the wrong shape.
    """
    return _from_pretrained(folder, dtype="auto", device_map={"": "cpu"})


def load_model_for_merging(folder: Path, precision: Precision) -> PreTrainedModel:
    """Load a frozen model on the CPU, with floating-point weights to which an adapter can be added.

    A model that is stored or trained in quantized form gets the dequantized values that training saw. Any
    other is loaded as stored.

    Raises:
        JobFailedError: A weight is missing from the checkpoint or has the wrong shape.
    """
    model = load_model_as_stored(folder)
    if not getattr(model, "is_quantized", False):
        if precision != "nf4":
            return model
        model = _from_pretrained(folder, device_map={"": "cpu"}, **build_precision_options(folder, precision))
    _dequantize(model)
    return model


def load_unused_tensors(folder: Path) -> dict[str, Tensor]:
    """Return the tensors of a checkpoint that its class does not load, such as a multi-token predictor's."""
    auto_class = resolve_auto_class(load_config(folder))
    model, loading_info = load_checkpoint(folder, auto_class, dtype="auto", device_map={"": "cpu"})
    # Transformers leaves those that the class expects to find out of its report.
    ignored, own = model._keys_to_ignore_on_load_unexpected or (), model.state_dict().keys()
    tensors = {}
    for file in (name for name in list_model_files(folder) if name.endswith(".safetensors")):
        with safe_open(folder / file, framework="pt") as weights:
            for name in set(weights.keys()) - own:
                if name in loading_info["unexpected_keys"] or any(re.search(each, name) for each in ignored):
                    tensors[name] = weights.get_tensor(name)
    return tensors


def merge_weights(adapted: Any) -> Any:
    """Merge a PEFT model. A tied head stays tied only if the adapter has changed it like the embeddings."""
    was_tied = getattr(adapted.config, "tie_word_embeddings", False)
    _unshare_parameters(adapted)
    merged = adapted.merge_and_unload()
    embeddings, head = merged.get_input_embeddings(), merged.get_output_embeddings()
    is_tied = was_tied and torch.equal(embeddings.weight, head.weight)
    merged.config.tie_word_embeddings = merged.config.get_text_config().tie_word_embeddings = is_tied
    if is_tied:
        head.weight = embeddings.weight
    return merged


def _unshare_parameters(model: torch.nn.Module) -> None:
    """Give each module its own weights. Merging into tied embeddings would otherwise change the head too."""
    seen = set()
    for module in model.modules():
        for name, parameter in list(module.named_parameters(recurse=False)):
            if parameter in seen:
                setattr(module, name, torch.nn.Parameter(parameter.clone(), requires_grad=False))
            seen.add(parameter)


def save_whole_model(model: Any, unused: Mapping[str, Tensor], model_folder: Path, folder: Path) -> None:
    """Save a model with the `unused` tensors and the other files of its base model in `model_folder`.

    Files that are already in `folder` are kept. The caller must write the generation config.
    """
    from transformers import GenerationConfig

    # The published one may be invalid, and would not be saved.
    model.generation_config = GenerationConfig()
    model.save_pretrained(folder, state_dict=model.state_dict() | unused)
    complete_config(model_folder, folder)
    copy_companion_files(model_folder, folder)


@torch.inference_mode()
def compute_logits(model: Any, rows: Sequence[list[int]]) -> Tensor:
    """Return the logits of all rows' tokens, without those of virtual tokens, `(T, V)`."""
    return torch.cat([model(input_ids=torch.tensor([row])).logits[0, -len(row) :].float() for row in rows])


def _dequantize(model: Any) -> None:
    from transformers.pytorch_utils import Conv1D

    transposed = [
        name for name, layer in model.named_modules() if getattr(layer, "source_cls", None) is Conv1D
    ]
    model.dequantize()
    # Every dequantized layer is a `Linear`, but GPT-2's checkpoints hold the transposed weights.
    for name in transposed:
        linear = model.get_submodule(name)
        layer = Conv1D(linear.out_features, linear.in_features)
        layer.weight, layer.bias = torch.nn.Parameter(linear.weight.T.contiguous()), linear.bias
        model.set_submodule(name, layer)
    # Otherwise `save_pretrained` tries to reverse the parsing of the quantized checkpoint, and fails.
    model._weight_conversions = None
    model.requires_grad_(False)


def disable_dropout(config: PretrainedConfig) -> None:
    """Zero every dropout rate (`resid_pdrop`, `attention_dropout`, …), in nested configs too."""
    for name, value in list(vars(config).items()):
        if hasattr(value, "to_diff_dict"):
            disable_dropout(value)
        elif "drop" in name and isinstance(value, float):
            setattr(config, name, 0.0)


def load_checkpoint(folder: Path, auto_class: str, **options: Any) -> Any:
    """Call a Transformers auto class's `from_pretrained`, without the network, pickles or remote code.

    Returns:
        The model, and the loading info. The caller must check its `missing_keys` and `mismatched_keys`.
    """
    import transformers

    transformers.logging.disable_progress_bar()
    with exempt_from_memory_limit(folder):
        return getattr(transformers, auto_class).from_pretrained(
            folder,
            local_files_only=True,
            trust_remote_code=False,
            use_safetensors=True,
            output_loading_info=True,
            ignore_mismatched_sizes=True,
            **options,
        )


def _from_pretrained(folder: Path, **options: Any) -> PreTrainedModel:
    model, loading_info = load_checkpoint(folder, resolve_auto_class(load_config(folder)), **options)
    if loading_info["missing_keys"]:
        raise JobFailedError(
            f"the base model in {folder} lacks the tensor {min(loading_info['missing_keys'])}"
        )
    if loading_info["mismatched_keys"]:
        name = min(loading_info["mismatched_keys"])[0]
        raise JobFailedError(f"the shape of the base model's {name} does not match its {CONFIG_FILE}")
    model.requires_grad_(False)
    model.eval()
    for layer in model.modules():
        if hasattr(layer, "support_avx512bf16_for_cpu"):
            _configure_4bit_layer(layer)
    return model


def _configure_4bit_layer(layer: Any) -> None:
    # On CPUs with AVX-512 BF16, bitsandbytes repacks a layer on its first no-grad call into an
    # inference-only layout, which does not support every shape.
    layer.support_avx512bf16_for_cpu = False
    if layer.weight.device.type == "cpu":
        # Without bfloat16 instructions, the backward pass of an 8B model would take a minute per token.
        layer.compute_dtype = torch.float32
