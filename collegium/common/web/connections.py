"""Connection limits and header timeouts for uvicorn, against slow and greedy clients.

uvicorn waits forever for an incomplete request, and buffers whatever it receives. This module limits the size
of request headers and the time to send them.

New connections are always accepted, because their client is not known yet. If there are too many, an older
one is evicted: from the same address if that is over its limit, otherwise an unauthenticated one before an
authenticated one. Unauthenticated clients therefore cannot crowd out members.
"""

import logging
import resource
from asyncio import AbstractEventLoop, BaseProtocol, Task, Transport
from asyncio.sslproto import SSLProtocol
from collections import Counter, OrderedDict
from collections.abc import Iterable
from http import HTTPStatus
from ipaddress import IPv4Network, IPv6Network, ip_address
from ssl import SSLContext
from typing import Any

from starlette.types import Scope
from uvicorn.config import Config
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from collegium.common.web.addresses import normalize_address
from collegium.common.web.header_limits import (
    HEADERS_LIMIT_BYTES,
    HEADERS_TOO_LARGE,
    MAX_HEADERS,
    URL_LIMIT_BYTES,
)
from collegium.common.web.headers import DEFAULT_HEADERS
from collegium.common.web.problems import problem_response

CONNECTION = "collegium_connection"
"""Key of the `Connection` in a request's state. Absent under other ASGI servers."""
HEADER_TIMEOUT_S = 10
"""Time to send a request's headers, and also the time to start the first request."""
IDLE_S = 15
"""Keep-alive timeout, and the time for a client to read the end of a response."""
MAX_PIPELINED = 16
MAX_CONNECTIONS = 8192
MAX_PER_ADDRESS = 128
MAX_HANDSHAKES = 128
_RESERVED_FILE_DESCRIPTORS = 256
"""Kept free for the database, other files and handshakes."""
_HEAD_LIMIT_BYTES = HEADERS_LIMIT_BYTES + URL_LIMIT_BYTES
_SWEEP_INTERVAL_S = 1.0
_BEHIND_A_PROXY = "behind a proxy"
_errors = logging.getLogger("uvicorn.error.connections")
_errors.setLevel(logging.ERROR)


