"""Merging of any PEFT folder into its causal language model, for adapters that no task can hold.

PEFT itself loads the folder, so every method that it can merge works. The result is a base model.
"""

from pathlib import Path
from typing import Any

from peft import PeftConfig, PeftModel, PeftType
from safetensors import safe_open
from transformers import GenerationConfig

from collegium.common.system.files import staging_folder
from contracts.task.peft_config import PEFT_WEIGHTS_FILE
from tier_local.common.errors import InvalidInputError, is_out_of_memory, summarize_error
from tier_local.learning.models import model_cache
from tier_local.learning.models.language_model import (
    compute_logits,
    load_model_as_stored,
    load_model_for_merging,
    load_unused_tensors,
    merge_weights,
    save_whole_model,
)
from tier_local.learning.models.model_files import copy_licences
from tier_local.learning.models.portable_files import save_tokenizer
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.training.adapters import ignore_peft_warnings
from tier_local.learning.training.saved_adapter import WHOLE_MATRIX, find_adapter_file, name_base_model

_PROBE = "Is 38.5 °C a fever?"
_TOLERANCE = 1e-3
"""Allowed relative error of the logits."""


def merge_adapter(adapter: Path, out: Path, cache: Path, model: str | None = None) -> None:
    """Write a float32 model that computes what PEFT computes with an adapter, and check that it does.

    Args:
        adapter: A folder from PEFT's `save_pretrained`. Its tokenizer and generation config, if it has them,
            replace the base model's.
        out: A new or empty folder. It is written only if the check passes.
        cache: The model cache.
        model: The base model, as `collegium draft --model` takes it. Default: the one that the adapter names.

    Raises:
        InvalidInputError: The adapter does not fit the model or cannot be merged, or `out` is not empty.
    """
    if out.is_file() or any(out.glob("*")):
        raise InvalidInputError(f"{out} is not empty: choose a new folder for the merged model")
    if (file := find_adapter_file(adapter)).name != PEFT_WEIGHTS_FILE:
        raise InvalidInputError(f"{adapter} is not a PEFT folder; for a run, use `collegium export --merged`")
    folder = file.parent
    try:
        config = _read_config(folder)
        if not (model := model or name_base_model(config.base_model_name_or_path, config.revision)):
            raise InvalidInputError(f"{adapter} does not name its base model; pass --model")
        _, model_folder = model_cache.fetch_for_draft(model, cache)
        with staging_folder(out) as staging, ignore_peft_warnings():
            _merge(folder, model_folder, staging)
            staging.rename(out)
    except Exception as error:  # Each of PEFT's methods has its own errors.
        if isinstance(error, InvalidInputError) or is_out_of_memory(error):
            raise
        raise InvalidInputError(f"cannot merge the adapter {adapter}: {summarize_error(error)}") from error


def _read_config(folder: Path) -> Any:
    config = PeftConfig.from_pretrained(str(folder))
    if config.task_type not in (None, "CAUSAL_LM"):
        raise ValueError("it is not for a causal language model; merge it with PEFT's `merge_and_unload`")
    # Refused before they are loaded, which would read the other folders or tokenizers that they name.
    if config.is_prompt_learning or config.peft_type == PeftType.XLORA:
        raise ValueError("its method does not change the model's weights")
    return config


def _merge(adapter: Path, model_folder: Path, out: Path) -> None:
    tokenizer_folder = adapter if (adapter / "tokenizer_config.json").is_file() else model_folder
    tokenizer = load_tokenizer(tokenizer_folder)
    adapted = _load_with_peft(adapter, model_folder)
    # The last token shows whether added tokens have kept their rows.
    rows = [[*tokenizer.encode(_PROBE), len(tokenizer) - 1]]
    expected = compute_logits(adapted, rows)

    merged = merge_weights(adapted)
    has_own_config = (adapter / "generation_config.json").is_file()
    generation = GenerationConfig.from_pretrained(adapter) if has_own_config else merged.generation_config
    save_tokenizer(tokenizer, tokenizer_folder, out)
    save_whole_model(merged, load_unused_tensors(model_folder), model_folder, out)
    # Not `save_pretrained`, which refuses many published configs.
    generation.to_json_file(out / "generation_config.json")
    copy_licences(model_folder.iterdir(), out)
    # Two large models may not fit into memory together.
    del adapted, merged

    difference = compute_logits(load_model_as_stored(out), rows) - expected
    if not difference.norm() <= _TOLERANCE * expected.norm():
        raise ValueError("the merged model has other outputs than the adapter")


def _load_with_peft(adapter: Path, model_folder: Path) -> Any:
    base: Any = load_model_for_merging(model_folder, "float32").float()
    with safe_open(adapter / PEFT_WEIGHTS_FILE, framework="pt") as weights:
        names = [name for name in set(weights.keys()) if WHOLE_MATRIX.search(name.replace(".base_layer", ""))]
        vocab_size = max((weights.get_slice(name).get_shape()[0] for name in names), default=None)
    base.resize_token_embeddings(vocab_size, mean_resizing=False)
    adapted = PeftModel.from_pretrained(base, adapter, torch_device="cpu")
    # `from_pretrained` ignores tensors that do not fit, and does not return them.
    loaded = adapted.load_adapter(adapter, "default", torch_device="cpu")
    if unmatched := [*loaded.missing_keys, *loaded.unexpected_keys]:
        raise ValueError(f"it and the base model differ in {min(unmatched)}; check --model")
    return adapted.eval()
