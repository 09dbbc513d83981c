"""JSON-RPC client for one chain, with failover between endpoints, batching and retries."""

import logging
import math
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from tenacity import RetryCallState, Retrying, retry_if_exception_type

from collegium.common.chain.endpoint import MAX_RESPONSE_BYTES, Capability, Endpoint, RpcRequest
from collegium.common.chain.errors import (
    ChainError,
    ContractRevertError,
    RpcMissingDataError,
    RpcRateLimitError,
    RpcRejectedError,
    RpcUnavailableError,
)
from collegium.common.chain.values import parse_bytes, parse_object, parse_quantity
from collegium.common.system.retry import backoff_delay_s

TIMEOUT_S = 10.0
_FAILURE_COOLDOWN_S = 30.0
"""How long an endpoint that failed is tried only after the others."""
_ORDINALS = ("first", "second", "third", "fourth")
_DATE_LAG_S = 2.0
"""HTTP dates have a resolution of one second, and servers refresh them once per second."""

_SELECTOR_CHARACTERS = len("0x12345678")

logger = logging.getLogger(__name__)


class EndpointPool:
    """The endpoints of one chain, ordered by their health.

    Args:
        urls: URLs or endpoints in order of preference.
        max_bytes: The size limit of one response, for endpoints given as URLs.

    Attributes:
        all: The endpoints in the configured order.
        names: Labels such as "first RPC endpoint", for places where not even the host may be shown.
    """

    def __init__(self, urls: Sequence[str | Endpoint], max_bytes: int = MAX_RESPONSE_BYTES) -> None:
        self.all = tuple(Endpoint(each, max_bytes) if isinstance(each, str) else each for each in urls)
        self.names = tuple(f"{ordinal} RPC endpoint" for ordinal in _ORDINALS[: len(self.all)])
        self._faulty: frozenset[Endpoint] = frozenset()
        self._failed_until_s: dict[Endpoint, float] = {}

    def avoid(self, names: Iterable[str]) -> None:
        """Use the endpoints with these ``names`` only when all others fail. Replaces the previous set."""
        self._faulty = frozenset(self.all[self.names.index(name)] for name in names)

    def mark_failed(self, endpoint: Endpoint) -> None:
        """Record a failure, which lowers the endpoint's priority for a short time."""
        self._failed_until_s[endpoint] = time.monotonic() + _FAILURE_COOLDOWN_S

    def has_failed(self, endpoint: Endpoint) -> bool:
        """Return whether the endpoint failed recently."""
        return self._failed_until_s.get(endpoint, -math.inf) > time.monotonic()

    def by_priority(self) -> list[Endpoint]:
        """Return the endpoints in the order in which to try them."""
        return sorted(self.all, key=lambda each: (each in self._faulty, self.has_failed(each)))


