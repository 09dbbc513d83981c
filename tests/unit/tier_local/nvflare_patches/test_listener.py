"""The port on which a federation's process listens, with real sockets and TLS."""

import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

import pytest
from nvflare.fuel.f3.comm_error import CommError
from nvflare.fuel.f3.drivers import socket_conn, tcp_driver

from tests.chain.world import wait_until
from tests.support.certificates import self_signed
from tier_local.nvflare_patches import listener

TIMEOUT_S = 30.0


class ListenerRig:
    """A port as a process of a federation opens it, and a member's way to it."""

    def __init__(self, certificate: Path, key: Path) -> None:
        self.served = SimpleQueue[Any]()
        driver = SimpleNamespace(add_connection=self.served.put, close_connection=lambda _connection: None)
        files = {"ca_cert": str(certificate), "server_cert": str(certificate), "server_key": str(key)}
        params = {"scheme": "stcp", "secure": True, "host": "127.0.0.1", "port": 0, **files}
        self.server = tcp_driver.TcpStreamServer(driver, SimpleNamespace(params=params))
        self._trust = ssl.create_default_context(cafile=str(certificate))
        self._trust.load_cert_chain(certificate, key)

    def connect_idle(self) -> socket.socket:
        """A connection on which nothing is said."""
        return socket.create_connection(self.server.server_address, TIMEOUT_S)

    def connect_member(self) -> ssl.SSLSocket:
        """A connection with a certificate; it is being served when this returns."""
        return self.both_ends()[0]

    def both_ends(self) -> tuple[ssl.SSLSocket, Any]:
        """A member's connection, and the server's end of it."""
        connection = self._trust.wrap_socket(self.connect_idle(), server_hostname="localhost")
        return connection, self.served.get(timeout=TIMEOUT_S)


@pytest.fixture
def port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ListenerRig]:
    monkeypatch.setattr(tcp_driver, "TcpStreamServer", listener.ConcurrentHandshakeServer)
    monkeypatch.setattr(socket_conn, "SocketConnection", listener.QueuedConnection)
    opened = ListenerRig(*self_signed(tmp_path))
    thread = threading.Thread(target=opened.server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True)
    thread.start()
    yield opened
    opened.server.shutdown()
    opened.server.server_close()


def test_who_connects_and_says_nothing_keeps_no_hospital_out(port: ListenerRig) -> None:
    with port.connect_idle(), port.connect_member() as member:
        assert member.version()


def test_strangers_without_end_are_ended(port: ListenerRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "MAX_HANDSHAKES", 2)
    idle_clients = [port.connect_idle() for _ in range(3)]
    assert idle_clients[0].recv(1) == b""
    for idle_client in idle_clients:
        idle_client.close()


def test_a_handshake_ends_in_time(port: ListenerRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "HANDSHAKE_SECONDS", 0.1)
    with port.connect_idle() as idle_client:
        assert idle_client.recv(1) == b""


def test_a_hospital_with_too_many_connections_loses_its_oldest(
    port: ListenerRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "MAX_CONNECTIONS", 1)
    with port.connect_member() as oldest, port.connect_member():
        assert oldest.recv(1) == b""


def test_nobody_waits_for_a_hospital_that_reads_nothing(
    port: ListenerRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    frame = bytes(8 << 20)  # more than a socket holds
    monkeypatch.setattr(listener, "MAX_QUEUED_BYTES", len(frame))
    silent, to_silent = port.both_ends()
    with silent:
        to_silent.send_frame(frame)
        with pytest.raises(CommError, match="not reading"):
            to_silent.send_frame(frame)
    # What it left unread counts no more once its connection has ended.
    reader, to_reader = port.both_ends()
    with reader:
        wait_until(lambda: not to_reader._queued_bytes.total(), "nothing waits")
        to_reader.send_frame(frame)
        assert reader.makefile("rb").read(len(frame)) == frame


def test_what_one_job_of_the_server_has_not_read_ends_no_other(
    port: ListenerRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    frame = bytes(8 << 20)  # more than a socket holds
    monkeypatch.setattr(listener, "MAX_QUEUED_BYTES", len(frame))
    monkeypatch.setattr(listener.QueuedConnection, "server", "localhost")
    (busy, to_busy), (reader, to_reader) = port.both_ends(), port.both_ends()
    with busy, reader:
        to_busy.send_frame(frame)
        to_reader.send_frame(frame)
        assert reader.makefile("rb").read(len(frame)) == frame
