"""Tiny random vision-language models with their processors, and images for them."""

import base64
import io
from pathlib import Path
from typing import Any

import numpy as np
import torch
import transformers
from PIL import Image

from tests.support.chat_tokenizer import make_tokenizer

FAMILIES = ("gemma3", "qwen2_5_vl", "qwen3_vl", "idefics3", "smolvlm")
"""SmolVLM has the architecture `idefics3`, SmolVLM2 `smolvlm`, and MedGemma `gemma3`."""
_LAYERS = {"hidden_size": 32, "intermediate_size": 48, "num_hidden_layers": 2, "num_attention_heads": 2}
_SIGLIP = _LAYERS | {"image_size": 16, "patch_size": 4}
_QWEN_TOKENS = ("<|vision_start|>", "<|image_pad|>", "<|vision_end|>", "<|video_pad|>")
_GEMMA_TOKENS = {
    "boi_token": "<start_of_image>",
    "image_token": "<image_soft_token>",
    "eoi_token": "<end_of_image>",
}
_TOKENS = (
    *_QWEN_TOKENS,
    *_GEMMA_TOKENS.values(),
    "<image>",
    "<fake_token_around_image>",
    "<global-img>",
    "<end_of_utterance>",
)
_TEMPLATE = (
    "{% for message in messages %}<|im_start|>{{ message.role }}\n{% for part in message.content %}"
    "{{ 'IMAGE' if part.type == 'image' else part.text }}{% endfor %}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)
"""Like many published ones, it takes only content parts."""


def save_vision_model(family: str, folder: Path) -> Path:
    """Save a model of one of `FAMILIES` with its processor, and return the folder."""
    tokenizer = make_tokenizer(None, extra_special_tokens=_GEMMA_TOKENS if family == "gemma3" else {})
    tokenizer.add_tokens(list(_TOKENS), special_tokens=True)
    tokenizer.pad_token, ids = "<s>", tokenizer.get_vocab()
    text = _LAYERS | {
        "vocab_size": len(tokenizer),
        "num_key_value_heads": 1,
        "head_dim": 16,
        "initializer_range": 0.2,
        "bos_token_id": None,
        "eos_token_id": tokenizer.eos_token_id,
        "pad_token_id": tokenizer.pad_token_id,
    }
    options: dict[str, Any] = {}
    if family == "gemma3":
        marker, options = "<start_of_image>", {"image_seq_length": 4}
        pixels = transformers.Gemma3ImageProcessorPil(size={"height": 16, "width": 16})
        config = {
            "vision_config": _SIGLIP,
            "mm_tokens_per_image": 4,
            "image_token_index": ids["<image_soft_token>"],
        }
    elif family in ("idefics3", "smolvlm"):
        marker, options = "<image>", {"image_seq_len": 4}
        name = "SmolVLM" if family == "smolvlm" else "Idefics3"
        pixels = getattr(transformers, f"{name}ImageProcessorPil")(
            size={"longest_edge": 32}, max_image_size={"longest_edge": 16}
        )
        config = {
            "vision_config": _SIGLIP,
            "scale_factor": 2,
            "image_token_id": ids["<image>"],
            "pad_token_id": tokenizer.pad_token_id,
        }
        text["model_type"] = "llama"
    else:
        marker = "".join(_QWEN_TOKENS[:3])
        pixels = transformers.Qwen2VLImageProcessorPil(patch_size=4, min_pixels=64, max_pixels=1024)
        vision = {
            "depth": 2,
            "hidden_size": 32,
            "intermediate_size": 48,
            "num_heads": 2,
            "patch_size": 4,
            "out_hidden_size": 32,
        }
        vision |= (
            {"deepstack_visual_indexes": [0]} if family == "qwen3_vl" else {"fullatt_block_indexes": [1]}
        )  # type: ignore[dict-item]
        names = ("vision_start_token_id", "image_token_id", "vision_end_token_id", "video_token_id")
        config = {"vision_config": vision, **dict(zip(names, map(ids.get, _QWEN_TOKENS), strict=True))}
        text["rope_parameters"] = {"rope_type": "default", "rope_theta": 1e4, "mrope_section": [2, 3, 3]}
    torch.manual_seed(0)
    model = transformers.AutoModelForImageTextToText.from_config(
        transformers.AutoConfig.for_model(family, text_config=text, **config)
    )
    # Gemma's projection starts at zero, and the others' so small that no image would matter.
    for name, weight in model.named_parameters():
        if weight.ndim == 2 and any(part in name for part in ("projector", "connector", "merger")):
            torch.nn.init.normal_(weight, std=0.2)
    model.save_pretrained(folder)
    build_processor(
        model.config, pixels, tokenizer, chat_template=_TEMPLATE.replace("IMAGE", marker), **options
    ).save_pretrained(folder)
    return folder


def build_processor(config: Any, *parts: Any, **options: Any) -> Any:
    """Build a model's stock processor, except for videos, which would need torchvision."""
    stock = transformers.PROCESSOR_MAPPING[type(config)]
    stock = transformers.Idefics3Processor if config.model_type == "smolvlm" else stock
    attributes = staticmethod(lambda: ["image_processor", "tokenizer"])
    return type(stock.__name__, (stock,), {"get_attributes": attributes})(*parts, **options)


def draw_image(seed: int, *, is_bright: bool = False, size: tuple[int, int] = (16, 16)) -> str:
    """Return a noisy grey PNG in base64."""
    pixels = np.random.RandomState(seed).randint(100, size=size, dtype=np.uint8) + 150 * is_bright
    Image.fromarray(pixels).save(file := io.BytesIO(), "PNG")
    return base64.b64encode(file.getvalue()).decode()
