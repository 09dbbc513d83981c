"""Lazy exports for the modules of the public API, after Scientific Python's SPEC 1.

A module lists its exports once, in its `.pyi` file, where type checkers and the documentation find them too.
"""

import ast
from functools import cached_property
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

_EXTRAS = {"tier_local": "hospital", "deploy": "demo"}
"""The extra that has a package's dependencies."""
PACKAGES = ("contracts", "tier_local", "tier_global", "orchestrator", "deploy")
"""The packages that are installed beside `collegium`."""


def require_own_packages(*names: str) -> None:
    """Raise `ImportError` if importing one of Collegium's `PACKAGES` would run somebody else's file.

    A script's folder comes first on the import path, so a project's own `deploy.py` hides ours.
    """
    root = Path(__file__).resolve().parents[1]
    for name in names:
        if spec := find_spec(name):
            found = Path(next(iter(spec.submodule_search_locations or ()), spec.origin or name))
            if found.resolve() != root / name:
                raise ImportError(f"{found} hides Collegium's package `{name}`: rename or move it", name=name)


class Facade:
    """A module's `__getattr__` and `__dir__`, which import each name of its stub on first use.

    Args:
        module: The module's `__name__`.
        file: Its `__file__`.
    """

    def __init__(self, module: str, file: str) -> None:
        self._module, self._stub = module, Path(file).with_suffix(".pyi")

    def list_names(self) -> list[str]:
        """Return the exported names."""
        return sorted(self._sources)

    def load(self, name: str) -> object:
        """Import an exported name.

        Raises:
            AttributeError: The module has no such name.
            ImportError: One of the user's files hides a package that it needs.
            ModuleNotFoundError: It needs an extra that is not installed.
        """
        if name == "__all__":
            return self.list_names()
        if name not in self._sources:
            raise AttributeError(f"module {self._module!r} has no attribute {name!r}")
        source = self._sources[name]
        if source == self._module:
            return import_module(f"{source}.{name}")
        package = source.partition(".")[0]
        require_own_packages(*(PACKAGES if package == "deploy" else [package]))
        extra = _EXTRAS.get(package)
        try:
            # Most of these names import PyTorch only when they are called.
            if extra and find_spec("torch") is None:
                raise ModuleNotFoundError(name="torch")
            return getattr(import_module(source), name)
        except ModuleNotFoundError as error:
            if extra is None:
                raise
            raise ModuleNotFoundError(
                f"{self._module}.{name} needs {error.name}: install collegium[{extra}]", name=error.name
            ) from error

    @cached_property
    def _sources(self) -> dict[str, str]:
        imports = (
            each for each in ast.parse(self._stub.read_bytes()).body if isinstance(each, ast.ImportFrom)
        )
        return {alias.name: each.module or self._module for each in imports for alias in each.names}
