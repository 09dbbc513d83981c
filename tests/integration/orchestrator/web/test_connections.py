"""Incomplete requests on a connection, and which connections are evicted at the limit."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from http.client import HTTPResponse
from ipaddress import ip_network

import httpx
import pytest

from collegium.common.web import connections
from collegium.common.web.connections import Connections
from collegium.common.web.header_limits import HEADERS_LIMIT_BYTES, URL_LIMIT_BYTES
from orchestrator.identity.node_sign_in import NodeSignInService
from orchestrator.web import authorization
from orchestrator.web.access.api_limits import Throttle
from orchestrator.web.access.concurrency_limiter import MAX_PER_ADDRESS
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS
from tests.support.orchestrator_server import serving
from tests.support.waiting import until

DEADLINE_S = 60.0
MAX_CONNECTIONS = 12
MAX_PER_CLIENT = 4
HEAD = b"GET /v1/tasks HTTP/1.1\r\nHost: hub\r\n"


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rig]:
    rig = Rig(tmp_path_factory.mktemp("connections"))
    yield rig
    rig.close()


@pytest.fixture(scope="module")
def port(rig: Rig) -> Iterator[int]:
    """The port of a hub with short timeouts and a low connection limit."""
    with pytest.MonkeyPatch.context() as patch, serving(rig, Connections(MAX_CONNECTIONS)) as url:
        patch.setattr(connections, "HEADER_TIMEOUT_S", 0.5)
        patch.setattr(connections, "IDLE_S", 0.5)
        patch.setattr(connections, "_SWEEP_INTERVAL_S", 0.05)
        patch.setattr(connections, "MAX_PER_ADDRESS", MAX_PER_CLIENT)
        patch.setattr(
            authorization, "MAX_CONNECTIONS", dict.fromkeys(authorization.MAX_CONNECTIONS, MAX_PER_CLIENT)
        )
        yield int(url.rpartition(":")[2])


def connect(port: int, source: str = "127.0.0.1") -> socket.socket:
    """Open a connection from one of this machine's addresses."""
    return socket.create_connection(("127.0.0.1", port), DEADLINE_S, (source, 0))


def read_until_closed(connection: socket.socket) -> bytes:
    """Read until the hub closes the connection."""
    received = b""
    with suppress(ConnectionResetError):
        while chunk := connection.recv(1 << 16):
            received += chunk
    return received


def is_open(connection: socket.socket) -> bool:
    connection.setblocking(False)
    try:
        return connection.recv(1, socket.MSG_PEEK) != b""
    except BlockingIOError:
        return True
    except ConnectionResetError:
        return False
    finally:
        connection.settimeout(DEADLINE_S)


