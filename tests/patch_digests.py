"""Lists the patches of NVFlare and Flower whose source has changed: `python -m tests.patch_digests`.

It reads the sources on the import path and imports none, so it also works for a release that Collegium
refuses to run. Digests are taken of text, and are the same in every version of Python.
"""

import ast
import hashlib
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from importlib.util import resolve_name
from pathlib import Path

from tests.support.paths import REPOSITORY

LIBRARIES = ("nvflare", "flwr", "uvicorn")
_NOT_PATCHES = ("flwr.supercore.task_identity.TaskIdentity",)
"""Flower expects the process that runs a task to assign this class's attributes."""
_MUTATORS = ("add", "append", "clear", "extend", "insert", "pop", "remove", "setdefault", "update")


@dataclass(frozen=True)
class Definition:
    """A module, or a statement in it."""

    file: Path
    package: str
    node: ast.AST

    @property
    def lines(self) -> list[str]:
        lines = self.file.read_text(encoding="utf-8").split("\n")
        if not isinstance(self.node, ast.stmt):
            return lines
        first = min(each.lineno for each in (self.node, *getattr(self.node, "decorator_list", ())))
        return lines[first - 1 : self.node.end_lineno]

    def find(self, name: str) -> "Definition | None":
        """Return the definition of an attribute, following imports and base classes."""
        for node in reversed(getattr(self.node, "body", ())):
            if name == getattr(node, "name", None) or name in map(ast.unparse, _list_targets(node)):
                return Definition(self.file, self.package, node)
        if isinstance(self.node, ast.ClassDef):
            return self.find_inherited(name)
        imported = _read_imports(self.file, self.package).get(name)
        return _locate(imported) if imported else None

    def find_inherited(self, name: str) -> "Definition | None":
        bases = filter(None, map(self.resolve, getattr(self.node, "bases", ())))
        return next(filter(None, (base.find(name) for base in bases)), None)

    def resolve(self, expression: ast.expr) -> "Definition | None":
        """Return what a dotted name means in this file."""
        found: Definition | None = Definition(self.file, self.package, _parse(self.file))
        for name in ast.unparse(expression).split("."):
            found = found and found.find(name)
        return found


def list_product_files() -> list[Path]:
    """Return the files of the two packages that may import the libraries."""
    return sorted(file for file in REPOSITORY.glob("tier_*/**/*.py") if _mentions_library(file))


def find_changes(file: Path) -> Iterator[str]:
    """Describe each patch in a file whose recorded digest is not that of the library's source."""
    module = Definition(file, "", _parse(file))
    for node in ast.walk(module.node):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "patch":
            name, recorded = map(ast.literal_eval, node.args[1:])
            subject = f"{file}:{node.lineno}: {ast.unparse(node.args[0])}.{name}"
            if (owner := module.resolve(node.args[0])) is None:
                yield f"{subject} is gone"
                continue
            definition = owner.find(name)
            uses = [line for line in owner.lines if re.search(rf"\b{name}\b", line)]
            # A name that a class inherits from a built-in type has no source but the class's.
            source = "\n".join((definition.lines if definition else []) + uses or owner.lines)
            if (digest := _hash_source(source)) != recorded:
                yield f"{subject} has changed in {(definition or owner).file}; its digest is now {digest}"
        elif isinstance(node, ast.Call) and ast.unparse(node.func) == "stands_in_for":
            name, recorded = map(ast.literal_eval, node.args)
            if (command := _locate(name)) is None:
                yield f"{file}:{node.lineno}: {name} is gone"
            elif (digest := _hash_source("\n".join(command.lines))) != recorded:
                yield f"{file}:{node.lineno}: {name} has changed; its digest is now {digest}"


def find_bypasses(file: Path) -> Iterator[str]:
    """Describe what changes an imported object, or overrides an internal method, without `patch`."""
    imports = _read_imports(file, "")
    for node in ast.walk(_parse(file)):
        for changed in _list_changed(node):
            root = re.split(r"\W", ast.unparse(changed).removeprefix("vars("))[0]
            if (origin := imports.get(root, "")).startswith(LIBRARIES) and origin not in _NOT_PATCHES:
                yield f"{file}:{changed.lineno}: changes {ast.unparse(changed)}"
        if isinstance(node, ast.ClassDef):
            yield from _find_unmarked_overrides(Definition(file, "", node))


def _find_unmarked_overrides(subclass: Definition) -> Iterator[str]:
    # In a package of patches, the base classes themselves are internal.
    internal = r"_?[a-z]" if subclass.file.parent.name.endswith("patches") else r"_[a-z]"
    for method in ast.iter_child_nodes(subclass.node):
        if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef) and re.match(internal, method.name):
            marker = rf"patch\(.*, '{method.name}', .*\)\.override"
            is_marked = any(re.fullmatch(marker, ast.unparse(each)) for each in method.decorator_list)
            inherited = subclass.find_inherited(method.name)
            if inherited and inherited.package.startswith(LIBRARIES) and not is_marked:
                yield f"{subclass.file}:{method.lineno}: overrides {method.name}"


def _hash_source(source: str) -> str:
    return hashlib.sha256(source.encode()).hexdigest()[:12]


def _list_changed(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
            return [node]
        case ast.Call(func=ast.Name(id="setattr" | "delattr"), args=[owner, *_]):
            return [owner]
        case ast.Call(func=ast.Attribute(value=owner, attr=method)) if method in _MUTATORS:
            return [owner]
    return []


def _list_targets(node: ast.AST) -> list[ast.expr]:
    return [node.target] if isinstance(node, ast.AnnAssign) else getattr(node, "targets", [])


def _mentions_library(file: Path) -> bool:
    return re.search(rf"(from|import) \S*({'|'.join(LIBRARIES)}|patch)", file.read_text("utf-8")) is not None


@cache
def _parse(file: Path) -> ast.Module:
    return ast.parse(file.read_bytes())


@cache
def _read_imports(file: Path, package: str) -> dict[str, str]:
    """Return the full name behind each name that a file imports."""
    names = {}
    for node in ast.walk(_parse(file)):
        if isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            names |= {each.asname or each.name: f"{module}.{each.name}" for each in node.names}
        elif isinstance(node, ast.Import):
            for each in node.names:
                top = each.name.partition(".")[0]
                names[each.asname or top] = each.name if each.asname else top
    return names


def _locate(dotted: str) -> Definition | None:
    # Not the standard library, whose source depends on the version of Python.
    if not dotted.startswith((*LIBRARIES, "tier_")):
        return None
    parts, (parent, _, name) = dotted.split("."), dotted.rpartition(".")
    root = next(each for each in (*sys.path, REPOSITORY) if Path(each, parts[0], "__init__.py").exists())
    path = Path(root, *parts)
    for file, package in ((path / "__init__.py", dotted), (path.with_suffix(".py"), parent)):
        if file.exists():
            return Definition(file, package, _parse(file))
    owner = _locate(parent)
    return owner and owner.find(name)


if __name__ == "__main__":
    checks = (find_changes, find_bypasses)
    sys.exit("\n".join(line for file in list_product_files() for find in checks for line in find(file)) or 0)