class Connections:
    """Tracks one process's connections, and evicts some when a limit is reached.

    Args:
        limit: Maximum number of connections.
        trusted_proxies: Proxies that enforce their own limit per client address.
        tls: The TLS settings. If uvicorn had them, a connection would count only after its handshake.
    """

    def __init__(
        self,
        limit: int = MAX_CONNECTIONS,
        trusted_proxies: Iterable[IPv4Network | IPv6Network] = (),
        tls: SSLContext | None = None,
    ) -> None:
        self._limit = limit
        self._proxies = tuple(trusted_proxies)
        self._anonymous: OrderedDict[Connection, None] = OrderedDict()
        """Connections that have not presented a valid token, oldest first."""
        self._owned: dict[str, OrderedDict[Connection, None]] = {}
        """All counted connections, by address or account, oldest first."""
        self._tls = tls
        self._handshakes: dict[Connection, tuple[str, Transport]] = {}
        self._count = 0
        self._open: set[Connection] = set()
        self._is_watched = False

    def protocol(
        self,
        config: Config,
        server_state: ServerState,
        app_state: dict[str, Any],
        _loop: AbstractEventLoop | None = None,
    ) -> BaseProtocol:
        """Create the protocol object for a new connection. Passed to uvicorn as its HTTP protocol class.

        Args:
            config: uvicorn's configuration.
            server_state: uvicorn's shared server state.
            app_state: The application's lifespan state.
            _loop: The event loop.
        """
        connection = Connection(self, config, server_state, app_state, _loop)
        return connection if self._tls is None else _TlsProtocol(connection, self._tls)

    def begin_handshake(self, connection: "Connection", transport: Transport) -> None:
        """Register an unfinished TLS handshake. Of too many, abort the oldest of the busiest address."""
        if len(self._handshakes) >= MAX_HANDSHAKES:
            counts = Counter(address for address, _ in self._handshakes.values())
            oldest = max(self._handshakes, key=lambda each: counts[self._handshakes[each][0]])
            self._handshakes.pop(oldest)[1].abort()
        peer = transport.get_extra_info("peername")
        self._handshakes[connection] = normalize_address(peer[0] if peer else "unknown"), transport

    def enter(self, connection: "Connection", address: str) -> None:
        """Register a new HTTP connection from an IP address, evicting an older one if a limit is reached."""
        self._handshakes.pop(connection, None)
        self._open.add(connection)
        if not self._is_watched:
            self._is_watched = True
            connection.loop.call_later(_SWEEP_INTERVAL_S, self._sweep, connection.loop)
        connection.is_from_proxy = self._is_proxy(address)
        network = _BEHIND_A_PROXY if connection.is_from_proxy else normalize_address(address)
        # A proxied request uses two of the proxy's connections; half the limit leaves it room for new
        # clients.
        max_per_address = self._limit // 2 if connection.is_from_proxy else MAX_PER_ADDRESS
        if len(self._owned.get(network, ())) >= max_per_address:
            self._end(next(iter(self._owned[network])))
        elif self._count >= self._limit:
            self._end(self._choose_eviction())
        self._give(connection, network)
        self._anonymous[connection] = None

    def begin(self, connection: "Connection") -> None:
        """Mark a reverse proxy's connection as unauthenticated again when a new request starts on it.

        Each of its requests may come from a different client. Direct connections are not affected.
        """
        if connection.is_from_proxy and connection.owner is not None:
            self._take(connection)
            self._give(connection, _BEHIND_A_PROXY)
            self._anonymous[connection] = None

    def assign_to_account(self, connection: "Connection", account: str, limit: int) -> None:
        """Count a connection against the account that has just authenticated on it.

        If the account is at its connection limit, its oldest connection is aborted.
        """
        if connection.owner is None or connection.owner == account:
            return
        self._take(connection)
        owned = self._owned.get(account, ())
        if len(owned) >= limit:
            self._end(next(iter(owned)))
        self._give(connection, account)

    def leave(self, connection: "Connection") -> None:
        """Unregister a closed connection."""
        self._handshakes.pop(connection, None)
        self._open.discard(connection)
        self._take(connection)

    def _give(self, connection: "Connection", owner: str) -> None:
        connection.owner = owner
        self._owned.setdefault(owner, OrderedDict())[connection] = None
        self._count += 1

    def _take(self, connection: "Connection") -> None:
        owner, connection.owner = connection.owner, None
        self._anonymous.pop(connection, None)
        if owner is not None:
            self._count -= 1
            del self._owned[owner][connection]
            if not self._owned[owner]:
                del self._owned[owner]

    def _choose_eviction(self) -> "Connection":
        """Pick the oldest unauthenticated connection, or else the oldest of the account with the most."""
        if self._anonymous:
            return next(iter(self._anonymous))
        limit = max(self._owned, key=lambda owner: len(self._owned[owner]))
        return next(iter(self._owned[limit]))

    def _end(self, connection: "Connection") -> None:
        self._take(connection)
        connection.transport.abort()

    def _sweep(self, loop: AbstractEventLoop) -> None:
        """Close timed-out connections, and reschedule while any are open."""
        now_s = loop.time()
        for connection in [each for each in self._open if each.is_overdue(now_s)]:
            connection.close_timed_out()
        self._is_watched = bool(self._open)
        if self._is_watched:
            loop.call_later(_SWEEP_INTERVAL_S, self._sweep, loop)

    def _is_proxy(self, address: str) -> bool:
        try:
            parsed = ip_address(address)
        except ValueError:
            return False
        return any(parsed in network for network in self._proxies)


def prepare_server(
    trusted_proxies: Iterable[IPv4Network | IPv6Network] = (), tls: SSLContext | None = None
) -> dict[str, Any]:
    """Raise this process's limit on open files, and return the options of uvicorn that limit connections."""
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    limit = MAX_CONNECTIONS
    if max_files != resource.RLIM_INFINITY:
        limit = min(limit, max_files - _RESERVED_FILE_DESCRIPTORS)
    return {
        "http": Connections(limit, trusted_proxies, tls).protocol,
        "ws": "none",
        "timeout_keep_alive": IDLE_S,
        "server_header": False,
        "access_log": False,
    }


def assign_to_account(scope: Scope, account: str, limit: int) -> None:
    """Count a request's connection against its authenticated caller's connection limit.

    Does nothing unless the server uses this module's `Connection` protocol.
    """
    connection = scope.get("state", {}).get(CONNECTION)
    if connection is not None:
        connection.registry.assign_to_account(connection, account, limit)


