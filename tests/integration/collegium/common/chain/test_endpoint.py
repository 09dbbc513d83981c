"""RPC endpoints that are slow, hostile or unavailable, served over real sockets."""

import gzip
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from collegium.common.chain.client import EndpointPool, Rpc
from collegium.common.chain.errors import ChainError, RpcTimeoutError, RpcUnavailableError
from collegium.common.http.ca_bundle import CA_VARIABLE
from tests.support.certificates import self_signed

CHAIN_ID = 7
TIMEOUT_S = 0.4
DEADLINE_S = 20.0
"""Far above the timeout on a busy machine, and far below the duration of a trickling response."""
BODY = b'{"jsonrpc": "2.0", "id": 1, "result": "0x7"}'
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % len(BODY)

Responder = Callable[[socket.socket, threading.Event], None]


class FakeRpcServer:
    """A TCP server that replies to the requests of each connection with scripted responders."""

    def __init__(self, respond: Responder, context: ssl.SSLContext | None = None) -> None:
        self.connections = 0
        self._respond, self._context = respond, context
        self._stop = threading.Event()
        self._connections: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http{'s' if context else ''}://127.0.0.1:{self._listener.getsockname()[1]}"
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def close(self) -> None:
        """Stop the server, including requests in progress."""
        self._stop.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for connection in self._connections:
            with connection, suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(DEADLINE_S)
            assert not thread.is_alive()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                connection = self._listener.accept()[0]
                self.connections += 1
                self._connections.append(connection.dup())
                self._threads.append(threading.Thread(target=self._serve, args=[connection]))
                self._threads[-1].start()

    def _serve(self, connection: socket.socket) -> None:
        with connection, suppress(OSError):
            connection.settimeout(DEADLINE_S)
            served = connection
            if self._context is not None:
                served = self._context.wrap_socket(connection, server_side=True)
            with served:
                pending = b""
                while received := served.recv(1 << 16):
                    pending += received
                    if pending.endswith((b"}", b"}]")):
                        pending = b""
                        self._respond(served, self._stop)


def trickle(data: bytes) -> Responder:
    """Return a responder that sends one byte at a time forever, faster than any read timeout."""

    def respond(connection: socket.socket, stop: threading.Event) -> None:
        at = 0
        while not stop.wait(TIMEOUT_S / 8):
            connection.sendall(data[at : at + 1] or b" ")
            at += 1

    return respond


def respond_with(*bodies: bytes, head: bytes = b"") -> Responder:
    """Return a responder that sends the bodies in turn and then repeats the last one."""
    left = [*bodies]

    def respond(connection: socket.socket, stop: threading.Event) -> None:
        body = left.pop(0) if len(left) > 1 else left[0]
        length = b"Content-Length: %d\r\n" % len(body)
        connection.sendall(b"HTTP/1.1 200 OK\r\n" + head + length + b"\r\n" + body)

    return respond


def never_respond(connection: socket.socket, stop: threading.Event) -> None:
    stop.wait(DEADLINE_S)


def respond_ok(connection: socket.socket, stop: threading.Event) -> None:
    connection.sendall(HEAD + BODY)


def redirect(connection: socket.socket, stop: threading.Event) -> None:
    connection.sendall(
        b"HTTP/1.1 307 Elsewhere\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n"
    )


@pytest.fixture
def make_server() -> Iterator[Callable[..., FakeRpcServer]]:
    made: list[FakeRpcServer] = []

    def make(respond: Responder, context: ssl.SSLContext | None = None) -> FakeRpcServer:
        made.append(FakeRpcServer(respond, context))
        return made[-1]

    yield make
    for node in made:
        node.close()


def block_number(node: FakeRpcServer) -> int:
    return Rpc(node.url, timeout_s=TIMEOUT_S).request_int("eth_blockNumber")


