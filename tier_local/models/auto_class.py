"""Selection of the Transformers auto class that loads a base model.

Transformers registers some vision-language models as causal language models (Gemma 3) and others not (Mistral
Small 3.1). With text-only input, both kinds behave as one.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Literal

from tier_local.errors import InvalidInputError

if TYPE_CHECKING:
    from transformers import PretrainedConfig

AutoClassName = Literal["AutoModelForCausalLM", "AutoModelForImageTextToText"]


def is_encoder(config: PretrainedConfig) -> bool:
    """Return whether a model is a text encoder such as BERT, or an image encoder such as ResNet."""
    from transformers.models.auto.modeling_auto import (
        MODEL_FOR_IMAGE_CLASSIFICATION_MAPPING_NAMES,
        MODEL_FOR_MASKED_LM_MAPPING_NAMES,
    )

    has_decoder = getattr(config, "is_decoder", False) or getattr(config, "is_encoder_decoder", False)
    encoders = MODEL_FOR_MASKED_LM_MAPPING_NAMES | MODEL_FOR_IMAGE_CLASSIFICATION_MAPPING_NAMES
    return config.model_type in encoders and not has_decoder


def load_config(folder: Path) -> PretrainedConfig:
    """Load the configuration of the model in a local folder, without running remote code."""
    from transformers import AutoConfig

    return AutoConfig.from_pretrained(folder, local_files_only=True, trust_remote_code=False)


def resolve_auto_class(config: PretrainedConfig) -> AutoClassName:
    """Return the name of the `AutoModel…` class that loads a model with this configuration.

    Raises:
        InvalidInputError: The model neither is nor contains a causal language model.
    """
    from transformers.models.auto.modeling_auto import (
        MODEL_FOR_CAUSAL_LM_MAPPING,
        MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING,
    )

    if is_encoder(config):
        raise InvalidInputError(
            f"{config.model_type} is an encoder, not a causal language model; draft its task with --kind"
        )
    if type(config) in MODEL_FOR_CAUSAL_LM_MAPPING:
        return "AutoModelForCausalLM"
    if (
        type(config) in MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING
        and type(config.get_text_config()) in MODEL_FOR_CAUSAL_LM_MAPPING
    ):
        return "AutoModelForImageTextToText"
    raise InvalidInputError(f"{config.model_type} is not a causal language model in Transformers")
