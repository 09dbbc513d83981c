"""TCP listener and connections on which one peer cannot block the others.

NVFlare performs the TLS handshake in its accept loop without a timeout, so one silent client blocks all
new connections. Here each handshake has its own thread and a timeout. NVFlare also sends from shared threads,
which block on a peer that does not read. Here each of the server's connections has its own writer thread.

Tests: `tests/unit/tier_local/nvflare/test_listener.py`.
"""

import contextlib
import socket
import ssl
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from queue import SimpleQueue
from typing import Any, ClassVar

from nvflare.fuel.f3.comm_error import CommError
from nvflare.fuel.f3.drivers.driver_params import DriverParams
from nvflare.fuel.f3.drivers.socket_conn import SocketConnection
from nvflare.fuel.f3.drivers.tcp_driver import TcpStreamServer
from nvflare.fuel.hci.security import get_certificate_common_name

from collegium.common.system.patching import patch
from tier_local.nvflare.patches.heartbeats import shut_down

HANDSHAKE_SECONDS = 10.0
MAX_HANDSHAKES = 200
"""Concurrent TLS handshakes; beyond this the oldest is dropped. A real one takes under a second."""
MAX_CONNECTIONS = 64
"""Connections per certificate; beyond this the oldest is dropped. A site needs one, plus one per job."""
MAX_QUEUED_BYTES = 32 << 20
"""Unsent bytes per certificate; beyond this the connection is closed."""


class ConcurrentHandshakeServer(TcpStreamServer):  # type: ignore[misc] # NVFlare ships no types
    """NVFlare's TCP server, with concurrent TLS handshakes and a connection limit per peer.

    Args:
        driver: The driver that is told about connections.
        connector: NVFlare's address and TLS settings.
        wrap: Creates the connection for an accepted socket, from the arguments of `SocketConnection`.
    """

    daemon_threads = True

    @patch(TcpStreamServer, "__init__", "643fe1816442").override
    def __init__(self, driver: Any, connector: Any, wrap: Callable[..., SocketConnection]) -> None:
        self._wrap = wrap
        self._lock = threading.Lock()
        self._open: dict[socket.socket, str | None] = {}
        """Each open connection's certificate name, oldest first. None during the handshake."""
        super().__init__(driver, connector)
        self.socket.do_handshake_on_connect = False

    def serve_forever(self, poll_interval: float = 60.0) -> None:
        """Accept connections until `shutdown`, without waking twice per second to check for it."""
        super().serve_forever(poll_interval)

    def shutdown(self) -> None:
        """Stop accepting connections, and wait until `serve_forever` has returned."""
        shut_down(self.socket)  # wakes the accept loop
        super().shutdown()

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Perform the TLS handshake with a timeout, then serve the connection, in its own thread.

        A failed handshake ends the connection silently. Beyond `MAX_HANDSHAKES` concurrent handshakes, or
        `MAX_CONNECTIONS` with one certificate name, the oldest of them is shut down.
        """
        with self._slot(None, MAX_HANDSHAKES, request):
            request.settimeout(HANDSHAKE_SECONDS)
            try:
                request.do_handshake()
                if not self.authorize(request):
                    return
            except OSError:
                return
            request.settimeout(None)
        peer_name = get_certificate_common_name(request.getpeercert())
        with self._slot(peer_name, MAX_CONNECTIONS, request):
            self.serve(request)

    def serve(self, connection: ssl.SSLSocket) -> None:
        """Pass an authorized connection to NVFlare until it ends."""
        serve_connection(self.driver, self._wrap(connection, self.connector, secure=True))

    def authorize(self, connection: ssl.SSLSocket) -> bool:
        """Return whether to serve a peer whose certificate is valid. Subclasses may refuse some."""
        return True

    @contextlib.contextmanager
    def _slot(self, peer_name: str | None, limit: int, connection: socket.socket) -> Iterator[None]:
        """Count a connection for a peer, dropping that peer's oldest one if it exceeds `limit`."""
        with self._lock:
            self._open[connection] = peer_name
            own = [each for each, name in self._open.items() if name == peer_name]
            if len(own) > limit:
                del self._open[own[0]]
                shut_down(own[0])
        try:
            yield
        finally:
            with self._lock:
                self._open.pop(connection, None)


def serve_connection(driver: Any, connection: SocketConnection) -> None:
    """Pass a connection's frames to NVFlare until it ends."""
    driver.add_connection(connection)
    connection.read_loop()
    driver.close_connection(connection)


class QueuedConnection(SocketConnection):  # type: ignore[misc] # NVFlare ships no types
    """Connection whose sends never block: frames are queued for its own writer thread.

    Args:
        server_name: The server's certificate name, which its own job processes also use.
    """

    closing: bool
    _lock = threading.Lock()
    _queued_bytes: ClassVar[Counter[str]] = Counter()

    def __init__(self, server_name: str, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._peer_name = str(self.get_conn_properties().get(DriverParams.PEER_CN.value))
        if self._peer_name == server_name:
            # Count each server job separately: sites influence how much one job receives, and must not affect
            # another job that way.
            self._queued_bytes = Counter[str]()  # type: ignore[misc] # shadows the shared counter
        self._frames = SimpleQueue[Any]()
        self._writer = threading.Thread(target=self._write, name="write-frames", daemon=True)
        self._writer.start()

    @patch(SocketConnection, "send_frame", "72233d71f2b2").override
    def send_frame(self, frame: Any) -> None:
        """Queue a frame for the writer thread, without blocking. Drops it if the connection is closing.

        Raises:
            CommError: The peer has too many unsent bytes. The connection is closed.
        """
        with self._lock:
            if self.closing:
                return
            is_over_limit = self._queued_bytes[self._peer_name] + len(frame) > MAX_QUEUED_BYTES
            if not is_over_limit:
                self._queued_bytes[self._peer_name] += len(frame)
                self._frames.put(frame)
        if is_over_limit:
            self.close()
            raise CommError(CommError.TIMEOUT, f"{self._peer_name} is not reading its messages")

    @patch(SocketConnection, "read_loop", "9cba00381a12").override
    def read_loop(self) -> None:
        """Read until the connection ends, then stop the writer thread."""
        super().read_loop()
        self.close()
        self._writer.join()

    @patch(SocketConnection, "close", "0f8724e20543").override
    def close(self) -> None:
        """Close the connection and discard unsent frames."""
        with self._lock:
            if not self.closing:
                self.closing = True
                self._frames.put(None)
        shut_down(self.sock)

    def _write(self) -> None:
        while (frame := self._frames.get()) is not None:
            try:
                if not self.closing:
                    # A send timeout closes the connection.
                    super().send_frame(frame)
            except CommError:
                self.close()
            finally:
                with self._lock:
                    self._queued_bytes[self._peer_name] -= len(frame)
