"""Lookup of task kinds: the built-in ones, and those of a task's plugin."""

from collections.abc import Callable, Mapping
from pathlib import Path
from pkgutil import resolve_name

from contracts.task.data import LANGUAGE_KINDS, Data
from tier_local.data.records import Record
from tier_local.errors import InvalidInputError
from tier_local.kinds.base import AnyKind
from tier_local.plugins.store import Plugin

DEFAULT_KIND = "chat"
"""Drafts a task whose author names no kind. It may suggest `choices` or `text` instead."""
BUILTIN_KINDS: Mapping[str, str] = {
    **dict.fromkeys(LANGUAGE_KINDS, "language.kind:CausalLm"),
    "embedding-classification": "encoders:EmbeddingClassification",
    "forecasting": "forecasting:Forecasting",
    "image-classification": "images:ImageClassification",
    "tabular-classification": "tabular:TabularClassification",
    "tabular-regression": "tabular:TabularRegression",
    "text-classification": "encoders:TextClassification",
    "token-classification": "encoders:TokenClassification",
}


def load_kind(data: Data, model_folder: Path | None, plugin: Plugin | None = None) -> AnyKind:
    """Set up the kind that a task's data section names, without loading the model's weights.

    Args:
        data: The `data` section of the task spec.
        model_folder: The folder of the task's base model, if it has one.
        plugin: The task's plugin, if it has one.

    Raises:
        InvalidInputError: The kind is unknown, or does not fit the task or its model.
    """
    create: Callable[..., AnyKind] = import_kind(data.kind, plugin)
    return create(data, model_folder)


def import_kind(name: str, plugin: Plugin | None) -> type[AnyKind]:
    """Import a kind's class. Raises `InvalidInputError` unless it is built in or in the plugin."""
    if name in BUILTIN_KINDS:
        builtin: type[AnyKind] = resolve_name(f"{__package__}.{BUILTIN_KINDS[name]}")
        return builtin
    if plugin is None or name not in plugin.wheel.kinds:
        known = [*BUILTIN_KINDS, *(plugin.wheel.kinds if plugin else ())]
        raise InvalidInputError(f"the kind {name} needs a plugin that has it; known: {', '.join(known)}")
    from tier_local.kinds.module import ModuleKind

    try:
        kind = plugin.import_object(plugin.wheel.kinds[name])
    except (ImportError, AttributeError, SyntaxError) as error:
        raise InvalidInputError(f"cannot import the kind {name}: {error}") from error
    if not (isinstance(kind, type) and issubclass(kind, ModuleKind)):
        raise InvalidInputError(f"the kind {name} is not a subclass of ModuleKind")
    return kind


def load_exam(trained: AnyKind, name: str, file: Path) -> tuple[AnyKind, list[Record]]:
    """Return the kind that gives a public medical exam to a task's model, and the questions in a file.

    Raises:
        InvalidInputError: The exam is unknown, the file is malformed, or the model is no language model.
    """
    from tier_local.kinds.language.exam import MedicalExam
    from tier_local.kinds.language.kind import CausalLm
    from tier_local.kinds.language.medical_sets import load_benchmark

    if not isinstance(trained, CausalLm):
        raise InvalidInputError(f"a medical set needs a causal language model, not {trained.data.kind}")
    records, labels = load_benchmark(file, name)
    return MedicalExam(trained, labels), records
