"""`collegium api`: call any operation of the hub's REST API, as the hub's OpenAPI description declares it."""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote, urlencode

import typer

from collegium.client.api import Client
from collegium.client.artifacts import download_export
from collegium.client.session import parse_json
from collegium.common.cli.output import CommandGroup, CommandResult, bad_input, print_status
from collegium.common.hub_errors import HubUnavailableError
from collegium.common.system.files import atomic_writer
from contracts.digests import file_digest
from contracts.sanitize import sanitize_line
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import parse_address, read_json_object, translate_file_errors, write_secret

app = CommandGroup()

_JSON = "application/json"
_IF_MATCH = "If-Match"
_ADDRESS = re.compile(r"0x[0-9a-fA-F]{40}")


@dataclass(frozen=True)
class ApiField:
    """A parameter of an operation, or a top-level key of its JSON body.

    Attributes:
        location: `path`, `query`, `header` or `body`.
        is_required: Whether every request needs it.
        is_text: Whether its value is a string. Other values in a body are written as JSON.
    """

    location: str
    is_required: bool
    is_text: bool = True


@dataclass(frozen=True)
class ApiOperation:
    """An operation in the hub's OpenAPI description."""

    name: str
    method: str
    path: str
    summary: str
    fields: Mapping[str, ApiField]
    has_body: bool
    returns_file: bool
    returns_secret: bool

    @property
    def usage(self) -> str:
        """The name and the fields, with optional ones in brackets."""
        fields = (f"{name}=" if each.is_required else f"[{name}=]" for name, each in self.fields.items())
        needs_out = self.returns_file or self.returns_secret
        return sanitize_line(" ".join((self.name, *fields, *["--out FILE"] * needs_out)))


@app.result_command("api")
def call_api(
    api: Hub,
    name: Annotated[
        str | None,
        typer.Argument(metavar="[OPERATION]", help="Such as list_nodes. Omit it to list all."),
    ] = None,
    assignments: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME=VALUE]...", help="Its fields. Write lists and objects as JSON."),
    ] = None,
    input_file: Annotated[
        Path | None, typer.Option("--input", help="A JSON file with the body, or the file for put_artifact.")
    ] = None,
    out: Annotated[Path | None, typer.Option(help="Where to write a downloaded file or a secret.")] = None,
    include: Annotated[
        bool, typer.Option("--include", help="Print the response's headers, such as ETag, on stderr.")
    ] = False,
) -> CommandResult:
    """Call an operation of the hub's REST API, and print its JSON response.

    For example: `collegium api pause_task task=1`. A list is read to its end, unless you give limit or
    cursor. A token's or an invite's secret goes only to --out, and an artifact is checked against its digest.
    """
    operations = fetch_operations(api)
    if name is None:
        lines = (f"{each.usage}\n    {sanitize_line(each.summary)}" for each in operations.values())
        items = [{"operation": each.name, "fields": [*each.fields]} for each in operations.values()]
        return CommandResult({"items": items}, "\n".join(lines))
    if (operation := operations.get(name)) is None:
        similar = sanitize_line(", ".join(get_close_matches(name, operations)))
        remedy = f"did you mean {similar}?" if similar else "`collegium api` lists them"
        raise bad_input(f"the hub has no operation {name}; {remedy}", "unknown_operation")
    if (out is not None) != (operation.returns_file or operation.returns_secret):
        raise bad_input(f"{'omit' if out else 'add'} --out; usage: {operation.usage}", "bad_usage")
    values = dict(_parse_assignment(operation, each) for each in assignments or ())
    if name == "put_artifact":
        data = _upload(api, input_file, values)
    else:
        if input_file and not operation.has_body:
            raise bad_input(f"{name} has no body; omit --input", "bad_usage")
        request = _Request.build(operation, values, read_json_object(input_file) if input_file else {})
        if out is None:
            data = request.send(api, prints_headers=include)
        elif operation.returns_secret:
            data = write_secret(lambda: request.send(api, prints_headers=include), out)
        else:
            data = _download(api, request, values, out)
    return CommandResult(data, json.dumps(data, indent=2) if data else "")


def fetch_operations(api: Client) -> dict[str, ApiOperation]:
    """Return the hub's operations by name, without HEAD requests and the endless event stream.

    Raises:
        HubError: The request failed, or the response is not an OpenAPI description.
    """
    description = api.get("/v1/openapi.json")
    try:
        return {each.name: each for each in _parse_operations(description)}
    except (LookupError, TypeError, AttributeError, ValueError, RecursionError) as error:
        raise HubUnavailableError("the hub's OpenAPI description cannot be parsed") from error


