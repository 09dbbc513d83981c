"""`tests/inventory.txt` lists all that users must learn, so that adding to it is a visible decision."""

import ast
import json
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import click
import pytest

from collegium.cli.catalog import CATALOG
from collegium.cli.plugins import load_command
from collegium.common.machine.api import app
from contracts import versions
from contracts.protocol.terms import DEFAULT_TERMS
from deploy.node.operations import OPERATIONS as NODE_OPERATIONS
from tests.formats.schemas import MODELS
from tests.support.paths import REPOSITORY
from tier_local.hospital.operations import OPERATIONS as HOSPITAL_OPERATIONS

MAX_COMMANDS = 95
_PACKAGES = ("collegium", "contracts", "deploy", "orchestrator", "tier_global", "tier_local")
_DOCUMENTS = (
    versions.TASK_SPEC,
    versions.POLICY,
    versions.HUB_SETTINGS,
    versions.NODE_SETTINGS,
    versions.HOSPITAL_SETTINGS,
)


def list_commands(command: click.Command, path: str) -> Iterator[str]:
    if not (isinstance(command, click.Group) and command.commands):
        yield path
        return
    for name, each in command.commands.items():
        yield from list_commands(each, f"{path} {name}")


def list_keys(schema: dict[str, Any], definitions: dict[str, Any], prefix: str = "") -> Iterator[str]:
    """Yield the dotted path of every property in a JSON schema, through references, unions and lists."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        # The empty definition ends a recursion.
        yield from list_keys(definitions[name], definitions | {name: {}}, prefix)
    for name, each in schema.get("properties", {}).items():
        yield prefix + name
        yield from list_keys(each, definitions, f"{prefix}{name}.")
    nested = [schema.get("items"), schema.get("additionalProperties")]
    nested += [
        *schema.get("anyOf", ()),
        *schema.get("oneOf", ()),
        *schema.get("patternProperties", {}).values(),
    ]
    for each in nested:
        if isinstance(each, dict):
            yield from list_keys(each, definitions, prefix)


def list_inventory() -> Iterator[str]:
    for name in CATALOG:
        yield from (f"command: {each}" for each in list_commands(load_command(name), name))
    for path, methods in json.loads((REPOSITORY / "docs/openapi.json").read_text())["paths"].items():
        yield from (f"hub-api: {method.upper()} {path}" for method in methods)
    for role, operations in (("hospital", HOSPITAL_OPERATIONS), ("node", NODE_OPERATIONS)):
        yield from (f"{role}-api: {each.route}" for each in operations if each.route)
    for route in (*app.public.routes, *app.read.routes, *app.operate.routes, *app.operate_or_review.routes):
        yield from (f"hospital-and-node-api: {method} {route.path}" for method in route.methods)
    for document in _DOCUMENTS:
        for schema in (model.model_json_schema() for model in MODELS[document]):
            yield from (f"{document.name}: {key}" for key in list_keys(schema, schema.get("$defs", {})))
    yield from (f"terms: {key}" for key in DEFAULT_TERMS)


@pytest.fixture(scope="module")
def pinned() -> set[str]:
    return set((REPOSITORY / "tests/inventory.txt").read_text().splitlines())


def test_the_inventory_is_complete_and_current(pinned: set[str]) -> None:
    current = set(list_inventory())
    assert not current - pinned, "if these are worth learning, add them to tests/inventory.txt"
    assert not pinned - current, "remove these from tests/inventory.txt"


def test_there_are_few_commands(pinned: set[str]) -> None:
    assert sum(line.startswith("command: ") for line in pinned) <= MAX_COMMANDS


@pytest.mark.parametrize("role", ["hub", "node", "hospital"])
def test_every_role_has_the_same_verbs(pinned: set[str], role: str) -> None:
    verbs = ("init", "start", "stop", "status", "doctor", "backup", "restore", "upgrade")
    assert {f"command: {role} {verb}" for verb in verbs} <= pinned


def test_a_public_class_name_has_one_meaning() -> None:
    files = defaultdict(list)
    for file in (file for package in _PACKAGES for file in (REPOSITORY / package).rglob("*.py")):
        for node in ast.parse(file.read_bytes()).body:
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                files[node.name].append(file)
    assert not {name: each for name, each in files.items() if len(each) > 1}
