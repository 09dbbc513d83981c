"""The chain's JSON-RPC endpoint. It forwards only allowed methods, with parameters that it has validated."""

import json
import math
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Annotated, Any, Literal
from weakref import WeakValueDictionary

from pydantic import BaseModel, Field, StrictBool, TypeAdapter, ValidationError

from collegium.common.chain.endpoint import MAX_BATCH_REQUESTS
from deploy.hub.builtin_chain.anvil import BLOCK_GAS_LIMIT
from deploy.hub.builtin_chain.journal import JournaledChain, build_error

MAX_REQUEST_BYTES = 1 << 20
_MEMBER_HEADER = "Collegium-Member"
"""Set by nginx if a node has authenticated from the request's address."""
_MAX_RESPONSE_BYTES = 16 << 20
_MAX_BATCH_S = 5.0
_MAX_QUEUE_S = 2.0
_TIMED_OUT = build_error("the call or batch takes too long: send a smaller one", -32005)
_MIN_GAS = 21_000
_CALLS = ("eth_call", "eth_estimateGas")
_READS = (
    *("eth_blockNumber", "eth_chainId", "eth_gasPrice", "eth_maxPriorityFeePerGas", "eth_getBalance"),
    *("eth_getBlockByHash", "eth_getBlockByNumber", "eth_getCode", "eth_getLogs"),
    *("eth_getTransactionByHash", "eth_getTransactionCount", "eth_getTransactionReceipt"),
    *("eth_feeHistory", "net_version", "web3_clientVersion"),
)
# Legacy, EIP-2930 and EIP-1559. Anvil knows more types, such as unsigned deposits that mint currency.
_TRANSACTION = re.compile(r"0x(01|02|f)[0-9a-f]+", re.IGNORECASE)
# Not a creation or a precompile, with which a client chooses the code, and one call takes seconds.
# Only ecrecover, with which validators check signatures, does the same work for any input.
_ACCOUNT = re.compile(r"0x(0{39}1|(?!0{32})[0-9a-fA-F]{40})")

_Word = Annotated[str, Field(pattern=r"^[0-9A-Za-z]+$")]
_Words = Annotated[list[_Word], Field(max_length=100)] | _Word | None
_CallKey = Literal["from", "to", "data", "input", "value", "gas", "chainId", "nonce"]
_FeeKey = Literal["gasPrice", "maxFeePerGas", "maxPriorityFeePerGas"]
_FilterKey = Literal["address", "topics", "fromBlock", "toBlock", "blockHash"]
_Object = dict[_CallKey | _FeeKey | _FilterKey, Annotated[list[_Words], Field(max_length=100)] | _Word | None]
_Percentiles = Annotated[list[Annotated[float, Field(ge=0, le=100)]], Field(max_length=10)]


class _Request(BaseModel):
    id: int | str | None = None
    method: str
    # Only eth_feeHistory has three parameters. A call's third, an object, would override the state.
    params: (
        Annotated[list[_Word | StrictBool | _Object], Field(max_length=2)]
        | tuple[_Word | int, _Word, _Percentiles | None]
    ) = []


_BODY: TypeAdapter[_Request | list[_Request]] = TypeAdapter(
    _Request | Annotated[list[_Request], Field(min_length=1, max_length=MAX_BATCH_REQUESTS)]
)


class _ThrottledChain:
    """Leaves the chain to other clients for as long as this request has worked, after each of its calls."""

    def __init__(self, chain: JournaledChain) -> None:
        self._chain, self._since_s = chain, time.monotonic()

    def read(self, method: str, *parameters: object) -> dict[str, Any]:
        response = self._chain.read(method, *parameters)
        self.rest()
        return response

    def send(self, transaction: str) -> dict[str, Any]:
        response = self._chain.send(transaction)
        self.rest()
        return response

    def rest(self) -> None:
        time.sleep(time.monotonic() - self._since_s)
        self._since_s = time.monotonic()


_Chain = JournaledChain | _ThrottledChain


def _respond(chain: _Chain, body: bytes, *, is_remote: bool) -> str:
    try:
        parsed = _BODY.validate_json(body)
    except ValidationError:
        return json.dumps(build_error("invalid request, unsupported parameter or oversized batch", -32600))
    responses: list[str] = []
    deadline_s = time.monotonic() + _MAX_BATCH_S
    for request in parsed if isinstance(parsed, list) else [parsed]:
        if time.monotonic() > deadline_s:
            return json.dumps(_TIMED_OUT)
        responses.append(json.dumps(_forward(chain, request, deadline_s, is_remote) | {"id": request.id}))
        if sum(map(len, responses)) > _MAX_RESPONSE_BYTES:
            return json.dumps(build_error("response too large: request less", -32005))
    return f"[{','.join(responses)}]" if isinstance(parsed, list) else responses[0]


