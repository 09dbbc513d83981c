"""Tests for a federation's listening port, with real sockets and TLS."""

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

from tests.support.certificates import self_signed
from tests.support.waiting import until
from tier_local.nvflare import listener

TIMEOUT_S = 30.0


class ListenerRig:
    """A listener as a federation process opens it, and clients that connect to it."""

    def __init__(self, certificate: Path, key: Path) -> None:
        self.served = SimpleQueue[Any]()
        driver = SimpleNamespace(add_connection=self.served.put, close_connection=lambda _connection: None)
        files = {"ca_cert": str(certificate), "server_cert": str(certificate), "server_key": str(key)}
        params = {"scheme": "stcp", "secure": True, "host": "127.0.0.1", "port": 0, **files}
        self.server_name = "server"
        self.server = listener.ConcurrentHandshakeServer(
            driver,
            SimpleNamespace(params=params),
            lambda *args, **kwargs: listener.QueuedConnection(self.server_name, *args, **kwargs),
        )
        self._trust = ssl.create_default_context(cafile=str(certificate))
        self._trust.load_cert_chain(certificate, key)

    def connect_idle(self) -> socket.socket:
        """Open an unauthenticated connection that sends nothing."""
        return socket.create_connection(self.server.server_address, TIMEOUT_S)

    def connect_member(self) -> ssl.SSLSocket:
        """Open a connection with a client certificate, and wait until it is served."""
        return self.both_ends()[0]

    def both_ends(self) -> tuple[ssl.SSLSocket, Any]:
        """Return the client's and the server's end of an authenticated connection."""
        connection = self._trust.wrap_socket(self.connect_idle(), server_hostname="localhost")
        return connection, self.served.get(timeout=TIMEOUT_S)


@pytest.fixture
def port(tmp_path: Path) -> Iterator[ListenerRig]:
    opened = ListenerRig(*self_signed(tmp_path))
    thread = threading.Thread(target=opened.server.serve_forever, daemon=True)
    thread.start()
    yield opened
    opened.server.shutdown()
    opened.server.server_close()


def test_idle_connections_do_not_lock_hospitals_out(port: ListenerRig) -> None:
    with port.connect_idle(), port.connect_member() as member:
        assert member.version()


def test_excess_unauthenticated_connections_are_evicted(
    port: ListenerRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "MAX_HANDSHAKES", 2)
    idle_clients = [port.connect_idle() for _ in range(3)]
    assert idle_clients[0].recv(1) == b""
    for idle_client in idle_clients:
        idle_client.close()


def test_handshake_times_out(port: ListenerRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "HANDSHAKE_SECONDS", 0.1)
    with port.connect_idle() as idle_client:
        assert idle_client.recv(1) == b""


def test_a_hospital_with_too_many_connections_loses_its_oldest(
    port: ListenerRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "MAX_CONNECTIONS", 1)
    with port.connect_member() as oldest, port.connect_member():
        assert oldest.recv(1) == b""


def test_hospital_that_stops_reading_blocks_nobody(
    port: ListenerRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    frame = bytes(8 << 20)  # more than the socket buffer
    monkeypatch.setattr(listener, "MAX_QUEUED_BYTES", len(frame))
    silent, to_silent = port.both_ends()
    with silent:
        to_silent.send_frame(frame)
        with pytest.raises(CommError, match="not reading"):
            to_silent.send_frame(frame)
    # Unread bytes no longer count once the connection is closed.
    reader, to_reader = port.both_ends()
    with reader:
        until(lambda: not to_reader._queued_bytes.total())
        to_reader.send_frame(frame)
        assert reader.makefile("rb").read(len(frame)) == frame


def test_unread_data_of_one_server_job_does_not_disconnect_another(
    port: ListenerRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    frame = bytes(8 << 20)  # more than the socket buffer
    monkeypatch.setattr(listener, "MAX_QUEUED_BYTES", len(frame))
    port.server_name = "localhost"
    (busy, to_busy), (reader, to_reader) = port.both_ends(), port.both_ends()
    with busy, reader:
        to_busy.send_frame(frame)
        to_reader.send_frame(frame)
        assert reader.makefile("rb").read(len(frame)) == frame
