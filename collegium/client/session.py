"""The HTTP layer of the REST client: authentication, errors, pagination and idempotent retries."""

import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Self, TypeVar

import httpx
from pydantic import BaseModel, ValidationError
from pydantic_core import from_json

from collegium.common.http.client import UNCOMPRESSED, open_client, require_uncompressed
from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.system.retry import build_retrying
from contracts.sanitize import describe_validation_error, sanitize_excerpt

TIMEOUT_S = 60.0
MAX_ATTEMPTS = 3
_MAX_ERROR_BYTES = 1 << 16
_INITIAL_RETRY_DELAY_S = 0.4
_KEY_HEADER = "Idempotency-Key"
_TRANSIENT_STATUSES = (408, 425, 429)
"""Client errors that a busy hub or its proxy returns temporarily: timeout, too early, rate limit."""

Model = TypeVar("Model", bound=BaseModel)


class _Page(BaseModel):
    items: list[Any]
    next_cursor: str | None = None


class Session:
    """An HTTP session with the hub, usable as a context manager. Every request may raise ``HubError``.

    Args:
        url: The hub's base URL.
        token: An API token, or None for the operations that need no authentication.
        timeout_s: The timeout of each socket operation.
        max_attempts: How often ``post`` and ``put`` are tried when the hub is unreachable or busy.
        transport: A custom httpx transport, for example in tests.
    """

    def __init__(
        self,
        url: str,
        token: str | None,
        *,
        timeout_s: float = TIMEOUT_S,
        max_attempts: int = MAX_ATTEMPTS,
        transport: httpx.BaseTransport | None = None,
    ) -> None:
        self._max_attempts = max_attempts
        headers = {} if token is None else {"Authorization": f"Bearer {token}"}
        self._http = open_client(url, timeout_s=timeout_s, headers=headers, transport=transport)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections."""
        self._http.close()

    def get(self, path: str, **query: str | int | None) -> Any:
        """Send a GET request and return its JSON. Query parameters that are None are omitted."""
        given = {name: value for name, value in query.items() if value is not None}
        return parse_json(self.send("GET", path, params=given))

    def items(self, path: str, **query: str | int | None) -> Iterator[Any]:
        """Yield the items of a paginated list, fetching pages on demand."""
        cursor: str | None = None
        while True:
            page = parse_response(_Page, self.get(path, **query, cursor=cursor))
            yield from page.items
            if (cursor := page.next_cursor) is None:
                return

    def post(self, path: str, body: Mapping[str, Any] | None = None, *, if_match: str | None = None) -> Any:
        """Send a POST request and return its JSON. Retries carry an idempotency key, so it takes effect once.

        Args:
            path: The API path.
            body: The JSON body, if any.
            if_match: An ETag; the request fails if the resource has changed since.
        """
        return parse_json(self.call("POST", path, body, if_match=if_match))

    def put(self, path: str) -> Any:
        """Send a PUT request without a body and return its JSON."""
        return parse_json(self.call("PUT", path))

    def delete(self, path: str, *, if_match: str | None = None) -> Any:
        """Send a DELETE request and return its JSON, or None if the response has no body."""
        response = self.call("DELETE", path, if_match=if_match)
        return parse_json(response) if response.content else None

    def call(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        query: Mapping[str, str] | None = None,
        *,
        if_match: str | None = None,
    ) -> httpx.Response:
        """Send a request, and retry it if it is a PUT, or a POST, which then carries an idempotency key.

        Args:
            method: The HTTP method.
            path: The API path.
            body: The JSON body, if any.
            query: The query parameters, if any.
            if_match: An ETag; the request fails if the resource has changed since.
        """
        max_attempts = self._max_attempts if method in ("POST", "PUT") else 1
        headers = {} if if_match is None else {"If-Match": if_match}
        if method == "POST" and max_attempts > 1:
            headers[_KEY_HEADER] = str(uuid.uuid4())
        return self.send(
            method, path, json=body, params=query or None, headers=headers, max_attempts=max_attempts
        )

    def send(self, method: str, path: str, *, max_attempts: int = 1, **arguments: Any) -> httpx.Response:
        """Send a request to the hub and return the successful response.

        Args:
            method: The HTTP method.
            path: The API path.
            max_attempts: How often to try after connection errors and HTTP 503.
            **arguments: Passed to ``httpx.Client.request``.

        Raises:
            HubRejectedError: The hub rejected the request.
            HubUnavailableError: The hub is unreachable or busy, or responded with a server error.
        """
        retrying = build_retrying(_is_transient, max_attempts=max_attempts, initial_s=_INITIAL_RETRY_DELAY_S)
        try:
            return retrying(lambda: raise_for_status(self._http.request(method, path, **arguments)))
        except httpx.HTTPError as error:
            raise self._unreachable(error) from error

    @contextmanager
    def stream(
        self, method: str, path: str, *, headers: Mapping[str, str], **arguments: Any
    ) -> Iterator[httpx.Response]:
        """Send a request once and yield the successful response with its body unread.

        Compressed responses are refused, because they could expand before their size can be checked.

        Args:
            method: The HTTP method.
            path: The API path.
            headers: Additional request headers.
            **arguments: Passed to ``httpx.Client.stream``.

        Raises:
            HubRejectedError: The hub rejected the request.
            HubUnavailableError: The hub is unreachable or busy, the connection broke, or the body is
                compressed.
        """
        try:
            with self._http.stream(
                method, path, headers=UNCOMPRESSED | dict(headers), **arguments
            ) as response:
                require_uncompressed(response)
                if not response.is_success:
                    content = next(response.iter_bytes(_MAX_ERROR_BYTES), b"")
                    raise_for_status(httpx.Response(response.status_code, content=content))
                yield response
        except httpx.HTTPError as error:
            raise self._unreachable(error) from error

    def _unreachable(self, error: Exception) -> HubUnavailableError:
        return HubUnavailableError(f"the hub cannot be reached: {error}")


def parse_response(model: type[Model], data: Any) -> Model:
    """Validate JSON data as ``model``. Raises ``HubUnavailableError`` if it does not fit."""
    try:
        return model.model_validate(data)
    except ValidationError as error:
        raise HubUnavailableError(
            f"the hub's response cannot be parsed: {describe_validation_error(error)}"
        ) from error


def parse_json(response: httpx.Response) -> Any:
    """Return a response's JSON. Raises ``HubUnavailableError`` if it has none."""
    try:
        # The standard library's parser can crash the process on deeply nested input.
        return from_json(response.content)
    except ValueError as error:
        raise HubUnavailableError(
            f"the hub's response is not JSON: {sanitize_excerpt(str(error))}"
        ) from error


def raise_for_status(response: httpx.Response) -> httpx.Response:
    """Return a successful response, or raise the ``HubError`` that its problem document describes."""
    if response.is_success:
        return response
    try:
        body = from_json(response.content)
        code, detail, correlation_id = body["code"], body["detail"], body.get("correlation_id")
    except (ValueError, KeyError, TypeError):
        code, detail = "unexpected_response", f"the hub responded with HTTP {response.status_code}"
        correlation_id = None
    kind = (
        HubUnavailableError
        if response.is_server_error or response.status_code in _TRANSIENT_STATUSES
        else HubRejectedError
    )
    raise kind(
        sanitize_excerpt(str(detail)), response.status_code, sanitize_excerpt(str(code)), correlation_id
    )


def _is_transient(error: BaseException) -> bool:
    if isinstance(error, HubUnavailableError):
        return error.status == httpx.codes.SERVICE_UNAVAILABLE
    return isinstance(error, httpx.HTTPError)