@pytest.mark.parametrize(
    "respond",
    [
        never_respond,
        trickle(b"H" * 10_000),
        trickle(b"HTTP/1.1 200 OK\r\nX: " + b"x" * 10_000),
        trickle(HEAD + b" " * 10_000),
        trickle(b"HTTP/1.1 200 OK\r\n\r\n" + BODY),
        trickle(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\n \r\n" * 1_000),
    ],
    ids=["silent", "status", "headers", "body", "body without a length", "chunks"],
)
def test_slow_endpoint_times_out(make_server: Callable[..., FakeRpcServer], respond: Responder) -> None:
    node, began_s = make_server(respond), time.monotonic()
    with pytest.raises(ChainError):
        block_number(node)
    assert TIMEOUT_S * 0.9 <= time.monotonic() - began_s < DEADLINE_S


def test_timeout_applies_during_and_after_the_tls_handshake(
    make_server: Callable[..., FakeRpcServer], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificate, key = self_signed(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    # A session ticket that arrives after the response makes the client's pool treat the connection as
    # dropped.
    context.num_tickets = 0
    monkeypatch.setenv(CA_VARIABLE, str(certificate))
    good = make_server(respond_ok, context)
    rpc = Rpc(good.url, timeout_s=DEADLINE_S)
    assert [rpc.request_int(BLOCK_NUMBER) for _ in range(2)] == [7, 7]
    assert good.connections == 1, "a connection is used again"
    for node in (make_server(trickle(HEAD), context), make_server(never_respond)):
        with pytest.raises(RpcUnavailableError, match="timed out"):
            Rpc(node.url.replace("http:", "https:"), timeout_s=TIMEOUT_S).request(BLOCK_NUMBER)


def test_request_after_a_timeout_succeeds(make_server: Callable[..., FakeRpcServer]) -> None:
    responders = [trickle(HEAD), respond_ok]
    node = make_server(lambda connection, stop: responders.pop(0)(connection, stop))
    endpoints = EndpointPool([node.url])
    with pytest.raises(RpcTimeoutError):
        Rpc(endpoints, timeout_s=TIMEOUT_S).request(BLOCK_NUMBER)
    assert Rpc(endpoints, timeout_s=DEADLINE_S).request_int(BLOCK_NUMBER) == 7
    assert node.connections == 2


def test_timeout_in_one_thread_does_not_cancel_other_threads(
    make_server: Callable[..., FakeRpcServer],
) -> None:
    slow, good = make_server(trickle(HEAD)), Rpc(make_server(respond_ok).url, timeout_s=DEADLINE_S)
    with ThreadPoolExecutor() as threads:
        pending = threads.submit(block_number, slow)
        while not pending.done():
            assert good.request_int(BLOCK_NUMBER) == 7
    assert isinstance(pending.exception(), RpcTimeoutError)


UNUSABLE_RESPONSES = {
    "a limit that is used up": b'{"id": 1, "error": {"code": -32005, "message": "daily limit reached"}}',
    "an error of another shape": b'{"id": 1, "error": "busy"}',
    "a page": b"<html>maintenance</html>",
    "no text": b"\xff\xfe",
    "no response": b"null",
    "depth": b"[" * 100_000,
    "one response of two": b'[{"id": 1, "result": "0x1"}]',
    "ids of two kinds": b'[{"id": 1, "result": "0x1"}, {"id": "a", "result": "0x1"}]',
}
TWO = b'[{"id": 1, "result": "0x7"}, {"id": 2, "result": "0x7"}]'
BLOCK_NUMBER = "eth_blockNumber"


@pytest.mark.parametrize("useless", UNUSABLE_RESPONSES.values(), ids=UNUSABLE_RESPONSES)
def test_unusable_response_fails_over_to_another_endpoint(
    make_server: Callable[..., FakeRpcServer], useless: bytes
) -> None:
    bad = make_server(respond_with(BODY, useless))
    for good_response in (BODY, TWO):
        good = make_server(respond_with(BODY, good_response))
        connection = Rpc(EndpointPool([bad.url, good.url]), CHAIN_ID, timeout_s=DEADLINE_S)
        if good_response == BODY:
            assert connection.request_int(BLOCK_NUMBER) == 7
        else:
            assert len(connection.batch([(BLOCK_NUMBER, []), (BLOCK_NUMBER, [])])) == 2


def test_error_from_all_endpoints_is_truncated(make_server: Callable[..., FakeRpcServer]) -> None:
    refusals = [b'{"id": 1, "error": {"message": "%s"}}' % (word * 10_000) for word in (b"one ", b"two ")]
    nodes = [make_server(respond_with(BODY, refusal)) for refusal in refusals]
    connection = Rpc(EndpointPool([node.url for node in nodes]), CHAIN_ID, timeout_s=DEADLINE_S)
    with pytest.raises(ChainError, match="one one") as refused:
        connection.request(BLOCK_NUMBER)
    assert len(str(refused.value)) < 400


def test_transaction_is_broadcast_to_every_endpoint(make_server: Callable[..., FakeRpcServer]) -> None:
    """An endpoint that drops transactions but otherwise works would stall every round."""
    swallows, passes_on, is_away = (
        make_server(respond_ok),
        make_server(respond_ok),
        make_server(never_respond),
    )
    endpoints = EndpointPool([swallows.url, is_away.url, passes_on.url])
    endpoints.mark_failed(endpoints.all[1])
    connection = Rpc(endpoints, CHAIN_ID, timeout_s=DEADLINE_S)
    connection.request(BLOCK_NUMBER)
    assert passes_on.connections == 0
    connection.request("eth_sendRawTransaction", "0x00")
    assert (passes_on.connections, is_away.connections) == (1, 0)


def test_oversized_and_compressed_responses_are_rejected(make_server: Callable[..., FakeRpcServer]) -> None:
    def limited(node: FakeRpcServer) -> Rpc:
        return Rpc(EndpointPool([node.url], max_bytes=2 * len(BODY)), timeout_s=DEADLINE_S)

    compressed = make_server(respond_with(gzip.compress(BODY), head=b"Content-Encoding: gzip\r\n"))
    for node in (compressed, make_server(respond_with(BODY + b" " * len(BODY) + b" "))):
        with pytest.raises(ChainError, match=r"compressed|more than"):
            limited(node).request(BLOCK_NUMBER)
    # A batch whose response is too large is split in half and retried.
    node = make_server(respond_with(TWO + b" " * len(BODY), BODY))
    assert limited(node).batch([(BLOCK_NUMBER, [])] * 2) == ["0x7", "0x7"]


def test_a_redirect_is_not_followed(make_server: Callable[..., FakeRpcServer]) -> None:
    with pytest.raises(ChainError, match="redirect"):
        block_number(make_server(redirect))
