"""Lookup of task kinds: the built-in ones, and entry points in the group `collegium.kinds`.

A third party's code is imported only after its files have been checked against the task's digest.
"""

from collections.abc import Iterator, Mapping
from importlib.metadata import EntryPoint, entry_points
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any

import rfc8785

from contracts.digests import sha256_digest
from contracts.task.data import LANGUAGE_KINDS, Data, ModuleData
from tier_local.errors import InvalidInputError
from tier_local.training.task_kind import AnyKind

if TYPE_CHECKING:
    from tier_local.kinds.module import ModuleKind

GROUP = "collegium.kinds"
# Not entry points, so that no other package can replace them.
BUILTIN_KINDS: Mapping[str, str] = {
    **dict.fromkeys(LANGUAGE_KINDS, "causal_lm:CausalLm"),
    "embedding-classification": "encoders:EmbeddingClassification",
    "forecasting": "forecasting:Forecasting",
    "image-classification": "images:ImageClassification",
    "tabular-classification": "tabular:TabularClassification",
    "tabular-regression": "tabular:TabularRegression",
    "text-classification": "encoders:TextClassification",
    "token-classification": "encoders:TokenClassification",
}


def load_kind(data: Data, model_folder: Path | None) -> AnyKind:
    """Set up the kind that a task's data section names, without loading the model's weights.

    Raises:
        InvalidInputError: The kind is not installed, has other code, or does not fit the task or its model.
    """
    if isinstance(data, ModuleData):
        return load_module_kind(data, model_folder)
    kind: AnyKind = _import_builtin(data.kind)(data, model_folder)
    return kind


def load_module_kind(data: ModuleData, model_folder: Path | None) -> "ModuleKind[Any]":
    """Like `load_kind`, for a task without a causal language model."""
    return import_kind(data.kind, data.code_digest)(data, model_folder)


def import_kind(name: str, code_digest: str | None) -> "type[ModuleKind[Any]]":
    """Import a kind's class. Raises `InvalidInputError` unless it is installed and has this digest."""
    from tier_local.kinds.module import ModuleKind

    if (installed := compute_code_digest(name)) != code_digest:
        raise InvalidInputError(
            f"the installed kind {name} has the code digest {installed}, but the task needs {code_digest}; "
            "install the version that the task's author used"
        )
    try:
        kind = _import_builtin(name) if installed is None else _find_entry_point(name).load()
    except (ImportError, AttributeError) as error:
        raise InvalidInputError(f"cannot import the kind {name}: {error}") from error
    if not (isinstance(kind, type) and issubclass(kind, ModuleKind)):
        raise InvalidInputError(f"the kind {name} is not a subclass of ModuleKind")
    return kind


def list_kinds() -> list[str]:
    """Return the names of the built-in and the installed kinds."""
    return sorted({*BUILTIN_KINDS, *entry_points(group=GROUP).names})


def compute_code_digest(name: str) -> str | None:
    """Hash an installed kind without importing it; return None for a built-in kind.

    The digest covers the entry point and all files of its top-level package, but not its dependencies.

    Raises:
        InvalidInputError: The kind is not installed, or its files cannot be read.
    """
    if name in BUILTIN_KINDS:
        return None
    entry_point = _find_entry_point(name)
    # Finding a submodule would run its package's code.
    package = find_spec(entry_point.module.partition(".")[0])
    if package is None or package.origin is None:
        raise InvalidInputError(f"the kind {name} must be in a module, or a package with an __init__.py")
    root = Path(package.origin).parent if package.submodule_search_locations else Path(package.origin)
    try:
        files = {str(each.relative_to(root)): sha256_digest(each.read_bytes()) for each in _list_files(root)}
    except OSError as error:
        raise InvalidInputError(f"cannot read the code of the kind {name}: {error.strerror}") from error
    return sha256_digest(rfc8785.dumps([entry_point.value, files]))


def _list_files(path: Path) -> Iterator[Path]:
    if not path.is_dir():
        yield path
    elif path.name != "__pycache__":
        for child in path.iterdir():
            yield from _list_files(child)


def _import_builtin(name: str) -> Any:
    return resolve_name(f"{__package__}.{BUILTIN_KINDS[name]}")


def _find_entry_point(name: str) -> EntryPoint:
    found = tuple(entry_points(group=GROUP, name=name))
    if not found:
        raise InvalidInputError(f"the kind {name} is not installed; installed: {', '.join(list_kinds())}")
    if len(found) > 1:
        raise InvalidInputError(f"several packages provide the kind {name}; uninstall all but one")
    return found[0]
