"""TCP relays, through which a supervisor connects a loopback-only sandbox to the peers that it may have."""

import hmac
import secrets
import socket
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from collegium.common.system.sandbox import loopback_ports
from collegium.common.system.socket_factory import create_socket

LOOPBACK = "127.0.0.1"
REQUEST_TIMEOUT_S = 10.0
_MAX_CONNECTIONS = 256
_CHUNK_BYTES = 1 << 18
_ACCEPT_BACKOFF_S = 0.1

ConnectionHandler = Callable[[socket.socket], None]


def listen_on_loopback() -> socket.socket:
    """Return a listening socket on a port that a loopback-only sandbox may connect to."""
    listener = create_socket(loopback_ports())
    listener.bind((LOOPBACK, 0))
    listener.listen(socket.SOMAXCONN)
    return listener


@contextmanager
def serve_connections(
    listener: socket.socket, handle: ConnectionHandler, expected: int = 0, *, token: bytes = b""
) -> Iterator[int]:
    """Handle each connection in its own thread, and yield the port. Afterwards, close them and wait.

    Args:
        listener: A listening socket, which is closed after the block.
        handle: Serves one connection, which is closed when it returns or raises ``OSError``.
        expected: Raises the limit of concurrent connections, beyond which new ones are closed.
        token: What a client must send first. At the limit, a new connection replaces the oldest one that has
            not, so that clients without the token cannot keep the others out.
    """
    threads: dict[socket.socket, threading.Thread] = {}
    unauthenticated: OrderedDict[socket.socket, None] = OrderedDict()
    lock, stopping = threading.Lock(), threading.Event()

    def run(connection: socket.socket) -> None:
        with connection, suppress(OSError):
            try:
                if not token or _receive_token(connection, token):
                    with lock:
                        unauthenticated.pop(connection, None)
                    handle(connection)
            finally:
                with lock:
                    unauthenticated.pop(connection, None)
                    del threads[connection]

    def accept() -> None:
        while not stopping.is_set():
            try:
                connection = listener.accept()[0]
            except OSError:
                stopping.wait(_ACCEPT_BACKOFF_S)
                continue
            with lock:
                if len(threads) >= _MAX_CONNECTIONS + expected:
                    if not unauthenticated:
                        connection.close()
                        continue
                    _shut_down(unauthenticated.popitem(last=False)[0])
                if token:
                    unauthenticated[connection] = None
                threads[connection] = thread = threading.Thread(target=run, args=(connection,), daemon=True)
            thread.start()

    with listener:
        (acceptor := threading.Thread(target=accept, daemon=True)).start()
        try:
            yield listener.getsockname()[1]
        finally:
            stopping.set()
            _shut_down(listener)
            acceptor.join()
            for connection, thread in threads.copy().items():
                _shut_down(connection)
                thread.join(REQUEST_TIMEOUT_S)


@contextmanager
def serve_sandbox(handle: ConnectionHandler) -> Iterator[str]:
    """Serve local clients that know a new token; yield the ``PORT:TOKEN`` for `connect_to_supervisor`."""
    token = secrets.token_hex(32)
    with serve_connections(listen_on_loopback(), handle, token=token.encode()) as port:
        yield f"{port}:{token}"


def connect_to_supervisor(address: str) -> socket.socket:
    """Connect to `serve_sandbox` at the address that it yielded. Raises ``OSError``."""
    port, _, token = address.partition(":")
    connection = socket.create_connection((LOOPBACK, int(port)), REQUEST_TIMEOUT_S)
    connection.sendall(token.encode())
    return connection


def splice(first: socket.socket, second: socket.socket) -> None:
    """Copy bytes both ways until either connection ends, and then shut down both."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while chunk := source.recv(_CHUNK_BYTES):
                target.sendall(chunk)
        _shut_down(source)
        _shut_down(target)

    for each in (first, second):
        each.settimeout(None)
        tune_connection(each)
    (reverse := threading.Thread(target=copy, args=(second, first), daemon=True)).start()
    copy(first, second)
    reverse.join()


def tune_connection(connection: socket.socket) -> None:
    """Send small messages at once, and notice within two minutes that an idle peer's machine has vanished."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in ((socket.TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 10), (socket.TCP_KEEPCNT, 6)):
        connection.setsockopt(socket.IPPROTO_TCP, option, value)


def _receive_token(connection: socket.socket, token: bytes) -> bool:
    connection.settimeout(REQUEST_TIMEOUT_S)
    with connection.makefile("rb", buffering=0) as stream:
        return hmac.compare_digest(stream.readline(len(token)), token)


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
