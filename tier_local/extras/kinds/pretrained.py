"""Loading, adapting and exporting of pretrained Transformers encoders that get a new head."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import transformers
from peft import PeftModel
from safetensors import SafetensorError
from torch import nn

from contracts.task.adapter import Adapter, Lora
from contracts.task.peft_config import PEFT_CONFIG_FILE
from contracts.task.tags import get_tags
from tier_local.common.errors import InvalidInputError, summarize_error
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.model_card import format_transformers_usage
from tier_local.learning.models.auto_class import is_encoder, load_config
from tier_local.learning.models.language_model import disable_dropout, load_checkpoint
from tier_local.learning.training.adapters import ignore_peft_warnings, lora
from tier_local.learning.training.attached_adapter import AttachedAdapter, ModuleWeights

_POOLER = "pooler"
"""Counts as part of the head, because checkpoints of masked language models lack it."""


def load_encoder(folder: Path, auto_class: str, labels: Sequence[str] = ()) -> nn.Module:
    """Load an encoder in float32, with a head for these labels: its own if the size fits, or a random one.

    Raises:
        InvalidInputError: The model is no encoder, does not support `auto_class`, or lacks a weight.
    """
    config = load_config(folder)
    if not is_encoder(config):
        raise InvalidInputError(f"the task needs an encoder such as BERT or ViT, not {config.model_type}")
    disable_dropout(config)
    if labels:
        config.id2label = dict(enumerate(labels))
        config.label2id = {label: index for index, label in enumerate(labels)}
        config.problem_type = "single_label_classification"
    model: nn.Module
    try:
        model, info = _load_quietly(folder, auto_class, config=config, dtype="float32")
    except (ImportError, SafetensorError, ValueError) as error:
        raise InvalidInputError(
            f"{auto_class} cannot load this {config.model_type} model: {summarize_error(error)}"
        ) from error
    head = tuple(f"{name}." for name in _find_head(model))
    new = {*info["missing_keys"], *(each[0] for each in info["mismatched_keys"])}
    if lacking := [name for name in new if not name.startswith(head) and "contact_head" not in name]:
        raise InvalidInputError(f"the base model in {folder} lacks the tensor {min(lacking)}")
    return model


def attach_to_encoder(model: nn.Module, adapter: Adapter, kind: str) -> AttachedAdapter:
    """Make LoRA matrices and the head trainable, or else all weights."""
    if isinstance(adapter, Lora):
        return lora.attach(model, adapter, get_tags(kind).peft_task_type, _find_head(model))
    return ModuleWeights(model)


def save_encoder(
    model: Any, auto_class: str, call: str, options: ExportOptions, folder: Path
) -> tuple[str, str]:
    """Implement `ModuleKind.save` with a PEFT adapter or a whole model. `call` is code that uses `model`."""
    is_adapter = isinstance(model, PeftModel)
    if not is_adapter or options.base is None:
        (model.merge_and_unload() if is_adapter else model).save_pretrained(folder)
        return format_transformers_usage(auto_class, ExportOptions(base=None), call)
    config = model.peft_config["default"]
    config.base_model_name_or_path, config.revision = options.base, options.revision
    model.save_pretrained(folder, save_embedding_layers=False)
    # PEFT writes a card of its own, but only a checked export may have one.
    (folder / "README.md").unlink(missing_ok=True)
    arguments = _describe_base(model.config.id2label)
    return format_transformers_usage(auto_class, options, call, **arguments, ignore_mismatched_sizes=True)


def load_exported_encoder(
    folder: Path, auto_class: str, base_folder: Path, labels: Sequence[str]
) -> nn.Module:
    """Implement `ModuleKind.load_export` for the files of `save_encoder`."""
    model: nn.Module
    if (folder / PEFT_CONFIG_FILE).exists():
        base, _ = _load_quietly(base_folder, auto_class, **_describe_base(dict(enumerate(labels))))
        with ignore_peft_warnings():
            model = PeftModel.from_pretrained(base, folder, torch_device="cpu")
    else:
        model, _ = load_checkpoint(folder, auto_class)
    return model


def _describe_base(id2label: dict[int, str]) -> dict[str, object]:
    """Return the arguments with which a card, and so the export's check, loads an adapter's base model."""
    return {"id2label": id2label, "dtype": "float32"}


def _load_quietly(folder: Path, auto_class: str, **options: Any) -> Any:
    """Call `load_checkpoint` without Transformers' warning about the new head."""
    verbosity = transformers.logging.get_verbosity()
    transformers.logging.set_verbosity_error()
    try:
        return load_checkpoint(folder, auto_class, **options)
    finally:
        transformers.logging.set_verbosity(verbosity)


def _find_head(model: Any) -> list[str]:
    outside = (
        []
        if model.base_model is model
        else [each for each in model.children() if each is not model.base_model]
    )
    return [
        name
        for name, module in model.named_modules()
        if (module in outside or name.rpartition(".")[2] == _POOLER) and list(module.parameters())
    ]
