"""Settings files that readers other than Transformers 5 understand too.

Transformers 5 saves RoPE's settings as `rope_parameters`, and the chat template in a file of its own. Ollama
and Transformers 4 look in the earlier places, and silently use their defaults if they find nothing there.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

from collegium.common.system.files import atomic_write
from tier_local.learning.models.model_files import CONFIG_FILE

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

_TOKENIZER_CONFIG_FILE = "tokenizer_config.json"


def complete_config(model_folder: Path, folder: Path) -> None:
    """Add the keys that saving has dropped from the config in `model_folder` to that in `folder`."""
    _write(folder / CONFIG_FILE, _complete(_read(folder / CONFIG_FILE), _read(model_folder / CONFIG_FILE)))


def _complete(saved: dict[str, Any], published: dict[str, Any]) -> dict[str, Any]:
    # A merged model is never quantized.
    config = {key: value for key, value in published.items() if key != "quantization_config"} | saved
    if "dtype" in saved:
        config["torch_dtype"] = saved["dtype"]
    # The base model may itself have been saved by Transformers 5.
    if "rope_theta" in (rope := dict(saved.get("rope_parameters") or {})):
        config.setdefault("rope_theta", rope.pop("rope_theta"))
        if (rope_type := rope.get("rope_type", "default")) != "default":
            config.setdefault("rope_scaling", {"type": rope_type} | rope)
    for key, part in saved.items():
        if key.endswith("_config") and isinstance(part, dict):
            config[key] = _complete(part, published.get(key) or {})
    return config


def save_tokenizer(tokenizer: PreTrainedTokenizerFast, source: Path, folder: Path) -> None:
    """Save a tokenizer with all settings of the folder that it is from, and its chat template among them."""
    tokenizer.save_pretrained(folder)
    config = _read(file := folder / _TOKENIZER_CONFIG_FILE) | _read(source / _TOKENIZER_CONFIG_FILE)
    if isinstance(config.get("extra_special_tokens"), list):
        config.setdefault("additional_special_tokens", config.pop("extra_special_tokens"))
    if config.get("tokenizer_class") == "TokenizersBackend":
        config["tokenizer_class"] = "PreTrainedTokenizerFast"
    if isinstance(tokenizer.chat_template, str):
        config["chat_template"] = tokenizer.chat_template
    _write(file, config | {"add_bos_token": adds_bos_token(tokenizer)})


def adds_bos_token(tokenizer: PreTrainedTokenizerFast) -> bool:
    """Return whether a tokenizer starts every text with its BOS token."""
    return bool(tokenizer("").input_ids[:1] == [tokenizer.bos_token_id])


def _read(file: Path) -> dict[str, Any]:
    return dict(json.loads(file.read_bytes())) if file.is_file() else {}


def _write(file: Path, settings: dict[str, Any]) -> None:
    atomic_write(file, f"{json.dumps(settings, indent=2)}\n".encode())
