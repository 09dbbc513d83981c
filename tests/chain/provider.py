"""A JSON-RPC proxy that simulates the quirks of real providers, injects faults, or alters results."""

import json
import math
import ssl
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from email.utils import formatdate
from enum import StrEnum
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal

import httpx

KEY = "k3y5ecret0123456789abcdef"
_SYSTEM_LOG = {"address": "0x" + "00" * 18 + "1010", "topics": ["0x" + "4d" * 32], "data": "0x"}

Json = dict[str, Any]
Alter = Callable[[Json, Any], Any]
"""(request, honest result) → result."""


class InjectedRpcError(Exception):
    """Raised by an ``Alter`` function to make the provider return a JSON-RPC error with this message."""


@dataclass(frozen=True)
class Quirks:
    """Permanent limits and deviations of a provider."""

    max_log_blocks: float = math.inf
    max_batch_size: float = math.inf
    batch_rejection: Literal["one error", "the first", "each", "status"] = "one error"
    lacks: tuple[str, ...] = ()
    """Unsupported RPC methods."""
    supports_pending: bool = True
    ignores_pending: bool = False
    """Calls on the pending block run in the latest one, as on Besu."""
    block_hash_filter: Literal["known", "refused", "ignored"] = "known"
    logs_require_address: bool = False
    long_extra_data: bool = False
    system_log: Literal["none", "last", "first", "first, not counted"] = "none"
    """The position of an extra log that the block's bloom filter does not cover."""
    requests_per_second: float = math.inf
    retry_after: str | None = "1"
    reverts_as: Literal["geth", "besu", "nethermind", "hardhat", "without data"] = "geth"
    base_fee: Literal["usual", "zero", "none"] = "usual"
    requires_key: bool = False
    """``KEY`` must be in the path, and every error repeats it."""
    clock_ahead_s: float = 0.0


MANY_QUIRKS = Quirks(
    max_log_blocks=10,
    max_batch_size=3,
    lacks=("eth_maxPriorityFeePerGas",),
    supports_pending=False,
    block_hash_filter="refused",
    long_extra_data=True,
    system_log="first, not counted",
    requests_per_second=200,
    reverts_as="nethermind",
    requires_key=True,
)
"""A provider with many quirks at once."""


class Fault(StrEnum):
    """A failure injected the first time that a request is made at a given chain height."""

    SILENCE = "no response until the client gives up"
    LOST_REQUEST = "connection closed before the chain received the request"
    LOST_RESPONSE = "connection closed after the chain executed the request"
    UNAVAILABLE = "HTTP 503"
    TOO_MANY = "HTTP 429"
    ERROR = "JSON-RPC error"
    NULL = "null as the result"
    GARBAGE = "a response that is not JSON"
    TRUNCATED = "a truncated response"
    FOREIGN = "JSON of another kind"
    NO_LOGS = "logs left out"


@dataclass(frozen=True)
class _Reply:
    """An HTTP response. ``body`` is bytes or JSON; ``length`` may announce more bytes than are sent."""

    body: Any
    status: int = 200
    retry_after: str | None = None
    length: int | None = None