def _forward(chain: _Chain, request: _Request, deadline_s: float, is_remote: bool) -> dict[str, Any]:
    first = request.params[0] if request.params else None
    if request.method in _READS:
        return chain.read(request.method, *request.params)
    if request.method in _CALLS:
        if isinstance(first, dict):
            if is_remote and not _ACCOUNT.fullmatch(str(first.get("to"))):
                return build_error("only the hub may simulate a contract creation or call this precompile")
            gas = str(first.get("gas") or hex(BLOCK_GAS_LIMIT))
            if re.fullmatch(r"0x[0-9a-fA-F]{1,16}", gas) and int(gas, 16) <= BLOCK_GAS_LIMIT:
                call = partial(_call, chain, first, request.params[1:])
                response = call(int(gas, 16))
                if request.method == "eth_call" or "error" in response:
                    return response
                return _estimate_gas(call, int(gas, 16), deadline_s)
        return build_error(f"expected a call with at most {BLOCK_GAS_LIMIT} gas")
    if request.method == "eth_sendRawTransaction":
        if isinstance(first, str) and _TRANSACTION.fullmatch(first):
            return chain.send(first)
        return build_error("expected a signed transaction of type 0, 1 or 2")
    return build_error("the hub's built-in chain does not offer this method", -32601)


def _call(chain: _Chain, fields: _Object, block: Sequence[object], gas: int) -> dict[str, Any]:
    return chain.read("eth_call", {**fields, "gas": hex(gas)}, *block)


def _estimate_gas(call: Callable[[int], dict[str, Any]], enough: int, deadline_s: float) -> dict[str, Any]:
    """Bisect to within 2%. Anvil's own search has no deadline, and can block the chain for half a minute."""
    too_little = _MIN_GAS - 1
    while enough > too_little * 1.02:
        if time.monotonic() > deadline_s:
            return _TIMED_OUT
        gas = math.isqrt(too_little * enough)
        too_little, enough = (gas, enough) if "error" in call(gas) else (too_little, gas)
    return {"jsonrpc": "2.0", "result": hex(enough)}


class _ClientQueues:
    """Runs one request per remote address at a time, and one of all outsiders, for at most half the time."""

    def __init__(self, chain: JournaledChain) -> None:
        self._chain, self._lock, self._outsiders = chain, threading.Lock(), threading.Semaphore()
        self._queues: WeakValueDictionary[str, threading.Semaphore] = WeakValueDictionary()

    def respond(self, address: str | None, body: bytes, *, is_member: bool) -> str:
        """Return the response to a request. The hub's own have no address, and are not queued."""
        if address is None:
            return _respond(self._chain, body, is_remote=False)
        with self._lock:
            own = self._queues.setdefault(address, threading.Semaphore())
        with ExitStack() as held:
            # nginx stops counting a request when its client disconnects, so only the timeout limits a queue.
            for queue in [own] if is_member else [own, self._outsiders]:
                if not queue.acquire(timeout=_MAX_QUEUE_S):
                    return json.dumps(build_error("too many requests: try again shortly", 429))
                held.callback(queue.release)
            if is_member:
                return _respond(self._chain, body, is_remote=True)
            held.callback((throttled := _ThrottledChain(self._chain)).rest)
            return _respond(throttled, body, is_remote=True)


class _Server(ThreadingHTTPServer):
    request_queue_size = 256


@contextmanager
def serve_chain(chain: JournaledChain, port: int) -> Iterator[None]:
    """Serve the chain on a loopback port during the block. Other machines reach it through nginx."""
    queues = _ClientQueues(chain)

    class Handler(BaseHTTPRequestHandler):
        timeout = 10

        def do_POST(self) -> None:
            length = self.headers.get("Content-Length", "")
            if not re.fullmatch("[0-9]{1,9}", length) or int(length) > MAX_REQUEST_BYTES:
                self.send_error(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
                return
            # Either the client has left, or the chain has failed, which its next `seal` reports.
            with suppress(OSError):
                address, is_member = self.headers.get("X-Forwarded-For"), _MEMBER_HEADER in self.headers
                body = queues.respond(address, self.rfile.read(int(length)), is_member=is_member).encode()
                self.send_response(HTTPStatus.OK)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            """Write no access log."""

    with _Server(("127.0.0.1", port), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
