"""Generates the OpenAPI 3.1 schema.

FastAPI's schema is extended with summaries, error responses, the headers that `AuthenticatedRoute` handles,
and examples.
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

from fastapi.openapi.utils import get_openapi
from starlette.routing import BaseRoute

from collegium.common.web.headers import IDEMPOTENCY_KEY_HEADER, IDEMPOTENCY_KEY_PATTERN
from collegium.common.web.problems import PROBLEM_MEDIA_TYPE, Problem, build_problem
from collegium.common.web.schema_examples import Examples
from contracts.api.events import EventResponse

Json = dict[str, Any]

_ABOUT = (
    "The REST API of the Collegium hub: federated fine-tuning among hospital networks that do not trust one "
    "central party. Errors are problem documents (RFC 9457) with a stable `code` and a correlation id. "
    "Lists are read page by page: `next_cursor` of one page is `cursor` of the next. Digests are `0x` and 64 "
    "lower-case hex digits, amounts of token decimal strings in base units, times Unix seconds. "
    "Everything that the dashboard does is also available here."
)
_PROBLEMS = {
    400: ("bad_request", "The body cannot be read."),
    401: ("unauthenticated", "No valid token."),
    403: ("not_allowed", "The token's role, or the node's role in the round, does not allow it."),
    404: ("not_found", "The resource does not exist, or has not been indexed yet."),
    408: ("too_slow", "The body did not arrive in time."),
    409: ("wrong_phase", "The request conflicts with the current state."),
    410: ("proposal_deleted", "A proposal that was not accepted is deleted after the appeal period."),
    412: ("precondition_failed", "The resource has changed since the caller read it."),
    413: ("too_large", "The body is larger than the limit."),
    414: ("head_too_large", "The URL is too long, or has too many parameters."),
    415: ("unsupported_media_type", "The body's `Content-Type` is not JSON."),
    416: ("range_not_satisfiable", "The range lies outside the artifact."),
    422: ("invalid_request", "The request is malformed or invalid."),
    429: ("too_many_requests", "Rate limit exceeded; see `Retry-After`."),
    431: ("head_too_large", "There are too many headers, or they are too long."),
    500: ("internal", "The API met an unexpected error; its log has the details under the correlation id."),
    503: ("unavailable", "A service that the API depends on is unavailable."),
    507: ("storage_full", "The store's quota is used up, or its disk is full; nothing was stored."),
}
"""An example error code and a description for each status."""
_FOR_THE_KNOWN = ("/v1/", "/dashboard/")
"""Path prefixes that require a credential of some kind."""
_CORRELATION_ID = "5e1f6c1f8a3a4b0f9a6d7c2e8b9f0a1b"
_KEY_PARAMETER = {
    "name": IDEMPOTENCY_KEY_HEADER,
    "in": "header",
    "required": False,
    "description": "Makes retries safe: the first response is replayed for 24 hours.",
    "schema": {"type": "string", "pattern": f"^{IDEMPOTENCY_KEY_PATTERN}$"},
    "example": "0f6e2c1e-8f9a-4f5d-9c55-2f4f2a0c7d11",
}
_KNOWN_PARAMETER = {
    "name": "If-None-Match",
    "in": "header",
    "required": False,
    "description": "The `ETag` of a cached response; returns 304 if it is still current.",
    "schema": {"type": "string", "pattern": r'^"[!#-~]{1,100}"$'},
    "example": '"5f0c1d"',
}


def build_schema(routes: Sequence[BaseRoute]) -> Json:
    """Return the OpenAPI schema of the hub's routes."""
    description = describe_routes(routes, "Collegium", _ABOUT, [_KEY_PARAMETER])
    description["components"]["schemas"]["EventResponse"] = EventResponse.model_json_schema()
    return description


def describe_routes(
    routes: Sequence[BaseRoute], title: str, about: str, post_parameters: Sequence[Json] = ()
) -> Json:
    """Return the OpenAPI schema of an API that follows the hub's conventions.

    Args:
        routes: Its routes.
        title: Its title.
        about: Its description.
        post_parameters: Parameters that every authenticated POST operation accepts.
    """
    description = get_openapi(title=title, version="1", description=about, routes=routes)
    schemas = description["components"]["schemas"]
    for unused in ("HTTPValidationError", "ValidationError"):
        schemas.pop(unused, None)
    schemas["Problem"] = Problem.model_json_schema()
    description["components"]["responses"] = {str(status): _problem(status) for status in _PROBLEMS}
    examples = Examples(schemas)
    for path, operations in description["paths"].items():
        for method, operation in operations.items():
            _describe(operation, method, path, examples, post_parameters)
    return description


def _describe(
    operation: Json, method: str, path: str, examples: Examples, post_parameters: Sequence[Json]
) -> None:
    text = operation.get("description", "").partition("\n\n")[0].replace("\n", " ")
    operation["summary"] = text.partition(". ")[0].rstrip(".")
    parameters = operation.setdefault("parameters", [])
    is_secured = bool(operation.get("security"))
    if is_secured and method == "post":
        parameters += post_parameters
    media_types = operation["responses"].get("200", {}).get("content", {})
    if is_secured and method == "get" and "application/json" in media_types:
        parameters.append(_KNOWN_PARAMETER)
        operation["responses"]["304"] = {"description": "Not modified."}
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
        # The body is read, within limits, even if the operation takes none.
        statuses |= {408, 409, 413}
    if "requestBody" in operation:
        statuses.add(400)
        if "application/json" in operation["requestBody"]["content"]:
            statuses.add(415)
    if "If-Match" in parameters:
        statuses.add(412)
    # Routes list additional error statuses by number only.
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
    """Return the OpenAPI response object for an error status."""
    code, description = _PROBLEMS[status]
    example = build_problem(HTTPStatus(status), code, description, _CORRELATION_ID)
    schema = {"$ref": "#/components/schemas/Problem"}
    content = {PROBLEM_MEDIA_TYPE: {"schema": schema, "example": example.model_dump()}}
    return {"description": description, "content": content}
