"""Lookup of task kinds: the built-in ones, and those of a task's plugin."""

from collections.abc import Mapping
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any

from contracts.task.data import LANGUAGE_KINDS, Data, ModuleData
from tier_local.data.records import Record
from tier_local.errors import InvalidInputError
from tier_local.kinds.base import AnyKind
from tier_local.plugins.store import Plugin

if TYPE_CHECKING:
    from tier_local.kinds.module import ModuleKind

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
    if isinstance(data, ModuleData):
        return load_module_kind(data, model_folder, plugin)
    kind: AnyKind = _import_builtin(data.kind)(data, model_folder)
    return kind


def load_module_kind(
    data: ModuleData, model_folder: Path | None, plugin: Plugin | None = None
) -> "ModuleKind[Any]":
    """Like `load_kind`, for a task without a causal language model."""
    return import_kind(data.kind, plugin)(data, model_folder)


def import_kind(name: str, plugin: Plugin | None) -> "type[ModuleKind[Any]]":
    """Import a kind's class. Raises `InvalidInputError` unless it is built in or in the plugin."""
    from tier_local.kinds.module import ModuleKind

    own = plugin.wheel.kinds if plugin else {}
    if name not in (known := [*BUILTIN_KINDS, *own]):
        raise InvalidInputError(f"the kind {name} needs a plugin that has it; known: {', '.join(known)}")
    try:
        kind = plugin.import_object(own[name]) if plugin and name in own else _import_builtin(name)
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
    from tier_local.kinds.language.medical_sets import MedicalSet, load_benchmark

    if name not in list(MedicalSet):
        raise InvalidInputError(f"unknown medical set {name!r}; known: {', '.join(MedicalSet)}")
    if not isinstance(trained, CausalLm):
        raise InvalidInputError(f"a medical set needs a causal language model, not {trained.data.kind}")
    exam = MedicalExam(trained, load_benchmark(file, MedicalSet(name)))
    return exam, exam.records


def _import_builtin(name: str) -> Any:
    return resolve_name(f"{__package__}.{BUILTIN_KINDS[name]}")
