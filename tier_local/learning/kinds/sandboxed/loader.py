"""Importing a plugin's kind, in its sandbox or in `check_kind`, and checking that it can run there."""

from inspect import getattr_static
from typing import Any

from tier_local.common.errors import InvalidInputError
from tier_local.learning.kinds.module import ModuleKind
from tier_local.learning.plugins.store import Plugin

_RUN_OUTSIDE_SANDBOX = (
    *("detect_layout", "detect_input_layout", "parse_row", "parse_input", "inspect", "encode"),
    *("infer", "predict", "preview", "estimate_cost", "suggest"),
)
"""The methods for which Collegium uses `ModuleKind`'s code instead of the plugin's."""


def import_plugin_kind(name: str, plugin: Plugin) -> type[ModuleKind[Any]]:
    """Import the class of one of a plugin's kinds into this process.

    Raises:
        InvalidInputError: The import fails, or the class is no valid kind.
        SandboxError: `Plugin.import_object` refuses to run the plugin here.
    """
    try:
        kind = plugin.import_object(plugin.wheel.kinds[name])
    except (ImportError, AttributeError, SyntaxError) as error:
        raise InvalidInputError(f"cannot import the kind {name}: {error}") from error
    if not (isinstance(kind, type) and issubclass(kind, ModuleKind)):
        raise InvalidInputError(f"the kind {name} is not a subclass of ModuleKind")
    if own := [
        each
        for each in _RUN_OUTSIDE_SANDBOX
        if getattr_static(kind, each) is not getattr_static(ModuleKind, each)
    ]:
        raise InvalidInputError(
            f"the kind {name} overrides `{own[0]}`, which runs outside a plugin's sandbox; override "
            "`prepare`, `parse`, `forward` or `decode` instead"
        )
    return kind
