"""The port on which a federation's process listens: nobody who connects keeps others out.

NVFlare makes the TLS handshake where it accepts connections, and waits for it without end: who connects and
says nothing is the last one that is let in. Here each connection makes its own, in a thread and in time.

What is said on a connection NVFlare sends with the threads that work for all, which wait for whoever does not
read it. At a federation's server each connection has a thread of its own for that.
"""

import contextlib
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from queue import SimpleQueue
from typing import Any, ClassVar

from nvflare.fuel.f3.comm_error import CommError
from nvflare.fuel.f3.drivers.driver_params import DriverParams
from nvflare.fuel.f3.drivers.socket_conn import SocketConnection
from nvflare.fuel.f3.drivers.tcp_driver import TcpStreamServer
from nvflare.fuel.hci.security import get_certificate_common_name

HANDSHAKE_SECONDS = 10.0
MAX_HANDSHAKES = 200
"""At a time; past it the oldest ends. An honest one takes a fraction of a second."""
MAX_CONNECTIONS = 64
"""Of the holder of one certificate; past it, its oldest ends. A site has one, and one for each job."""
MAX_QUEUED_BYTES = 32 << 20
"""That wait for the holder of one certificate to read them; past it, the connection ends."""


class ConcurrentHandshakeServer(TcpStreamServer):  # type: ignore[misc] # NVFlare ships no types
    """NVFlare's listener, whose connections do not wait for one another."""

    daemon_threads = True

    def __init__(self, *args: Any) -> None:
        self._lock = threading.Lock()
        self._open: dict[socket.socket, str | None] = {}
        """Connections, the oldest first, and their certificates' holders; None: the handshake is not over."""
        super().__init__(*args)
        self.socket.do_handshake_on_connect = False

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Serve a connection to its end, in a thread of its own."""
        with self._slot(None, MAX_HANDSHAKES, request):
            request.settimeout(HANDSHAKE_SECONDS)
            try:
                request.do_handshake()
            except OSError:
                return
            request.settimeout(None)
        peer_name = get_certificate_common_name(request.getpeercert())
        with self._slot(peer_name, MAX_CONNECTIONS, request):
            super().finish_request(request, client_address)

    @contextlib.contextmanager
    def _slot(self, peer_name: str | None, limit: int, connection: socket.socket) -> Iterator[None]:
        """A place among the holder's connections, whose oldest ends when there are too many."""
        with self._lock:
            self._open[connection] = peer_name
            own = [each for each, name in self._open.items() if name == peer_name]
            if len(own) > limit:
                del self._open[own[0]]
                _shut_down(own[0])
        try:
            yield
        finally:
            with self._lock:
                self._open.pop(connection, None)


def _shut_down(connection: socket.socket) -> None:
    """Have all who read or write on a connection stop. They are at it, so that only they can close it.

    Its number would go to the next connection, and what they still write, too.
    """
    with contextlib.suppress(OSError):
        # Not TLS's own, which would pull it from under them.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)


class QueuedConnection(SocketConnection):  # type: ignore[misc] # NVFlare ships no types
    """A connection to a site, for which nobody waits who has something to say."""

    closing: bool
    server: ClassVar[str | None] = None
    """Whose certificate the server's own processes have, one for each job."""
    _lock = threading.Lock()
    _queued_bytes: ClassVar[Counter[str]] = Counter()

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._peer_name = str(self.get_conn_properties().get(DriverParams.PEER_CN.value))
        if self._peer_name == self.server:
            # By itself: hospitals decide what one of them gets to read, and another job has no part in that.
            self._queued_bytes = Counter[str]()  # type: ignore[misc] # in place of the one for all
        self._frames = SimpleQueue[Any]()
        self._writer = threading.Thread(target=self._write, name="write-frames", daemon=True)
        self._writer.start()

    def send_frame(self, frame: Any) -> None:
        """Have a frame sent.

        Raises:
            CommError: its receiver has left too many unread; the connection is closed.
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
            raise CommError(CommError.TIMEOUT, f"{self._peer_name} does not read what it is sent")

    def read_loop(self) -> None:
        """Take in what comes until the connection ends; nobody uses it any more then."""
        super().read_loop()
        self.close()
        self._writer.join()

    def close(self) -> None:
        """End the connection; what was not sent is lost."""
        with self._lock:
            if not self.closing:
                self.closing = True
                self._frames.put(None)
        _shut_down(self.sock)

    def _write(self) -> None:
        while (frame := self._frames.get()) is not None:
            try:
                if not self.closing:
                    # A frame that is not taken in time ends the connection.
                    super().send_frame(frame)
            except CommError:
                self.close()
            finally:
                with self._lock:
                    self._queued_bytes[self._peer_name] -= len(frame)
