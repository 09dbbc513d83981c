"""Every operation in the hub's OpenAPI schema, with its path parameters filled in."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Operation:
    """An API operation that is ready to be called."""

    name: str
    method: str
    path: str
    example: Any
    """The example body from its schema, or None."""


def operations(description: Mapping[str, Any], in_paths: Mapping[str, str]) -> list[Operation]:
    """Return all operations. Path parameters that are not in ``in_paths`` are set to 1."""
    found = [Operation("describe", "GET", "/v1/openapi.json", None)]
    for path, methods in description["paths"].items():
        for method, operation in methods.items():
            names = {each["name"] for each in operation.get("parameters", ()) if each["in"] == "path"}
            filled = path.format(**{name: in_paths.get(name, "1") for name in names})
            example = _example(description, operation)
            found.append(Operation(operation["operationId"], method.upper(), filled, example))
    return found


def _example(description: Mapping[str, Any], operation: Mapping[str, Any]) -> Any:
    content = operation.get("requestBody", {}).get("content", {}).get("application/json", {})
    name = content.get("schema", {}).get("$ref", "").rpartition("/")[2]
    return description["components"]["schemas"].get(name, {}).get("example")
