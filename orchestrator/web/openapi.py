"""The API's description (OpenAPI 3.1): what FastAPI finds, and what holds for all operations alike.

Each operation gets a summary, the errors that its shape can bring, the headers that ``AuthenticatedRoute`` handles,
and complete examples, put together from the schemas by the names of the fields.
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

from fastapi.openapi.utils import get_openapi
from starlette.routing import BaseRoute

from contracts.api.events import EventResponse
from orchestrator.web.idempotency.handler import KEY_HEADER, KEY_PATTERN
from orchestrator.web.problems import PROBLEM_MEDIA_TYPE, Problem, build_problem
from orchestrator.web.schema_examples import Examples

Json = dict[str, Any]

_ABOUT = (
    "The orchestrator of Collegium: federated fine-tuning among hospital networks that do not trust one "
    "central party. Errors are problem documents (RFC 9457) with a stable `code` and a correlation id. "
    "Lists are read page by page: `next_cursor` of one page is `cursor` of the next. Digests are `0x` and 64 "
    "lower-case hex digits, amounts of token decimal strings in base units, times unix seconds. "
    "All that the dashboard does is an operation here. Its pages say network for node, hospital for site, "
    "update for proposal, add-on for adapter, gain for effect, resolution for order, and access for token."
)
_PROBLEMS = {
    400: ("bad_request", "The body cannot be read."),
    401: ("unauthenticated", "No valid token."),
    403: ("not_allowed", "The token's role, or the node's role in the round, does not allow it."),
    404: ("not_found", "It does not exist, or not yet."),
    408: ("too_slow", "The body did not come in time."),
    409: ("wrong_phase", "It contradicts what is recorded."),
    412: ("precondition_failed", "It was changed since the caller read it."),
    413: ("too_large", "The body is larger than the limit."),
    414: ("head_too_large", "The address is too long, or has too many parameters."),
    415: ("unsupported_media_type", "The body is not said to be JSON."),
    416: ("range_not_satisfiable", "The range holds none of the bytes."),
    422: ("invalid_request", "What the request says is malformed or wrong."),
    429: ("too_many_requests", "Too many requests; `Retry-After` says when to ask again."),
    431: ("head_too_large", "There are too many headers, or they are too long."),
    500: ("internal", "The hub met an unexpected error; its log has the details under the correlation id."),
    503: ("unavailable", "Something that the hub depends on does not answer."),
    507: ("storage_full", "The store's quota is used up, or its disk is full; nothing was stored."),
}
"""For each status, the code of one such problem, and what the status means."""
_FOR_THE_KNOWN = ("/v1/", "/dashboard/")
"""Where nobody is served who shows nothing: no token, no invite."""
_CORRELATION_ID = "5e1f6c1f8a3a4b0f9a6d7c2e8b9f0a1b"
_KEY_PARAMETER = {
    "name": KEY_HEADER,
    "in": "header",
    "required": False,
    "description": "The same request with the same key is done once, and answered again for a day.",
    "schema": {"type": "string", "pattern": f"^{KEY_PATTERN}$"},
    "example": "0f6e2c1e-8f9a-4f5d-9c55-2f4f2a0c7d11",
}
_KNOWN_PARAMETER = {
    "name": "If-None-Match",
    "in": "header",
    "required": False,
    "description": "`ETag` of what the caller has; 304 when it is still the same.",
    "schema": {"type": "string", "pattern": r'^"[!#-~]{1,100}"$'},
    "example": '"5f0c1d"',
}


def describe(routes: Sequence[BaseRoute]) -> Json:
    """The description of an app's operations."""
    description = get_openapi(title="Collegium", version="1", description=_ABOUT, routes=routes)
    schemas = description["components"]["schemas"]
    for unused in ("HTTPValidationError", "ValidationError"):
        schemas.pop(unused, None)
    schemas["Problem"] = Problem.model_json_schema()
    description["components"]["responses"] = {str(status): _problem(status) for status in _PROBLEMS}
    schemas["EventResponse"] = EventResponse.model_json_schema()
    examples = Examples(schemas)
    for path, operations in description["paths"].items():
        for method, operation in operations.items():
            _describe(operation, method, path, examples)
    return description


def _describe(operation: Json, method: str, path: str, examples: Examples) -> None:
    text = operation.get("description", "").partition("\n\n")[0].replace("\n", " ")
    operation["summary"] = text.partition(". ")[0].rstrip(".")
    parameters = operation.setdefault("parameters", [])
    is_secured = bool(operation.get("security"))
    if is_secured and method == "post":
        parameters.append(_KEY_PARAMETER)
    media_types = operation["responses"].get("200", {}).get("content", {})
    if is_secured and method == "get" and "application/json" in media_types:
        parameters.append(_KNOWN_PARAMETER)
        operation["responses"]["304"] = {"description": "The caller has it already."}
    for parameter in parameters:
        parameter.setdefault("example", examples.build(parameter["schema"], parameter["name"]))
    _declare_problems(operation, method, path, is_secured)
    for body in (operation.get("requestBody", {}), *operation["responses"].values()):
        for media_type, content in body.get("content", {}).items():
            if media_type == "application/json" and "example" not in content:
                content["example"] = examples.build(content.get("schema", {}), "")
    if not operation["parameters"]:
        del operation["parameters"]


def _declare_problems(operation: Json, method: str, path: str, is_secured: bool) -> None:
    parameters = {parameter["name"] for parameter in operation["parameters"]}
    statuses = {414, 431, 500}
    is_for_the_known = is_secured or path.startswith(_FOR_THE_KNOWN)
    if is_for_the_known:
        statuses |= {401, 403, 429, 503}
    if parameters or "requestBody" in operation:
        statuses.add(422)
    if "{" in path:
        statuses.add(404)
    if method in ("put", "post", "patch", "delete"):
        # A body is read, within limits, before anybody knows whether one is wanted.
        statuses |= {408, 409, 413}
    if "requestBody" in operation:
        statuses.add(400)
        if "application/json" in operation["requestBody"]["content"]:
            statuses.add(415)
    if "If-Match" in parameters:
        statuses.add(412)
    # What an operation has declared beyond that, it has declared by number alone.
    statuses |= {int(status) for status in operation["responses"] if int(status) in _PROBLEMS}
    responses = operation["responses"]
    for status in sorted(statuses):
        if responses.get(str(status), {}).get("content", {}).keys() - {"application/json"}:
            continue
        if status == 503 and not is_for_the_known:
            continue
        responses[str(status)] = {"$ref": f"#/components/responses/{status}"}
    operation["responses"] = dict(sorted(responses.items()))


def _problem(status: int) -> Json:
    """What is declared of a status, with an example."""
    code, description = _PROBLEMS[status]
    example = build_problem(HTTPStatus(status), code, description, _CORRELATION_ID)
    schema = {"$ref": "#/components/schemas/Problem"}
    content = {PROBLEM_MEDIA_TYPE: {"schema": schema, "example": example.model_dump()}}
    return {"description": description, "content": content}
