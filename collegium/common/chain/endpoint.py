"""One untrusted JSON-RPC endpoint: HTTP requests, batch splitting, rate limits and capability detection.

Responses are limited in time, size and nesting depth. Compression and redirects are refused.
"""

import json
import math
import re
import sys
import time
import weakref
from collections.abc import Sequence
from contextlib import closing, suppress
from email.utils import parsedate_to_datetime
from typing import Any, Generic, TypeVar

import httpx

from collegium.common.chain.address import EndpointUrl
from collegium.common.chain.errors import (
    ChainError,
    ContractRevertError,
    RpcRateLimitError,
    RpcRejectedError,
    RpcTimeoutError,
    RpcUnavailableError,
)
from collegium.common.chain.reverts import parse_revert_reason
from collegium.common.http.client import UNCOMPRESSED, Transport, uncompressed_chunks
from collegium.common.http.deadline import deadline
from collegium.common.system.retry import backoff_delay_s
from contracts.sanitize import sanitize_excerpt

MAX_RESPONSE_BYTES = 128 << 20
"""More than the logs of any single block."""
MAX_BATCH_REQUESTS = 100
CAPABILITY_TTL_S = 600.0
_MAX_RECURSION = 2_000
"""About Python's default. Some libraries raise the limit so far that deeply nested JSON crashes the process.
"""
_MAX_MESSAGE_CHARACTERS = 4_000
_INITIAL_BACKOFF_S = 0.1
_MAX_GUESSED_BACKOFF_S = 4.0
"""Without a ``Retry-After`` header, callers fail instead of waiting for a longer backoff than this."""
_MAX_BACKOFF_S = 60.0
"""A provider is tried again after this, whatever ``Retry-After`` said: its quota may have been raised."""
_HEADERS = {"Content-Type": "application/json", "User-Agent": "collegium", **UNCOMPRESSED}
_MAY_BE_NULL = frozenset(("eth_getBlockByNumber", "eth_getTransactionByHash", "eth_getTransactionReceipt"))
"""Methods that return null for an unknown object. No other ``eth_`` method may return null."""
_UNAVAILABLE_STATUSES = (502, 503, 504)
# Providers share no error codes: -32005 means a rate limit at one and too many logs at another.
_RATE_LIMIT_MESSAGE = re.compile(
    r"rate.?limit|request (count|limit|rate)|too many requests|quota|daily|per second", re.I
)
_BATCH_LIMIT_MESSAGE = re.compile(r"batch|response too large", re.I)

RpcRequest = tuple[str, Sequence[object]]
"""A JSON-RPC method and its parameters."""
Value = TypeVar("Value")


class Capability(Generic[Value]):
    """A detected property of an endpoint. It expires, so one bad moment does not slow all later requests.

    Args:
        default: The value that is assumed until another is detected.
    """

    def __init__(self, default: Value) -> None:
        self._default = self._found = default
        self._until_s = -math.inf

    @property
    def value(self) -> Value:
        """The endpoint's recently detected capability, such as its batch size limit, or else the default."""
        return self._found if time.monotonic() < self._until_s else self._default

    def record(self, found: Value) -> None:
        """Cache a detected RPC endpoint capability, such as its batch size limit, for ``CAPABILITY_TTL_S``.

        Does nothing if ``found`` equals the current value.
        """
        if found != self.value:
            self._found, self._until_s = found, time.monotonic() + CAPABILITY_TTL_S