def eventually(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s, "it did not happen in time"
        time.sleep(0.02)


def read_status(connection: socket.socket) -> int:
    """Read a whole response and return its status; with unread bytes, a socket would look open."""
    with HTTPResponse(connection) as response:
        response.begin()
        response.read()
        return response.status


def send_valid_request(connection: socket.socket, rig: Rig) -> None:
    """Send a request with a valid token and check that it is served."""
    token = rig.auditor.headers["Authorization"]
    connection.sendall(HEAD + f"Authorization: {token}\r\n\r\n".encode())
    assert read_status(connection) == 200


def test_idle_connection_is_closed(port: int) -> None:
    with connect(port) as connection:
        assert read_until_closed(connection) == b""


def test_trickling_headers_time_out(port: int) -> None:
    with connect(port) as connection:
        connection.sendall(HEAD)
        with suppress(OSError):
            while is_open(connection):
                connection.sendall(b"X-A: b\r\n")
                time.sleep(0.05)
        response = read_until_closed(connection)
    assert response == b"" or b"too_slow" in response


def test_incomplete_headers_get_an_error_response(port: int) -> None:
    with connect(port) as connection:
        connection.sendall(HEAD + b"X-A: b")
        response = read_until_closed(connection)
    assert response.startswith(b"HTTP/1.1 408 ")
    assert b"application/problem+json" in response


@pytest.mark.parametrize(
    "sent",
    [
        HEAD + b"X-A: " + b"x" * (2 * HEADERS_LIMIT_BYTES + URL_LIMIT_BYTES),
        b"GET /" + b"x" * (2 * HEADERS_LIMIT_BYTES + URL_LIMIT_BYTES),
        HEAD + b"X-A: b\r\n" * 1000,
    ],
)
def test_endless_headers_are_not_buffered(port: int, sent: bytes) -> None:
    with connect(port) as connection:
        connection.sendall(sent)
        response = read_until_closed(connection)
    assert response == b"" or response.startswith(b"HTTP/1.1 431 ")


@pytest.mark.parametrize(
    ("begun", "endless"), [(b"1;", b"x"), (b"0\r\nX-A: ", b"x"), (b"0\r\n", b"X-A: b\r\n")]
)
def test_endless_chunk_or_trailer_is_not_buffered(port: int, rig: Rig, begun: bytes, endless: bytes) -> None:
    token = rig.admin.headers["Authorization"]
    head = f"POST /v1/nodes HTTP/1.1\r\nHost: hub\r\nAuthorization: {token}\r\n".encode()
    head += b"Content-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n"
    sent_bytes = 0
    with connect(port) as connection, suppress(OSError):
        connection.sendall(head + begun)
        while is_open(connection):
            connection.sendall(endless * 1000)
            sent_bytes += len(endless) * 1000
            time.sleep(0.001)
    assert sent_bytes < 1 << 24, "what lies in the buffers of two sockets, and little more"


def test_unneeded_request_body_is_not_waited_for(port: int) -> None:
    with connect(port) as connection:
        connection.sendall(b"POST /v1/nodes HTTP/1.1\r\nHost: hub\r\nContent-Length: 1000000\r\n\r\n{")
        with suppress(OSError):
            while is_open(connection) or connection.recv(1 << 16):
                connection.sendall(b" ")
                time.sleep(0.05)


def test_pipelined_requests_are_limited(port: int) -> None:
    with connect(port) as connection:
        connection.sendall((HEAD + b"\r\n") * 1000)
        assert read_until_closed(connection).count(b"HTTP/1.1 ") <= connections.MAX_PIPELINED + 1


def test_malformed_request_gets_an_error_response(port: int) -> None:
    with connect(port) as connection:
        connection.sendall(b"\x16\x03\x01\x00\xff nonsense\r\n\r\n")
        response = read_until_closed(connection)
    assert response.startswith(b"HTTP/1.1 400 ")
    assert b"application/problem+json" in response


def test_address_at_its_connection_limit_still_serves_valid_tokens(port: int, rig: Rig) -> None:
    """The oldest unauthenticated connection is evicted, whoever else shares the address."""
    with ExitStack() as stack:
        member = stack.enter_context(connect(port))
        send_valid_request(member, rig)
        greedy = [stack.enter_context(connect(port)) for _ in range(3 * MAX_PER_CLIENT)]
        eventually(lambda: sum(map(is_open, greedy)) <= MAX_PER_CLIENT)
        send_valid_request(member, rig)
        send_valid_request(stack.enter_context(connect(port)), rig)


def test_unauthenticated_clients_on_many_addresses_are_evicted_for_members(port: int, rig: Rig) -> None:
    with ExitStack() as stack:
        member = stack.enter_context(connect(port))
        send_valid_request(member, rig)
        unauthenticated = [
            stack.enter_context(connect(port, f"127.0.1.{number % 100 + 1}"))
            for number in range(3 * MAX_CONNECTIONS)
        ]
        eventually(lambda: sum(map(is_open, unauthenticated)) < MAX_CONNECTIONS)
        send_valid_request(member, rig)
        send_valid_request(stack.enter_context(connect(port)), rig)


def test_member_over_its_connection_limit_loses_its_oldest_connection(port: int, rig: Rig) -> None:
    with ExitStack() as stack:
        mine = [stack.enter_context(connect(port)) for _ in range(MAX_PER_CLIENT)]
        for connection in mine:
            send_valid_request(connection, rig)
        send_valid_request(stack.enter_context(connect(port)), rig)
        eventually(lambda: not is_open(mine[0]))


def test_unauthenticated_clients_are_also_evicted_behind_a_proxy(rig: Rig) -> None:
    """Behind a proxy, all clients share one address and each request may be from a different one."""
    proxies = [ip_network("127.0.0.0/8")]
    slow = b"POST /v1/sign-in/challenges HTTP/1.1\r\nHost: hub\r\nContent-Length: 100\r\n\r\n{"
    with serving(rig, Connections(MAX_CONNECTIONS, proxies)) as url, ExitStack() as stack:
        port = int(url.rpartition(":")[2])
        kept = stack.enter_context(connect(port))
        send_valid_request(kept, rig)
        unauthenticated = list[socket.socket]()
        for _ in range(3 * MAX_CONNECTIONS):
            unauthenticated.append(stack.enter_context(connect(port)))
            unauthenticated[-1].sendall(slow)
        # Half of the limit, because each connection takes two of the proxy's.
        eventually(lambda: sum(map(is_open, unauthenticated)) <= MAX_CONNECTIONS // 2)
        send_valid_request(stack.enter_context(connect(port)), rig)
        # The connection counts as a member's until another client sends a request over it.
        assert is_open(kept)
        kept.sendall(b"GET /healthz HTTP/1.1\r\nHost: hub\r\n\r\n")
        assert read_status(kept) == 200
        for _ in range(MAX_CONNECTIONS):
            stack.enter_context(connect(port)).sendall(slow)
        eventually(lambda: not is_open(kept))


def test_well_behaved_client_is_unaffected(port: int, rig: Rig) -> None:
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", headers=rig.auditor.headers) as client:
        for _ in range(3):
            assert client.get("/v1/tasks").status_code == 200
            time.sleep(0)


def test_queued_request_is_dropped_when_its_client_disconnects(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise an unauthenticated client could make the hub hold a minute's worth of requests."""
    go_on, waiting = threading.Event(), 30
    entered = list[str]()

    def slow(_: NodeSignInService, node: str) -> None:
        entered.append(node)
        go_on.wait(DEADLINE_S)

    monkeypatch.setattr(NodeSignInService, "challenge", slow)
    body = b'{"node": "%s"}' % NETWORKS[0].address.encode()
    head = b"POST /v1/sign-in/challenges HTTP/1.1\r\nHost: hub\r\nContent-Type: application/json\r\n"
    with serving(rig) as url:
        address = ("127.0.0.1", int(url.rpartition(":")[2]))
        for _ in range(waiting):
            with socket.create_connection(address) as connection:
                connection.sendall(head + b"Content-Length: %d\r\n\r\n" % len(body) + body)
                time.sleep(0.02)
        go_on.set()
    assert len(entered) == MAX_PER_ADDRESS["request"]


def test_invalid_token_is_audited_even_if_the_client_disconnects(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    refused = threading.Event()

    def refusal(_: Throttle, address: str) -> float:
        refused.set()
        return 0.2

    def rows() -> int:
        return len(rig.get("/v1/audit?principal=anonymous")["items"])

    monkeypatch.setattr(Throttle, "auth_failure_delay_s", refusal)
    before = rows()
    with serving(rig) as url:
        with socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2]))) as connection:
            connection.sendall(HEAD + b"Authorization: Bearer wrong\r\n\r\n")
            assert refused.wait(DEADLINE_S)
        until(lambda: rows() > before)
