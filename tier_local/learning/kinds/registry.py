"""Lookup of task kinds: the built-in ones, and those of a task's plugin."""

from collections.abc import Callable, Mapping
from pathlib import Path
from pkgutil import resolve_name

from contracts.task.data import LANGUAGE_KINDS, Data, ModuleData
from contracts.task.defaults import DraftSettings
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import Record
from tier_local.learning.kinds.base import AnyKind, DraftRequest
from tier_local.learning.plugins.store import Plugin

DEFAULT_KIND = "chat"
"""Drafts a task whose author names no kind. It may suggest `choices` or `text` instead."""
BUILTIN_KINDS: Mapping[str, str] = {
    **dict.fromkeys(LANGUAGE_KINDS, "learning.kinds.language.kind:CausalLm"),
    "embedding-classification": "extras.kinds.encoders:EmbeddingClassification",
    "forecasting": "extras.kinds.forecasting:Forecasting",
    "image-classification": "extras.kinds.images:ImageClassification",
    "tabular-classification": "extras.kinds.tabular:TabularClassification",
    "tabular-regression": "extras.kinds.tabular:TabularRegression",
    "tabular-survival": "extras.kinds.survival:TabularSurvival",
    "text-classification": "extras.kinds.encoders:TextClassification",
    "token-classification": "extras.kinds.encoders:TokenClassification",
}


def load_kind(
    data: Data, model_folder: Path | None, plugin: Plugin | None = None, *, show_plugin_messages: bool = False
) -> AnyKind:
    """Set up the kind that a task's data section names, without loading the model's weights.

    A plugin's kind runs in a sandboxed process, which lasts as long as the result or one of its models.

    Args:
        data: The `data` section of the task spec.
        model_folder: The folder of the task's base model, if it has one.
        plugin: The task's plugin, if it has one.
        show_plugin_messages: Let errors have the plugin's own text, which may quote records. Only for a
            user who has supplied the records, never for a hospital's logs or API.

    Raises:
        InvalidInputError: The kind is unknown, or does not fit the task or its model.
    """
    if isinstance(data, ModuleData) and plugin and data.kind in plugin.wheel.kinds and not plugin.is_own:
        from tier_local.learning.kinds.sandboxed.kind import SandboxedKind

        return SandboxedKind(data, model_folder, plugin, shows_messages=show_plugin_messages)
    create: Callable[..., AnyKind] = import_kind(data.kind, plugin)
    return create(data, model_folder)


def load_drafter(
    name: str, model_folder: Path | None, plugin: Plugin | None
) -> Callable[[DraftRequest], DraftSettings]:
    """Return the function that suggests a kind's settings. A plugin's code runs in a sandboxed process.

    Raises:
        InvalidInputError: The kind is neither built in nor in the plugin.
    """
    if plugin and name in plugin.wheel.kinds:
        from tier_local.learning.kinds.sandboxed.kind import SandboxedDrafter

        return SandboxedDrafter(name, model_folder, plugin).suggest
    return import_kind(name, plugin).suggest


def import_kind(name: str, plugin: Plugin | None) -> type[AnyKind]:
    """Import a kind's class into this process.

    Raises:
        InvalidInputError: It is neither built in nor in the plugin, or is no valid kind.
        SandboxError: `Plugin.import_object` refuses to run the plugin here.
    """
    if name in BUILTIN_KINDS:
        builtin: type[AnyKind] = resolve_name(f"tier_local.{BUILTIN_KINDS[name]}")
        return builtin
    if plugin is None or name not in plugin.wheel.kinds:
        known = [*BUILTIN_KINDS, *(plugin.wheel.kinds if plugin else ())]
        raise InvalidInputError(f"the kind {name} needs a plugin that has it; known: {', '.join(known)}")
    from tier_local.learning.kinds.sandboxed.loader import import_plugin_kind

    return import_plugin_kind(name, plugin)


def load_exam(trained: AnyKind, name: str, file: Path) -> tuple[AnyKind, list[Record]]:
    """Return the kind that gives a public medical exam to a task's model, and the questions in a file.

    Raises:
        InvalidInputError: The exam is unknown, the file is malformed, or the model is no language model.
    """
    from tier_local.extras.exams.exam import MedicalExam
    from tier_local.extras.exams.medical_sets import load_benchmark
    from tier_local.learning.kinds.language.kind import CausalLm

    if not isinstance(trained, CausalLm):
        raise InvalidInputError(f"a medical set needs a causal language model, not {trained.data.kind}")
    records, labels = load_benchmark(file, name)
    return MedicalExam(trained, labels), records