@dataclass
class Provider:
    """A running provider, with counts of requests and injected failures by method."""

    target: str
    quirks: Quirks
    fault: Fault | None
    alter: Alter | None
    rewrite: Callable[[Json], Json] | None = None
    """Changes a request before the node sees it."""
    url: str = ""
    exchanges: int = 0
    requests_by_method: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)
    released: threading.Event = field(default_factory=threading.Event)
    # The URL is plain HTTP, and loading CA certificates would take longer than most tests.
    client: httpx.Client = field(
        default_factory=lambda: httpx.Client(timeout=60, verify=False, trust_env=False)
    )
    _seen: set[tuple[str, str]] = field(default_factory=set)
    _second: tuple[float, int] = (-math.inf, 0)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def reply(self, path: str, request: Any) -> _Reply | None:
        """Return the response to a request, or None to close the connection."""
        is_batch = isinstance(request, list)
        requests: list[Json] = request if is_batch else [request]
        quirks = self.quirks
        self.exchanges += 1
        if quirks.requires_key and KEY not in path:
            return _Reply(self._error({}, -32000, f"invalid project id in {path}"), 401)
        if is_batch and len(requests) > quirks.max_batch_size:
            return self._reject_batch(requests)
        if self._is_over_quota(len(requests)):
            return _Reply(self._error({}, -32005, "request count exceeded"), 429, quirks.retry_after)
        self.requests_by_method.update(each["method"] for each in requests)

        def respond_with(response: Callable[[Json], Json]) -> _Reply:
            return _Reply([*map(response, requests)] if is_batch else response(request))

        match self.fault if self._fails(requests) else None:
            case None:
                return respond_with(self._respond)
            case Fault.SILENCE:
                self.released.wait()
            case Fault.LOST_RESPONSE:
                respond_with(self._respond)
            case Fault.UNAVAILABLE:
                return _Reply(b"", 503)
            case Fault.TOO_MANY:
                return _Reply(b"", 429)
            case Fault.ERROR:
                return respond_with(lambda each: self._error(each, -32603, "internal error"))
            case Fault.NULL:
                return respond_with(lambda each: {"id": each["id"], "result": None})
            case Fault.NO_LOGS:
                return respond_with(lambda each: {"id": each["id"], "result": []})
            case Fault.GARBAGE:
                return _Reply(b"<html><body>Bad gateway</body></html>")
            case Fault.TRUNCATED:
                complete = json.dumps(respond_with(self._respond).body).encode()
                return _Reply(complete[: len(complete) // 2], length=len(complete))
            case Fault.FOREIGN:
                return _Reply({"status": "ok"})
        return None

    def _fails(self, requests: list[Json]) -> bool:
        method = requests[0]["method"]
        if self.fault is None or (self.fault is Fault.NO_LOGS and method != "eth_getLogs"):
            return False
        key = json.dumps([[each["method"], each["params"]] for each in requests]), self._head()
        with self._lock:
            is_new = key not in self._seen
            self._seen.add(key)
            self.failed.update([method] * is_new)
        return is_new

    def _is_over_quota(self, count: int) -> bool:
        with self._lock:
            began_s, used = self._second
            if time.monotonic() >= began_s + 1:
                began_s, used = time.monotonic(), 0
            is_over = used + count > self.quirks.requests_per_second
            self._second = began_s, used if is_over else used + count
        return is_over

    def _reject_batch(self, requests: list[Json]) -> _Reply:
        match self.quirks.batch_rejection:
            case "one error":
                return _Reply(self._error({}, -32600, "invalid request"))
            case "the first":
                return _Reply([self._error(requests[0], -32600, "batch too large")])
            case "each":
                return _Reply([self._error(each, 31, "batch request limit exceeded") for each in requests])
            case "status":
                return _Reply(b"<html>Payload Too Large</html>", 413)

    def _respond(self, request: Json) -> Json:
        try:
            response = self._forward(
                self._apply_request_quirks(self.rewrite(request) if self.rewrite else request)
            )
            if "result" not in response:
                return response | {"error": self._format_revert(response["error"])}
            result = self._apply_result_quirks(request["method"], response["result"])
            return response | {"result": self.alter(request, result) if self.alter else result}
        except InjectedRpcError as error:
            return self._error(request, -32000, str(error))

    def _apply_request_quirks(self, request: Json) -> Json:
        quirks, method, parameters = self.quirks, request["method"], request.get("params", [])
        if method in quirks.lacks:
            raise InjectedRpcError("Method not found")
        if any(isinstance(each, dict) and None in each.values() for each in parameters):
            # EthereumJS does this, and no request needs a null, so every provider here is as strict.
            raise InjectedRpcError("null in a call object")
        if "pending" in parameters and not quirks.supports_pending:
            raise InjectedRpcError("unknown block")
        if "pending" in parameters and quirks.ignores_pending and method != "eth_getTransactionCount":
            return request | {"params": ["latest" if each == "pending" else each for each in parameters]}
        if method == "eth_sendRawTransaction" and quirks.base_fee == "none" and parameters[0][:4] == "0x02":
            raise InjectedRpcError("transaction type not supported")
        if method != "eth_getLogs":
            return request
        (wanted,) = parameters
        if quirks.logs_require_address and "address" not in wanted:
            raise InjectedRpcError("Please specify an address in your request")
        if "blockHash" not in wanted:
            limit = quirks.max_log_blocks
            if limit < math.inf and int(wanted["toBlock"], 16) - int(wanted["fromBlock"], 16) >= limit:
                raise InjectedRpcError(f"the range exceeds the limit of {limit}")
        elif quirks.block_hash_filter == "refused":
            raise InjectedRpcError("invalid filter")
        elif quirks.block_hash_filter == "ignored":
            return request | {"params": [{}]}
        return request

    def _apply_result_quirks(self, method: str, result: Any) -> Any:
        quirks = self.quirks
        if method == "eth_getBlockByNumber" and result:
            if quirks.long_extra_data:
                result["extraData"] = "0x" + "ab" * 97
            if quirks.base_fee == "zero":
                result["baseFeePerGas"] = "0x0"
            elif quirks.base_fee == "none":
                del result["baseFeePerGas"]
        if method == "eth_maxPriorityFeePerGas" and quirks.base_fee == "zero":
            return "0x0"
        if method != "eth_getLogs" or not result or quirks.system_log == "none":
            return result
        if quirks.system_log == "last":
            return [*result, _moved(result[-1]) | _SYSTEM_LOG]
        return [result[0] | _SYSTEM_LOG, *(map(_moved, result) if quirks.system_log == "first" else result)]

    def _format_revert(self, error: Json) -> Json:
        if error["code"] != 3:
            return error
        data = error.get("data", "0x")
        return {
            "geth": error,
            "besu": {"code": -32000, "message": "Execution reverted", "data": data},
            "nethermind": {"code": -32015, "message": "VM execution error", "data": f"Reverted {data}"},
            "hardhat": {"code": -32603, "message": "Error: VM Exception", "data": {"data": data}},
            "without data": {"code": -32000, "message": "execution reverted"},
        }[self.quirks.reverts_as]

    def _error(self, request: Json, code: int, message: str) -> Json:
        message += f" (project {KEY})" * self.quirks.requires_key
        return {"jsonrpc": "2.0", "id": request.get("id"), "error": {"code": code, "message": message}}

    def _head(self) -> str:
        return str(self._forward({"jsonrpc": "2.0", "id": 1, "method": "eth_blockNumber", "params": []}))

    def _forward(self, request: Json) -> Json:
        return dict(self.client.post(self.target, json=request).json())


def _moved(log: Json) -> Json:
    return log | {"logIndex": hex(int(log["logIndex"], 16) + 1)}


@contextmanager
def running_provider(
    target: str,
    quirks: Quirks | None = None,
    *,
    fault: Fault | None = None,
    alter: Alter | None = None,
    tls: ssl.SSLContext | None = None,
) -> Iterator[Provider]:
    """Run a provider in front of the node at ``target``."""
    provider = Provider(target, quirks or Quirks(), fault, alter)

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        # A response is two small writes; with Nagle's algorithm the second would wait for an ACK.
        disable_nagle_algorithm = True

        def handle(self) -> None:
            # The client may have disconnected, and the chain may not be up yet.
            with suppress(OSError, httpx.TransportError):
                super().handle()

        def do_POST(self) -> None:
            reply = provider.reply(
                self.path, json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            )
            self.close_connection = reply is None or reply.length is not None
            if reply is None:
                return
            body = reply.body if isinstance(reply.body, bytes) else json.dumps(reply.body).encode()
            self.send_response_only(reply.status)
            self.send_header("Date", formatdate(time.time() + provider.quirks.clock_ahead_s, usegmt=True))
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(reply.length or len(body)))
            if reply.retry_after:
                self.send_header("Retry-After", reply.retry_after)
            self.end_headers()
            self.wfile.write(body)

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    if tls is not None:
        server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    path = f"/v3/{KEY}" * provider.quirks.requires_key
    provider.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}{path}"
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield provider
    finally:
        provider.released.set()
        server.shutdown()
        thread.join()
        server.server_close()
        provider.client.close()


@contextmanager
def tampering_proxy(rpc_url: str, alter: Alter) -> Iterator[str]:
    """Yield the URL of a provider that passes every result through ``alter``."""
    with running_provider(rpc_url, alter=alter) as provider:
        yield provider.url
