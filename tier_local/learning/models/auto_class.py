"""Selection of the Transformers auto class that loads a base model.

A vision-language model is loaded whole, as the class that it was published with. Given only text, it behaves
as a causal language model. Its text-only class has other tensor names, so an adapter of that class would not
fit the published model.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Literal

from tier_local.common.errors import InvalidInputError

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
        InvalidInputError: The model neither is nor contains a causal language model, has an encoder, or
            was published as another class, such as one with a classification head.
    """
    from transformers.models.auto.modeling_auto import (
        MODEL_FOR_CAUSAL_LM_MAPPING,
        MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING,
    )

    if is_encoder(config):
        raise InvalidInputError(
            f"{config.model_type} is an encoder, not a causal language model; draft its task with --kind"
        )
    if getattr(config, "is_encoder_decoder", False):
        # Transformers would load its decoder alone.
        raise InvalidInputError(
            f"{config.model_type} is an encoder-decoder model, which cannot be trained whole; use a "
            "decoder-only model"
        )
    causal = MODEL_FOR_CAUSAL_LM_MAPPING.get(type(config), None)
    multimodal = MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING.get(type(config), None)
    if causal and (multimodal in (None, causal) or causal.__name__ in (config.architectures or ())):
        _require_published_class(config, causal.__name__)
        return "AutoModelForCausalLM"
    # Qwen-VL's decoder has no causal class of its own.
    if multimodal and (
        type(text := config.get_text_config()) in MODEL_FOR_CAUSAL_LM_MAPPING
        or hasattr(text, "rope_parameters")
    ):
        _require_published_class(config, multimodal.__name__)
        return "AutoModelForImageTextToText"
    raise InvalidInputError(f"{config.model_type} is not a causal language model in Transformers")


def _require_published_class(config: PretrainedConfig, loaded: str) -> None:
    """Refuse a model that would be loaded as another class than its own, which no adapter would then fit."""
    import transformers

    if loaded in (published := config.architectures or ()):
        return
    # Other names, such as LLaMAForCausalLM, are legacy spellings.
    for name in sorted(set(published).intersection(dir(transformers))):
        # Transformers itself loads some as a sibling with the same tensors, such as Mistral as Ministral.
        if not (name.endswith("ForCausalLM") and loaded.endswith("ForCausalLM")):
            raise InvalidInputError(
                f"the model was published as {name}, which cannot be trained whole as a language model; use "
                f"a version of it that is a {loaded}"
            )


def is_quantized(config: PretrainedConfig) -> bool:
    """Return whether a model was published in quantized form."""
    return bool(getattr(config, "quantization_config", None))
