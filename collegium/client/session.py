"""HTTP with the hub: a token, a timeout, no redirects, and requests that are sent again but done once."""

import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Self, TypeVar

import httpx
from pydantic import BaseModel, ValidationError
from pydantic_core import from_json

from collegium.client.errors import HubRejectedError, HubUnavailableError
from collegium.http.client import UNCOMPRESSED, open_client, require_uncompressed
from collegium.system.retry import build_retrying
from contracts.sanitize import describe_validation_error, sanitize_excerpt

TIMEOUT_S = 60.0
MAX_ATTEMPTS = 3
_MAX_ERROR_BYTES = 1 << 16
_INITIAL_RETRY_DELAY_S = 0.4
_KEY_HEADER = "Idempotency-Key"
_TRANSIENT_STATUSES = (408, 425, 429)
"""What a busy hub, or a proxy before it, refuses now and not for ever: too slow, too early, too often."""

Model = TypeVar("Model", bound=BaseModel)


class _Page(BaseModel):
    items: list[Any]
    next_cursor: str | None = None


class Session:
    """Requests in the name of one token; without one, those that anybody may make."""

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
        """Let go of the connections."""
        self._http.close()

    def get(self, path: str, **query: str | int | None) -> Any:
        """The JSON under a path. Raises HubError."""
        return _json(self.send("GET", path, params=_drop_none(query)))

    def items(self, path: str, **query: str | int | None) -> Iterator[Any]:
        """The items of a list, page after page. Raises HubError."""
        cursor: str | None = None
        while True:
            page = parse_response(_Page, self.get(path, **query, cursor=cursor))
            yield from page.items
            if (cursor := page.next_cursor) is None:
                return

    def post(self, path: str, body: Mapping[str, Any] | None = None, *, if_match: str | None = None) -> Any:
        """The answer to a post, which is done once however often it is sent. Raises HubError."""
        key = {_KEY_HEADER: str(uuid.uuid4())} if self._max_attempts > 1 else {}
        return _json(
            self.send(
                "POST", path, json=body, headers=key | _condition(if_match), max_attempts=self._max_attempts
            )
        )

    def put(self, path: str) -> Any:
        """The answer to a put without a body. Raises HubError."""
        return _json(self.send("PUT", path, max_attempts=self._max_attempts))

    def delete(self, path: str, *, if_match: str | None = None) -> Any:
        """The answer to a removal; None where there is none. Raises HubError."""
        response = self.send("DELETE", path, headers=_condition(if_match))
        return _json(response) if response.content else None

    def send(self, method: str, path: str, *, max_attempts: int = 1, **arguments: Any) -> httpx.Response:
        """An answer that is no refusal; where the hub does not answer, it is asked again. Raises HubError."""
        retrying = build_retrying(_is_transient, max_attempts=max_attempts, initial_s=_INITIAL_RETRY_DELAY_S)
        try:
            return retrying(lambda: raise_for_status(self._http.request(method, path, **arguments)))
        except httpx.HTTPError as error:
            raise self._unreachable(error) from error

    @contextmanager
    def stream(
        self, method: str, path: str, *, headers: Mapping[str, str], **arguments: Any
    ) -> Iterator[httpx.Response]:
        """An answer that is no refusal, before its body is read. Raises HubError."""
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
    """An answer as its type. Raises HubUnavailableError when it is none."""
    try:
        return model.model_validate(data)
    except ValidationError as error:
        raise HubUnavailableError(
            f"the hub's answer cannot be read: {describe_validation_error(error)}"
        ) from error


def _json(response: httpx.Response) -> Any:
    try:
        # Not Python's own parser: what is nested deeply enough ends the process there.
        return from_json(response.content)
    except ValueError as error:
        raise HubUnavailableError(f"the hub's answer is no JSON: {sanitize_excerpt(str(error))}") from error


def raise_for_status(response: httpx.Response) -> httpx.Response:
    """The answer, unless it is a refusal. Raises HubError."""
    if response.is_success:
        return response
    try:
        body = from_json(response.content)
        code, detail, correlation_id = body["code"], body["detail"], body.get("correlation_id")
    except (ValueError, KeyError, TypeError):
        code, detail = "unexpected_answer", f"the hub answered {response.status_code}"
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


def _drop_none(query: Mapping[str, str | int | None]) -> dict[str, str | int]:
    return {name: value for name, value in query.items() if value is not None}


def _condition(if_match: str | None) -> dict[str, str]:
    return {} if if_match is None else {"If-Match": if_match}