class Endpoint:
    """One JSON-RPC server. Creating it does no network I/O.

    Args:
        url: Its URL, which may contain an API key. Errors show only the host.
        max_bytes: The size limit of one response.
        transport: Replaces the default one, for example to trust a private CA.
    """

    def __init__(
        self, url: str, max_bytes: int = MAX_RESPONSE_BYTES, transport: Transport | None = None
    ) -> None:
        self._address = EndpointUrl(url)
        self.host = self._address.host
        self.max_batch_size = Capability(MAX_BATCH_REQUESTS)
        self.supports_pending = Capability(True)
        self._label = f"the RPC endpoint at {self.host}"
        self._max_bytes = max_bytes
        self._date = ""
        self._rate_limit_count = 0
        self._blocked_until_s = self._quota_resets_s = -math.inf
        self._transport = transport or Transport()
        # The watcher creates an endpoint for every check, so close the connections when it is collected.
        weakref.finalize(self, self._transport.close)

    @property
    def last_response_unix_s(self) -> float | None:
        """The ``Date`` header of the last response as Unix time, or None if there was none."""
        return _parse_http_date(self._date)

    def send(self, requests: Sequence[RpcRequest], timeout_s: float) -> list[Any]:
        """Send as many of the requests as the endpoint accepts in one batch, and at least the first.

        If the endpoint has no pending block, the latest block is used instead.

        Args:
            requests: The requests, in order.
            timeout_s: The deadline of each HTTP request.

        Returns:
            For each request sent: its result, a ``ContractRevertError`` or an ``RpcRejectedError``.

        Raises:
            RpcUnavailableError: The endpoint gave no valid response.
        """
        requests = requests[: self.max_batch_size.value]
        if not any("pending" in parameters for _, parameters in requests):
            return self._send_largest_batch(requests, timeout_s)
        # Try twice before falling back: a call may revert in the latest block but pass in the pending one.
        for _ in range(2 if self.supports_pending.value else 0):
            results = self._send_largest_batch(requests, timeout_s)
            if not any(isinstance(each, RpcRejectedError) for each in results):
                return results
        results = self._send_largest_batch([*map(_without_pending, requests)], timeout_s)
        if not any(isinstance(each, RpcRejectedError) for each in results):
            self.supports_pending.record(False)
        return results

    def _send_largest_batch(self, requests: Sequence[RpcRequest], timeout_s: float) -> list[Any]:
        if time.monotonic() < self._blocked_until_s:
            raise self._quota_error()
        count = len(requests)
        while True:
            try:
                results = self._exchange(requests[:count], timeout_s)
            except RpcRejectedError as rejection:
                if count == 1:
                    return [rejection]
                count //= 2
                continue
            except (RpcTimeoutError, RpcRateLimitError) as error:
                # The batch may be too large for the timeout, or for a per-second rate limit.
                if count > 1 and (isinstance(error, RpcTimeoutError) or self._rate_limit_count > 1):
                    self.max_batch_size.record(count // 2)
                raise
            if count < len(requests):
                self.max_batch_size.record(count)
            self._rate_limit_count = 0
            return results

    def _exchange(self, requests: Sequence[RpcRequest], timeout_s: float) -> list[Any]:
        """Send one batch. Raises ``RpcRejectedError`` if it is rejected as a whole."""
        payload = [
            {"jsonrpc": "2.0", "id": number, "method": method, "params": parameters}
            for number, (method, parameters) in enumerate(requests, start=1)
        ]
        is_batch = len(payload) > 1
        response, body = self._post(payload if is_batch else payload[0], timeout_s)
        parsed = _parse_json(body)
        listed = parsed if is_batch and isinstance(parsed, list) else [parsed]
        objects = [each for each in listed if isinstance(each, dict)]
        by_id = {each["id"]: each for each in objects if type(each.get("id")) is int}
        results = []
        for number, (method, _) in enumerate(requests, start=1):
            # An error about the whole request has no id.
            found = by_id.get(number) or next((each for each in objects if each.get("error")), {})
            error, is_its_own = found.get("error"), number in by_id or not is_batch
            if error is None:
                may_be_null = method in _MAY_BE_NULL or not method.startswith("eth_")
                if "result" not in found or (found["result"] is None and not may_be_null):
                    raise self._invalid_response_error(method, response.status_code, is_batch)
                results.append(found["result"])
                continue
            message = self._error_message(error)
            if is_its_own and (reason := parse_revert_reason(method, error)) is not None:
                results.append(ContractRevertError(reason or message))
            elif is_batch and _BATCH_LIMIT_MESSAGE.search(message):
                raise RpcRejectedError(f"{self._label} rejected a batch: {message}")
            elif _RATE_LIMIT_MESSAGE.search(message) or (
                isinstance(error, dict) and error.get("code") == 429
            ):
                if results:
                    break
                raise self._back_off(response)
            elif not is_its_own:
                raise RpcRejectedError(f"{self._label} rejected a batch: {message}")
            else:
                results.append(
                    RpcRejectedError(
                        f"{self._label} rejected {method}: {message}{_hint(response.status_code)}"
                    )
                )
        return results

    def _post(self, payload: object, timeout_s: float) -> tuple[httpx.Response, bytearray]:
        if self._address.url is None:
            raise RpcUnavailableError(
                "the RPC endpoint's URL is invalid; write it as https://HOST/PATH, with @ as %40"
            )
        # httpx.Client is avoided because it logs full URLs, API key included.
        request = httpx.Request(
            "POST", self._address.url, headers=_HEADERS | self._address.headers, json=payload
        )
        body = bytearray()
        try:
            with deadline(timeout_s), closing(self._transport.handle_request(request)) as response:
                for chunk in uncompressed_chunks(response):
                    body += chunk
                    if len(body) > self._max_bytes:
                        raise RpcRejectedError(
                            f"the response of {self._label} has more than {self._max_bytes} bytes"
                        )
        except httpx.HTTPError as error:
            kind = RpcTimeoutError if isinstance(error, httpx.ReadTimeout) else RpcUnavailableError
            raise kind(f"the RPC endpoint failed: {error}") from None
        self._date = response.headers.get("Date", "")
        if response.status_code == httpx.codes.TOO_MANY_REQUESTS:
            raise self._back_off(response)
        if response.is_redirect:
            raise RpcUnavailableError(
                f"{self._label} sent a redirect, which is not followed; configure the final URL"
            )
        if response.status_code in _UNAVAILABLE_STATUSES:
            raise RpcUnavailableError(f"{self._label} is unavailable (HTTP {response.status_code})")
        return response, body

    def _invalid_response_error(self, method: str, status: int, is_batch: bool) -> ChainError:
        kind = RpcRejectedError if is_batch or status != httpx.codes.OK else RpcUnavailableError
        where = f"HTTP {status} of {self.host}"
        return kind(f"the RPC endpoint gave no usable response to {method} ({where}){_hint(status)}")

    def _error_message(self, error: object) -> str:
        message = error.get("message") if isinstance(error, dict) else error
        if not isinstance(message, str) or not message:
            return "no reason given"
        return sanitize_excerpt(self._address.redact(message[:_MAX_MESSAGE_CHARACTERS]))

    def _back_off(self, response: httpx.Response) -> RpcRateLimitError:
        """Block the endpoint for as long as ``Retry-After`` says, or else with exponential backoff."""
        self._rate_limit_count += 1
        backoff_s = backoff_delay_s(self._rate_limit_count, _INITIAL_BACKOFF_S, _MAX_BACKOFF_S)
        wait_s = backoff_s if backoff_s <= _MAX_GUESSED_BACKOFF_S else math.inf
        retry_after = response.headers.get("Retry-After", "").strip()
        if re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", retry_after):
            wait_s = backoff_s = max(float(retry_after), _INITIAL_BACKOFF_S)
        elif (until_unix_s := _parse_http_date(retry_after)) is not None:
            wait_s = backoff_s = max(
                until_unix_s - (self.last_response_unix_s or time.time()), _INITIAL_BACKOFF_S
            )
        self._quota_resets_s = time.monotonic() + wait_s
        self._blocked_until_s = time.monotonic() + min(backoff_s, _MAX_BACKOFF_S)
        return self._quota_error()

    def _quota_error(self) -> RpcRateLimitError:
        wait_s = max(self._quota_resets_s - time.monotonic(), 0.0)
        how_long = "" if math.isinf(wait_s) else f" for {math.ceil(wait_s)} s"
        return RpcRateLimitError(
            f"the quota of {self._label} is exhausted{how_long}; wait, raise it, or use another endpoint",
            wait_s,
        )


def _without_pending(request: RpcRequest) -> RpcRequest:
    method, parameters = request
    if method == "eth_estimateGas":
        # Some endpoints accept no block parameter for this method.
        return method, parameters[:1]
    return method, ["latest" if each == "pending" else each for each in parameters]


def _hint(status: int) -> str:
    if status in (401, 403):
        return "; check the API key in its URL"
    return "; check the path of its URL" if status in (404, 405) else ""


def _parse_json(body: bytearray) -> object:
    """Return the parsed JSON, or None if it is invalid or nested too deeply."""
    before = sys.getrecursionlimit()
    sys.setrecursionlimit(min(before, _MAX_RECURSION))
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        return None
    finally:
        sys.setrecursionlimit(before)


def _parse_http_date(http_date: str) -> float | None:
    with suppress(ValueError, OverflowError):
        return parsedate_to_datetime(http_date).timestamp()
    return None