def _parse_operations(description: Mapping[str, Any]) -> Iterator[ApiOperation]:
    def expand(schema: Mapping[str, Any]) -> list[Mapping[str, Any]]:
        """Return the alternatives that a schema allows, with references resolved."""
        if "$ref" in schema:
            return expand(description["components"]["schemas"][schema["$ref"].rpartition("/")[2]])
        if alternatives := schema.get("anyOf") or schema.get("oneOf"):
            return [each for alternative in alternatives for each in expand(alternative)]
        return [schema]

    def list_keys(content: Mapping[str, Any]) -> dict[str, ApiField]:
        return {
            key: ApiField(
                "body",
                key in body.get("required", ()),
                any(each.get("type") == "string" for each in expand(schema)),
            )
            for body in expand(content.get(_JSON, {}).get("schema", {}))
            for key, schema in body.get("properties", {}).items()
        }

    for path, methods in description["paths"].items():
        # An absolute URL would send the request, with the token, to another host.
        if not re.fullmatch(r"(/[\w.{}-]+)+", path):
            raise ValueError(path)
        for method, each in methods.items():
            status = min(each["responses"])
            returned = each["responses"][status].get("content", {})
            if method == "head" or "text/event-stream" in returned:
                continue
            accepted = each.get("requestBody", {}).get("content", {})
            parameters = {
                parameter["name"]: ApiField(parameter["in"], parameter.get("required", False))
                for parameter in each.get("parameters", ())
                if parameter["in"] != "header" or parameter["name"] == _IF_MATCH
            }
            yield ApiOperation(
                name=each["operationId"],
                method=method.upper(),
                path=path,
                summary=each["summary"],
                fields=parameters | {k: v for k, v in list_keys(accepted).items() if k not in parameters},
                has_body=_JSON in accepted,
                returns_file=status != "204" and _JSON not in returned,
                returns_secret="secret" in list_keys(returned),
            )


def _parse_assignment(operation: ApiOperation, assignment: str) -> tuple[str, Any]:
    name, equals, text = assignment.partition("=")
    if not equals or name not in operation.fields:
        raise bad_input(f"{name} is not a field with a value; usage: {operation.usage}", "unknown_field")
    if operation.fields[name].is_text:
        return name, parse_address(text) if _ADDRESS.fullmatch(text) else text
    try:
        return name, json.loads(text)
    except ValueError as error:
        raise bad_input(f'{name} must be JSON, such as 3, true or ["a", "b"]', "bad_field") from error


@dataclass(frozen=True)
class _Request:
    """An operation with the values of its fields."""

    operation: ApiOperation
    path: str
    query: dict[str, str]
    body: dict[str, Any] | None
    if_match: str | None

    @classmethod
    def build(cls, operation: ApiOperation, values: Mapping[str, Any], body: Mapping[str, Any]) -> "_Request":
        """Put each value in its place. `values` replace the keys of `body`."""

        def select(location: str) -> dict[str, Any]:
            return {
                name: each for name, each in values.items() if operation.fields[name].location == location
            }

        for name, field in operation.fields.items():
            given = {**body, **values} if field.location == "body" else values
            if field.is_required and given.get(name, "") == "":
                raise bad_input(f"{name} is missing; usage: {operation.usage}", "missing_field")
        path = operation.path
        for name, text in select("path").items():
            # Also quote dots, so that `..` cannot select another operation.
            path = path.replace(f"{{{name}}}", quote(text, safe="").replace(".", "%2E"))
        content = {**body, **select("body")} if operation.has_body else None
        return cls(operation, path, select("query"), content, values.get(_IF_MATCH))

    def send(self, api: Client, *, prints_headers: bool) -> dict[str, Any]:
        """Send the request, and return the JSON response or all items of a list."""
        if "cursor" in self.operation.fields and not self.query.keys() & {"cursor", "limit"}:
            return {"items": list(api.items(self.path, **self.query))}
        response = api.call(self.operation.method, self.path, self.body, self.query, if_match=self.if_match)
        if prints_headers:
            for name, value in response.headers.items():
                print_status(sanitize_line(f"{name}: {value}"))
        return parse_json(response) if response.content else {}


def _upload(api: Client, file: Path | None, values: Mapping[str, str]) -> dict[str, Any]:
    if file is None:
        raise bad_input("put_artifact needs --input FILE", "bad_usage")
    with translate_file_errors(file):
        digest = values.get("digest") or file_digest(file)
        api.upload(digest, file)
    return {"digest": digest}


def _download(api: Client, request: _Request, values: Mapping[str, str], out: Path) -> dict[str, Any]:
    with translate_file_errors(out):
        if request.operation.name == "get_artifact":
            api.download(values["digest"], out)
        else:
            with atomic_writer(out) as file:
                download_export(api, f"{request.path}?{urlencode(request.query)}".removesuffix("?"), file)
    return {"file": str(out)}