class Rpc:
    """JSON-RPC client. Creating it does no network I/O; every method may raise ``ChainError``.

    Args:
        endpoints: One URL or endpoint, or a pool to fail over between.
        chain_id: The chain ID that each endpoint must report, or None to accept any.
        timeout_s: The deadline of one HTTP request, and the time to wait for a rate limit to reset.
        retry_timeout_s: How long to keep retrying when all endpoints fail. With 0, each is tried once.
    """

    def __init__(
        self,
        endpoints: str | Endpoint | EndpointPool,
        chain_id: int | None = None,
        *,
        timeout_s: float = TIMEOUT_S,
        retry_timeout_s: float = 0.0,
    ) -> None:
        self.endpoints = endpoints if isinstance(endpoints, EndpointPool) else EndpointPool([endpoints])
        self.supports_logs_by_hash = Capability(True)
        self._chain_id = chain_id
        self._timeout_s = timeout_s
        self._retry_timeout_s = retry_timeout_s
        self._confirmed: set[Endpoint] = set()
        self._last_used = self.endpoints.all[0]

    def request(self, method: str, *parameters: object, retry: bool = True) -> Any:
        """Send one JSON-RPC request, failing over between the endpoints, and return its JSON result.

        A raw transaction is also sent to all other healthy endpoints.

        Args:
            method: The JSON-RPC method.
            *parameters: Its parameters.
            retry: Whether ``retry_timeout_s`` applies.

        Raises:
            ContractRevertError: A contract reverted.
            ChainError: Every endpoint failed or rejected the request.
        """
        request = (method, parameters)
        (result,) = self._send_with_failover([request], self._retry_timeout_s if retry else 0.0)
        if method == "eth_sendRawTransaction":
            # An endpoint may accept a transaction and never propagate it. Duplicates are harmless.
            taken_by = self._last_used
            for endpoint in self.endpoints.all:
                if endpoint is not taken_by and not self.endpoints.has_failed(endpoint):
                    with suppress(ChainError):
                        self._send_to(endpoint, [request])
        return _result(result)

    def request_int(self, method: str, *parameters: object) -> int:
        """Send one request and parse its result as a hex-encoded integer."""
        return parse_quantity(self.request(method, *parameters), f"result of {method}")

    def call(self, to: str, data: bytes, block: str = "latest", **call_fields: str) -> bytes:
        """Run ``eth_call`` and return the raw result.

        Args:
            to: The contract's address.
            data: The calldata.
            block: A block tag or a hex block number.
            **call_fields: Further fields of the call object, such as ``gas``.

        Raises:
            ContractRevertError: The contract reverted.
        """
        result = self.request("eth_call", {"to": to, "data": "0x" + data.hex(), **call_fields}, block)
        return parse_bytes(result, "result of eth_call")

    def batch(self, requests: Sequence[RpcRequest]) -> list[Any]:
        """Send requests in batches and return the results in order. Raises if one reverts."""
        return [_result(result) for result in self._send_all(requests)]

    def estimate_gas(self, calls: Iterable[dict[str, Any]]) -> list[int | ContractRevertError]:
        """Return, for each call object, its gas in the pending block or the error with which it reverts.

        An estimate executes a call many times. So among calls of the same function and size only the first is
        estimated, and its gas is used for all. The others are executed once to detect reverts.
        """
        # A contract creation has no recipient, and some clients reject `"to": null`.
        calls = [{name: value for name, value in call.items() if value is not None} for call in calls]
        kinds = [(call.get("to"), call["data"][:_SELECTOR_CHARACTERS], len(call["data"])) for call in calls]
        firsts = [kinds.index(kind) for kind in kinds]
        methods = ["eth_estimateGas" if first == index else "eth_call" for index, first in enumerate(firsts)]
        results = self._send_all(
            [(method, (call, "pending")) for method, call in zip(methods, calls, strict=True)]
        )
        found: list[int | ContractRevertError] = []
        for call, result, first in zip(calls, results, firsts, strict=True):
            if isinstance(result, ContractRevertError):
                found.append(result)
                continue
            if isinstance(results[first], ContractRevertError):
                (results[first],) = self._send_all([("eth_estimateGas", (call, "pending"))])
            gas = results[first]
            found.append(gas if isinstance(gas, ContractRevertError) else parse_quantity(gas, "estimate"))
        return found

    def head(self) -> dict[str, Any]:
        """Return the latest block's header."""
        return parse_object(self.request("eth_getBlockByNumber", "latest", False), "newest block")

    def headers(self, numbers: Sequence[int]) -> list[dict[str, Any]]:
        """Return the headers of the given blocks. Raises ``ChainError`` if one is missing."""
        found = self.batch([("eth_getBlockByNumber", (hex(number), False)) for number in numbers])
        for number, header in zip(numbers, found, strict=True):
            if header is None:
                raise RpcMissingDataError(f"the RPC endpoint does not know block {number}")
            if parse_quantity(parse_object(header, "block").get("number"), "number of a block") != number:
                raise ChainError(f"the RPC endpoint returned a different block when asked for block {number}")
        return found

    def clock_ahead_s(self) -> float:
        """Return how many seconds the local clock is ahead of the chain's time; negative if it is behind.

        The chain's time is at least its latest block's timestamp. That block may be old because the chain is
        idle, so the local clock counts as ahead only as far as it is also ahead of the endpoint's clock.
        """
        sealed_unix_s = parse_quantity(self.head().get("timestamp"), "time of a block")
        now_unix_s, server_unix_s = time.time(), self._last_used.last_response_unix_s
        at_most_unix_s = now_unix_s if server_unix_s is None else min(now_unix_s, server_unix_s + _DATE_LAG_S)
        return now_unix_s - max(sealed_unix_s, at_most_unix_s)

    def _send_all(self, requests: Sequence[RpcRequest]) -> list[Any]:
        results: list[Any] = []
        while len(results) < len(requests):
            results += self._send_with_failover(requests[len(results) :], self._retry_timeout_s)
        return results

    def _send_with_failover(self, requests: Sequence[RpcRequest], retry_timeout_s: float) -> list[Any]:
        """Return results or revert errors for a non-empty prefix of ``requests``."""
        errors: list[ChainError] = []

        def try_each_endpoint() -> list[Any]:
            errors.clear()
            for endpoint in self.endpoints.by_priority():
                try:
                    return self._send_to(endpoint, requests)
                except ChainError as error:
                    errors.append(error)
            # A rejection tells the caller more than an unreachable endpoint does.
            raise next((each for each in errors if isinstance(each, RpcRejectedError)), errors[0])

        def rate_limit_waits_s() -> list[float]:
            return [each.wait_s for each in errors if isinstance(each, RpcRateLimitError)]

        def wait_s(state: RetryCallState) -> float:
            return min(rate_limit_waits_s(), default=backoff_delay_s(state.attempt_number))

        def is_out_of_time(state: RetryCallState) -> bool:
            limit_s = max(retry_timeout_s, self._timeout_s) if rate_limit_waits_s() else retry_timeout_s
            return (state.seconds_since_start or 0.0) + state.upcoming_sleep > limit_s

        retrying = Retrying(
            retry=retry_if_exception_type(ChainError), wait=wait_s, stop=is_out_of_time, reraise=True
        )
        return retrying(try_each_endpoint)

    def _send_to(self, endpoint: Endpoint, requests: Sequence[RpcRequest]) -> list[Any]:
        try:
            self._require_chain(endpoint)
            results = endpoint.send(requests, self._timeout_s)
        except ChainError as error:
            if len(self.endpoints.all) > 1 and not self.endpoints.has_failed(endpoint):
                logger.warning("failing over to another RPC endpoint: %s", error)
            self.endpoints.mark_failed(endpoint)
            raise
        for result in results:
            if isinstance(result, RpcRejectedError):
                raise result
        self._last_used = endpoint
        return results

    def _require_chain(self, endpoint: Endpoint) -> None:
        if self._chain_id is None or endpoint in self._confirmed:
            return
        (result,) = endpoint.send([("eth_chainId", ())], self._timeout_s)
        if isinstance(result, RpcRejectedError):
            # Not a rejection, which would make the caller try a smaller request.
            raise RpcUnavailableError(str(result))
        if (found := parse_quantity(result, "chain id")) != self._chain_id:
            raise ChainError(
                f"the RPC endpoint at {endpoint.host} is chain {found}, but the deployment is on chain "
                f"{self._chain_id}; use an endpoint of that chain"
            )
        self._confirmed.add(endpoint)


def _result(result: Any) -> Any:
    if isinstance(result, ContractRevertError):
        raise result
    return result