class Connection(HttpToolsProtocol):
    """uvicorn's HTTP protocol with limits on header size, header time and pipelining."""

    def __init__(self, registry: Connections, *arguments: Any) -> None:
        super().__init__(*arguments)
        # uvicorn would log a warning for every malformed request.
        self.logger = _errors
        self.registry = registry
        self.owner: str | None = None
        """The address or account that the connection counts against; None once it is evicted."""
        self.is_from_proxy = False
        self.is_closed = False
        self.waiting = set[Task[Any]]()
        """Queued requests, which are cancelled if the client disconnects."""
        self._due_s: float | None = None
        """Deadline for the next request's headers; None while a request is being handled."""
        self._unread_bytes = 0
        """Bytes received since the parser last completed a header block, a body chunk or a message."""
        self._is_too_large = False

    def connection_made(self, transport: Transport) -> None:  # type: ignore[override]
        """Register the connection and start the header timeout."""
        super().connection_made(transport)
        self._due_s = self.loop.time() + HEADER_TIMEOUT_S
        self.registry.enter(self, self.client[0] if self.client else "unknown")

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the connection and cancel its queued requests."""
        self.registry.leave(self)
        self.is_closed = True
        for task in self.waiting:
            task.cancel()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Parse incoming data, and reject headers that exceed the size limit."""
        self._unread_bytes += len(data)
        super().data_received(data)
        if self._unread_bytes > _HEAD_LIMIT_BYTES and not self.transport.is_closing():
            self._is_too_large = True
            self.send_400_response("")

    def on_message_begin(self) -> None:
        """Restart the header timeout for a new request."""
        super().on_message_begin()
        self.registry.begin(self)
        self._due_s = self.loop.time() + HEADER_TIMEOUT_S
        self.scope["state"][CONNECTION] = self

    def on_header(self, name: bytes, value: bytes) -> None:
        """Store a parsed HTTP header or trailer, and reject the request if it has too many."""
        if len(self.headers) > MAX_HEADERS:
            self._is_too_large = True
            raise ValueError("too many headers")
        super().on_header(name, value)

    def on_headers_complete(self) -> None:
        """Stop the header timeout and dispatch the request, unless too many requests are pipelined."""
        if len(self.pipeline) >= MAX_PIPELINED:
            raise ValueError("too many pipelined requests")
        self._due_s, self._unread_bytes = None, 0
        super().on_headers_complete()

    def on_body(self, body: bytes) -> None:
        """Pass a body chunk to uvicorn, and reset the byte count that enforces the header size limit."""
        self._unread_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """Finish parsing a request, and reset the byte count that enforces the header size limit."""
        self._unread_bytes = 0
        super().on_message_complete()

    def on_response_complete(self) -> None:
        """After a response, set the deadline by which the next request's headers must have arrived."""
        super().on_response_complete()
        if self.timeout_keep_alive_task is not None:
            self._due_s = self.loop.time() + IDLE_S + HEADER_TIMEOUT_S

    def send_400_response(self, msg: str) -> None:
        """Reject a malformed or oversized request with a problem document."""
        if self._is_too_large:
            self._refuse(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, "head_too_large", HEADERS_TOO_LARGE)
        else:
            self._refuse(HTTPStatus.BAD_REQUEST, "bad_request", "malformed HTTP request")

    def is_overdue(self, now_s: float) -> bool:
        """Return whether the client has timed out sending headers, or reading its last response."""
        if self._due_s is None and self.transport.is_closing():
            self._due_s = now_s + IDLE_S
        return self._due_s is not None and now_s >= self._due_s

    def close_timed_out(self) -> None:
        """Close a timed-out connection, with a 408 response if a request had begun."""
        if self._unread_bytes and not self.transport.is_closing():
            detail = f"the request headers did not arrive within {HEADER_TIMEOUT_S:.0f} s"
            self._refuse(HTTPStatus.REQUEST_TIMEOUT, "too_slow", detail)
        else:
            self.transport.abort()

    def _refuse(self, status: HTTPStatus, code: str, detail: str) -> None:
        if self.transport.is_closing() or (self.cycle is not None and not self.cycle.response_complete):
            self.transport.abort()
            return
        response = problem_response(status, code, detail, {**DEFAULT_HEADERS, "Connection": "close"})
        lines = [f"HTTP/1.1 {status.value} {status.phrase}".encode()]
        lines += [name + b": " + value for name, value in response.raw_headers]
        self.transport.write(b"\r\n".join((*lines, b"", bytes(response.body))))
        self.transport.close()
        self._due_s = self.loop.time() + IDLE_S


class _TlsProtocol(SSLProtocol):
    """asyncio's TLS layer, which also reports to the registry before the handshake has finished."""

    def __init__(self, connection: Connection, context: SSLContext) -> None:
        super().__init__(
            connection.loop,
            connection,
            context,
            waiter=None,  # type: ignore[arg-type]
            server_side=True,
            ssl_handshake_timeout=HEADER_TIMEOUT_S,
        )
        self._connection = connection

    def connection_made(self, transport: Transport) -> None:  # type: ignore[override]
        self._connection.registry.begin_handshake(self._connection, transport)
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._connection.registry.leave(self._connection)
        super().connection_lost(exc)
