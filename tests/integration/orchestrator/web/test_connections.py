"""What somebody may leave half done on a connection, and who gives way when there are too many of them."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from http.client import HTTPResponse
from ipaddress import ip_network

import httpx
import pytest

from orchestrator.identity.node_sign_in import NodeSignInService
from orchestrator.web import connections
from orchestrator.web.access.concurrency_limiter import MAX_PER_ADDRESS
from orchestrator.web.access.throttle import Throttle
from orchestrator.web.connections import Connections
from orchestrator.web.header_limits import HEADERS_LIMIT_BYTES, URL_LIMIT_BYTES
from tests.chain.world import wait_until
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS
from tests.support.orchestrator_server import serving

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
    """A hub whose times are short, and which has few connections."""
    with pytest.MonkeyPatch.context() as patch, serving(rig, Connections(MAX_CONNECTIONS)) as url:
        patch.setattr(connections, "HEADER_TIMEOUT_S", 0.5)
        patch.setattr(connections, "IDLE_S", 0.5)
        patch.setattr(connections, "_SWEEP_INTERVAL_S", 0.05)
        patch.setattr(connections, "MAX_PER_ADDRESS", MAX_PER_CLIENT)
        patch.setattr(
            connections, "MAX_PER_PRINCIPAL", dict.fromkeys(connections.MAX_PER_PRINCIPAL, MAX_PER_CLIENT)
        )
        yield int(url.rpartition(":")[2])


def connect(port: int, source: str = "127.0.0.1") -> socket.socket:
    """A connection from an address of this machine."""
    return socket.create_connection(("127.0.0.1", port), DEADLINE_S, (source, 0))


def read_until_closed(connection: socket.socket) -> bytes:
    """All that comes until the hub ends the connection."""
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
    """Reads all of it: the body may come apart from the head, and with unread bytes a socket looks open."""
    with HTTPResponse(connection) as response:
        response.begin()
        response.read()
        return response.status


def send_valid_request(connection: socket.socket, rig: Rig) -> None:
    """Somebody with a good token is answered."""
    token = rig.auditor.headers["Authorization"]
    connection.sendall(HEAD + f"Authorization: {token}\r\n\r\n".encode())
    assert read_status(connection) == 200


def test_a_connection_that_says_nothing_is_ended(port: int) -> None:
    with connect(port) as connection:
        assert read_until_closed(connection) == b""


def test_a_head_that_trickles_is_ended(port: int) -> None:
    with connect(port) as connection:
        connection.sendall(HEAD)
        with suppress(OSError):
            while is_open(connection):
                connection.sendall(b"X-A: b\r\n")
                time.sleep(0.05)
        response = read_until_closed(connection)
    assert response == b"" or b"too_slow" in response


def test_a_head_that_does_not_end_is_told_so(port: int) -> None:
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
def test_a_head_without_end_is_not_kept(port: int, sent: bytes) -> None:
    with connect(port) as connection:
        connection.sendall(sent)
        response = read_until_closed(connection)
    assert response == b"" or response.startswith(b"HTTP/1.1 431 ")


@pytest.mark.parametrize(
    ("begun", "endless"), [(b"1;", b"x"), (b"0\r\nX-A: ", b"x"), (b"0\r\n", b"X-A: b\r\n")]
)
def test_a_chunk_or_a_trailer_without_end_is_not_kept(
    port: int, rig: Rig, begun: bytes, endless: bytes
) -> None:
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


def test_the_rest_of_a_body_that_nobody_wants_is_not_waited_for(port: int) -> None:
    with connect(port) as connection:
        connection.sendall(b"POST /v1/nodes HTTP/1.1\r\nHost: hub\r\nContent-Length: 1000000\r\n\r\n{")
        with suppress(OSError):
            while is_open(connection) or connection.recv(1 << 16):
                connection.sendall(b" ")
                time.sleep(0.05)


def test_requests_that_are_sent_ahead_are_few(port: int) -> None:
    with connect(port) as connection:
        connection.sendall((HEAD + b"\r\n") * 1000)
        assert read_until_closed(connection).count(b"HTTP/1.1 ") <= connections.MAX_PIPELINED + 1


def test_nonsense_is_told_so(port: int) -> None:
    with connect(port) as connection:
        connection.sendall(b"\x16\x03\x01\x00\xff nonsense\r\n\r\n")
        response = read_until_closed(connection)
    assert response.startswith(b"HTTP/1.1 400 ")
    assert b"application/problem+json" in response


def test_an_address_with_too_many_connections_keeps_none_of_its_others_out(port: int, rig: Rig) -> None:
    """The oldest that has shown nothing gives way: a good token is served, whoever else has its address."""
    with ExitStack() as stack:
        member = stack.enter_context(connect(port))
        send_valid_request(member, rig)
        greedy = [stack.enter_context(connect(port)) for _ in range(3 * MAX_PER_CLIENT)]
        eventually(lambda: sum(map(is_open, greedy)) <= MAX_PER_CLIENT)
        send_valid_request(member, rig)
        send_valid_request(stack.enter_context(connect(port)), rig)


def test_strangers_with_many_addresses_give_way_to_members(port: int, rig: Rig) -> None:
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


def test_a_member_with_too_many_connections_loses_its_own(port: int, rig: Rig) -> None:
    with ExitStack() as stack:
        mine = [stack.enter_context(connect(port)) for _ in range(MAX_PER_CLIENT)]
        for connection in mine:
            send_valid_request(connection, rig)
        send_valid_request(stack.enter_context(connect(port)), rig)
        eventually(lambda: not is_open(mine[0]))


def test_behind_a_proxy_strangers_give_way_too(rig: Rig) -> None:
    """There each request can be somebody else's, and all have one address."""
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
        # Half of the places, because each takes two of the proxy's.
        eventually(lambda: sum(map(is_open, unauthenticated)) <= MAX_CONNECTIONS // 2)
        send_valid_request(stack.enter_context(connect(port)), rig)
        # A member's: until somebody else asks over it.
        assert is_open(kept)
        kept.sendall(b"GET /healthz HTTP/1.1\r\nHost: hub\r\n\r\n")
        assert read_status(kept) == 200
        for _ in range(MAX_CONNECTIONS):
            stack.enter_context(connect(port)).sendall(slow)
        eventually(lambda: not is_open(kept))


def test_an_honest_client_notices_nothing(port: int, rig: Rig) -> None:
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", headers=rig.auditor.headers) as client:
        for _ in range(3):
            assert client.get("/v1/tasks").status_code == 200
            time.sleep(0)


def test_who_leaves_before_its_turn_is_not_waited_for(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a stranger would have the hub keep as many requests as it can send in a minute."""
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


def test_a_wrong_token_is_recorded_although_its_sender_leaves(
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
        wait_until(lambda: rows() > before, "the refusal is recorded")
