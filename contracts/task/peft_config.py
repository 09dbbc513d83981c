"""PEFT's configuration and weights for a task's adapter, derived without PyTorch or the base model."""

import numpy as np

from contracts.adapter.manifest import Manifest, Tensors
from contracts.task.adapter import (
    FullFineTuning,
    Ia3,
    Lora,
    VirtualTokens,
)
from contracts.task.base_model import HubSource
from contracts.task.spec import TaskSpec

PEFT_CONFIG_FILE = "adapter_config.json"
PEFT_WEIGHTS_FILE = "adapter_model.safetensors"
PEFT_PROMPT = "prompt_embeddings"


def build_peft_config(spec: TaskSpec) -> dict[str, object] | None:
    """Return the config with which `PeftModel.from_pretrained` loads the task's adapter.

    The adapted modules are read from the tensor names in the manifest. Returns None for full fine-tuning,
    which PEFT has no format for.
    """
    source = spec.base_model.source
    config: dict[str, object] = {
        "task_type": spec.data.tags.peft_task_type,
        "inference_mode": True,
        "base_model_name_or_path": source.name if isinstance(source, HubSource) else None,
        "revision": source.revision if isinstance(source, HubSource) else None,
    }
    match spec.adapter:
        case Lora(method=method, rank=rank, alpha=alpha, trainable_token_indices=tokens):
            token_rows = {
                name: sorted(range(shape[0]) if tokens == "all" else set(tokens))
                for name, shape in _find_module_shapes(spec, ".token_adapter.trainable_tokens_delta").items()
            }
            return config | {
                "peft_type": "LORA",
                "r": rank,
                "lora_alpha": alpha,
                "use_rslora": method == "rslora",
                "use_dora": method == "dora",
                "target_modules": sorted(_find_module_shapes(spec, ".lora_A.weight")),
                "modules_to_save": _find_head(spec) or None,
                "trainable_token_indices": token_rows or None,
            }
        case Ia3():
            shapes = _find_module_shapes(spec, ".ia3_l")
            return config | {
                "peft_type": "IA3",
                "target_modules": sorted(shapes),
                # Their vectors are rows, which scale the input; the others are columns.
                "feedforward_modules": sorted(name for name, shape in shapes.items() if shape[:1] == (1,)),
            }
        case FullFineTuning():
            return None
        case tuning:
            return config | describe_virtual_tokens(tuning)


def describe_virtual_tokens(tuning: VirtualTokens) -> dict[str, object]:
    """Return the keys of PEFT's config for prompt, p- or prefix tuning."""
    return {"peft_type": tuning.method.upper(), **tuning.model_dump(exclude={"method"})}


def encode_virtual_tokens(encoder: Tensors) -> bytes:
    """Run a p-tuning adapter's prompt encoder, and return the virtual tokens as PEFT's safetensors file."""
    tokens = encoder["prompt_encoder.embedding.weight"]
    for layer in (0, 2, 4):
        weight, bias = (encoder[f"prompt_encoder.mlp_head.{layer}.{name}"] for name in ("weight", "bias"))
        tokens = (np.maximum(tokens, 0) if layer else tokens) @ weight.T + bias
    tensors = {PEFT_PROMPT: tokens}
    return Manifest.from_tensors(tensors).encode(tensors)


def _find_head(spec: TaskSpec) -> list[str]:
    """Return the modules that are trained in full: an encoder's pooler, and its top-level layers."""
    names = (name for name in _find_module_shapes(spec, ".weight") if ".lora_" not in name)
    return sorted({"pooler" if "pooler" in name else name.partition(".")[0] for name in names})


def _find_module_shapes(spec: TaskSpec, suffix: str) -> dict[str, tuple[int, ...]]:
    return {
        tensor.name.removeprefix("base_model.model.").removesuffix(suffix): tensor.shape
        for tensor in spec.manifest.tensors
        if tensor.name.endswith(suffix)
    }
