"""Strict handling of JSON requests and responses."""

from collections.abc import Callable, Coroutine
from http import HTTPStatus
from json import JSONDecodeError
from typing import Any

from fastapi import Request, Response
from fastapi.routing import APIRoute
from pydantic import BaseModel
from pydantic_core import from_json

from collegium.common.web.body_limits import BODY_LIMIT_BYTES, MAX_VALUES, read_body
from collegium.common.web.errors import ApiError

_JSON = "application/json"


class UnsupportedMediaTypeError(ApiError):
    """The request body is not declared as uncompressed JSON."""

    code = "unsupported_media_type"
    status = HTTPStatus.UNSUPPORTED_MEDIA_TYPE


class JsonRequest(Request):
    """A request whose body has a size limit and is parsed with a nesting limit.

    Some libraries raise Python's recursion limit so far that the standard parser would overflow the stack and
    crash the process.
    """

    @classmethod
    def wrap(cls, request: Request) -> "JsonRequest":
        """Convert an unread request into a `JsonRequest`, which limits the body's size and nesting."""
        return request if isinstance(request, cls) else cls(request.scope, request.receive)

    async def body(self, limit_bytes: int = BODY_LIMIT_BYTES, max_values: int = MAX_VALUES) -> bytes:
        """Read and cache the request body, up to `limit_bytes` and `max_values`.

        Raises:
            TooLargeError: The body is too large.
            RequestTimeoutError: It did not arrive in time.
        """
        if not hasattr(self, "_body"):
            self._body = await read_body(self, limit_bytes, max_values)
        return self._body

    async def json(self) -> Any:
        """Parse the body as JSON, or raise `JSONDecodeError`."""
        body = await self.body()
        try:
            return from_json(body)
        except ValueError as error:
            raise JSONDecodeError(str(error), "", 0) from error


class JsonRoute(APIRoute):
    """A route that accepts only JSON bodies. Its operation id defaults to the function's name."""

    def __init__(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        options["operation_id"] = options.get("operation_id") or endpoint.__name__
        super().__init__(path, endpoint, **options)

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        """Wrap FastAPI's handler to respond with 415 if an expected body is not uncompressed JSON."""
        handle = super().get_route_handler()

        async def handle_json(request: Request) -> Response:
            if self.body_field is not None:
                require_json(request)
            return await handle(JsonRequest.wrap(request))

        return handle_json


def require_json(request: Request) -> None:
    """Raise `UnsupportedMediaTypeError` if the request has a body that is not uncompressed JSON."""
    if request.headers.get("Content-Encoding", "identity") != "identity":
        raise UnsupportedMediaTypeError("compressed request bodies are not supported")
    given = request.headers.get("Content-Type", "").partition(";")[0].strip().lower()
    if given == _JSON or (given.startswith("application/") and given.endswith("+json")):
        return
    if given or request.headers.get("Content-Length", "0") != "0" or "Transfer-Encoding" in request.headers:
        raise UnsupportedMediaTypeError(f"the body's Content-Type must be {_JSON}")


def json_response(response: BaseModel, status: HTTPStatus) -> Response:
    """Serialise a model directly, skipping the second validation that FastAPI runs in a thread."""
    return Response(response.model_dump_json(by_alias=True), status, media_type=_JSON)
