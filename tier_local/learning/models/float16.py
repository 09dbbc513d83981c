"""Refusal of float16 for the model families whose activations or gradients exceed its maximum of 65,504.

Their losses become NaN, which a private job could not report. The families are those of vLLM's
`_FLOAT16_NOT_SUPPORTED_MODELS` and of Unsloth's `FORCE_FLOAT32`.
"""

from typing import TYPE_CHECKING

from contracts.task.base_model import Precision
from tier_local.common.devices import has_bfloat16
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models.auto_class import is_quantized

if TYPE_CHECKING:
    import torch
    from transformers import PretrainedConfig

_OVERFLOWING_FAMILIES = (
    "gemma2",
    "gemma3",
    "gemma3n",
    "gemma4",
    "glm4",
    "gpt_oss",
    "plamo2",
    "qwen3_5",
    "qwen3_moe",
)
"""Each also covers the model types that add a suffix to it, such as `gemma3_text` and `glm4_moe`."""


def overflows_in_float16(config: "PretrainedConfig") -> bool:
    """Return whether a model, or the language model inside it, is of a family that overflows."""
    model_types = (config.model_type, config.get_text_config().model_type)
    return any(
        f"{each}_".startswith(f"{family}_") for each in model_types for family in _OVERFLOWING_FAMILIES
    )


def require_no_overflow(
    config: "PretrainedConfig", precision: Precision, device: "torch.device | None" = None
) -> None:
    """Raise `InvalidInputError` if a model would compute in float16, and overflows in it.

    Args:
        config: The base model's configuration.
        precision: The task's precision.
        device: Where the model will run, if known. `nf4` computes in float16 on a GPU without bfloat16.
    """
    if not overflows_in_float16(config):
        return
    problem = f"base_model/precision: {config.model_type} models overflow in float16"
    if is_quantized(config) and str(config.dtype) == "torch.float16":
        raise InvalidInputError(f"{problem}, in which this one was quantized; use its unquantized version")
    if precision == "float16":
        raise InvalidInputError(
            f"{problem}; set the precision to bfloat16, or to float32 if a hospital's GPU lacks bfloat16"
        )
    if precision == "nf4" and device is not None and not has_bfloat16(device):
        raise InvalidInputError(
            f"{problem}, in which nf4 computes on a GPU without bfloat16; use an Ampere or newer GPU, the "
            "precision float32, or another base model"
        )
