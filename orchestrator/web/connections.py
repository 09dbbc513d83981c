"""The hub's connections: what each may leave half done, and who gives way when there are too many.

uvicorn waits for ever for a request that was only begun, and keeps all that is sent in place of one. Here a
head has bounds of size and time, and the rest of a body that nobody wants is not waited for.

Nobody is turned away at the door, because nobody has shown anything there yet. Whoever comes is let in, and
where there are too many, somebody else's connection ends: of the address that has too many without a good
token, or of strangers before members. So strangers never use up what members need. A client whose connection
was ended opens another one.
"""

import logging
from asyncio import AbstractEventLoop, Task, Transport
from collections import OrderedDict
from collections.abc import Iterable
from http import HTTPStatus
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Any

from starlette.types import Scope
from uvicorn.config import Config
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from contracts.api.identity import Role
from orchestrator.web.access.addresses import normalize_address
from orchestrator.web.access.principal import Principal
from orchestrator.web.header_limits import HEADERS_LIMIT_BYTES, MAX_HEADERS, URL_LIMIT_BYTES
from orchestrator.web.headers import DEFAULT_HEADERS
from orchestrator.web.problems import problem_response
from orchestrator.web.queueing import CONNECTION

HEADER_TIMEOUT_S = 10.0
"""From a request's first byte to the end of its head; also how long somebody may say nothing at first."""
IDLE_S = 15
"""How long a connection is kept after an answer, and how long the end of one may lie there unread."""
MAX_PIPELINED = 16
MAX_CONNECTIONS = 8192
MAX_PER_ADDRESS = 128
MAX_PER_PRINCIPAL: dict[Role, int] = {"admin": 2048, "coordinator": 2048, "operator": 256, "auditor": 256}
_HEAD_LIMIT_BYTES = HEADERS_LIMIT_BYTES + URL_LIMIT_BYTES
_SWEEP_INTERVAL_S = 1.0
_BEHIND_A_PROXY = "behind a proxy"
_TOO_LARGE = f"a request has at most {MAX_HEADERS} headers with {HEADERS_LIMIT_BYTES} bytes"
_errors = logging.getLogger("uvicorn.error.connections")
_errors.setLevel(logging.ERROR)


class Connections:
    """The connections of one process. How many one address has is its proxy's business, if there is one."""

    def __init__(
        self, limit: int = MAX_CONNECTIONS, trusted_proxies: Iterable[IPv4Network | IPv6Network] = ()
    ) -> None:
        self._limit = limit
        self._proxies = tuple(trusted_proxies)
        self._anonymous: OrderedDict[Connection, None] = OrderedDict()
        """Those on which nobody has shown a good token yet, oldest first."""
        self._owned: dict[str, OrderedDict[Connection, None]] = {}
        """All that count, by the network or the member whose they are, oldest first."""
        self._count = 0
        self._open: set[Connection] = set()
        self._is_watched = False

    def protocol(
        self,
        config: Config,
        server_state: ServerState,
        app_state: dict[str, Any],
        _loop: AbstractEventLoop | None = None,
    ) -> "Connection":
        """What uvicorn makes for each connection."""
        return Connection(self, config, server_state, app_state, _loop)

    def enter(self, connection: "Connection", address: str) -> None:
        """Let a new connection in; another one may have to go."""
        self._open.add(connection)
        if not self._is_watched:
            self._is_watched = True
            connection.loop.call_later(_SWEEP_INTERVAL_S, self._sweep, connection.loop)
        connection.is_from_proxy = self._is_proxy(address)
        network = _BEHIND_A_PROXY if connection.is_from_proxy else normalize_address(address)
        # Each takes two places of the proxy, which has twice as many: so it always has some for who comes.
        max_per_address = self._limit // 2 if connection.is_from_proxy else MAX_PER_ADDRESS
        if len(self._owned.get(network, ())) >= max_per_address:
            self._end(next(iter(self._owned[network])))
        elif self._count >= self._limit:
            self._end(self._choose_eviction())
        self._give(connection, network)
        self._anonymous[connection] = None

    def begin(self, connection: "Connection") -> None:
        """A request begins; over a proxy's connection each can be somebody else's."""
        if connection.is_from_proxy and connection.owner is not None:
            self._take(connection)
            self._give(connection, _BEHIND_A_PROXY)
            self._anonymous[connection] = None

    def recognise(self, connection: "Connection", principal: Principal) -> None:
        """Somebody has shown a good token on a connection."""
        if connection.owner is None or connection.owner == principal.account:
            return
        self._take(connection)
        owned = self._owned.get(principal.account, ())
        if len(owned) >= MAX_PER_PRINCIPAL[principal.role]:
            self._end(next(iter(owned)))
        self._give(connection, principal.account)

    def leave(self, connection: "Connection") -> None:
        """A connection has ended."""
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
        """The oldest of strangers; where there are none, of the member who has most."""
        if self._anonymous:
            return next(iter(self._anonymous))
        limit = max(self._owned, key=lambda owner: len(self._owned[owner]))
        return next(iter(self._owned[limit]))

    def _end(self, connection: "Connection") -> None:
        self._take(connection)
        connection.transport.abort()

    def _sweep(self, loop: AbstractEventLoop) -> None:
        """End what is overdue, as long as there is any connection."""
        now_s = loop.time()
        for connection in [each for each in self._open if each.is_overdue(now_s)]:
            connection.give_up()
        self._is_watched = bool(self._open)
        if self._is_watched:
            loop.call_later(_SWEEP_INTERVAL_S, self._sweep, loop)

    def _is_proxy(self, address: str) -> bool:
        if not self._proxies:
            return False
        try:
            parsed = ip_address(address)
        except ValueError:
            return False
        return any(parsed in network for network in self._proxies)


def recognise(scope: Scope, principal: Principal) -> None:
    """Say whose the connection of a request is; nothing happens where another server has it."""
    connection = scope.get("state", {}).get(CONNECTION)
    if connection is not None:
        connection.registry.recognise(connection, principal)


class Connection(HttpToolsProtocol):
    """uvicorn's, with bounds."""

    def __init__(self, registry: Connections, *arguments: Any) -> None:
        super().__init__(*arguments)
        # What strangers send is no event of the hub's; uvicorn would write a line for each nonsense.
        self.logger = _errors
        self.registry = registry
        self.owner: str | None = None
        """Whose it is; None when it does not count."""
        self.is_from_proxy = False
        self.is_closed = False
        self.waiting = set[Task[Any]]()
        """Requests that nothing has been done for yet."""
        self._due_s: float | None = None
        """When the next head has to be here; None while a request is at work."""
        self._unread_bytes = 0
        """What came since the parser understood something: of a head, of trailers, of a chunk's size."""
        self._is_too_large = False

    def connection_made(self, transport: Transport) -> None:  # type: ignore[override]
        """Somebody has come."""
        super().connection_made(transport)
        self._due_s = self.loop.time() + HEADER_TIMEOUT_S
        self.registry.enter(self, self.client[0] if self.client else "unknown")

    def connection_lost(self, exc: Exception | None) -> None:
        """They are gone."""
        self.registry.leave(self)
        self.is_closed = True
        for task in self.waiting:
            task.cancel()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Something came."""
        self._unread_bytes += len(data)
        super().data_received(data)
        if self._unread_bytes > _HEAD_LIMIT_BYTES and not self.transport.is_closing():
            self._is_too_large = True
            self.send_400_response("")

    def on_message_begin(self) -> None:
        """The first byte of a request."""
        super().on_message_begin()
        self.registry.begin(self)
        self._due_s = self.loop.time() + HEADER_TIMEOUT_S
        self.scope["state"][CONNECTION] = self

    def on_header(self, name: bytes, value: bytes) -> None:
        """A header, or a trailer behind the body."""
        if len(self.headers) > MAX_HEADERS:
            self._is_too_large = True
            raise ValueError("too many headers")
        super().on_header(name, value)

    def on_headers_complete(self) -> None:
        """A request that can be answered."""
        if len(self.pipeline) >= MAX_PIPELINED:
            raise ValueError("too many requests before the first was answered")
        self._due_s, self._unread_bytes = None, 0
        super().on_headers_complete()

    def on_body(self, body: bytes) -> None:
        """A piece of a body."""
        self._unread_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """The end of a body."""
        self._unread_bytes = 0
        super().on_message_complete()

    def on_response_complete(self) -> None:
        """An answer was given; what is left of its request, and the next one, have their time."""
        super().on_response_complete()
        if self.timeout_keep_alive_task is not None:
            self._due_s = self.loop.time() + IDLE_S + HEADER_TIMEOUT_S

    def send_400_response(self, msg: str) -> None:
        """Say what is wrong with a head, unless an answer is on its way already."""
        if self._is_too_large:
            self._refuse(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, "head_too_large", _TOO_LARGE)
        else:
            self._refuse(HTTPStatus.BAD_REQUEST, "bad_request", "this is no HTTP request")

    def is_overdue(self, now_s: float) -> bool:
        """Whether a head did not come in time, or nobody takes the end of what was sent."""
        if self._due_s is None and self.transport.is_closing():
            self._due_s = now_s + IDLE_S
        return self._due_s is not None and now_s >= self._due_s

    def give_up(self) -> None:
        """End what is overdue."""
        if self._unread_bytes and not self.transport.is_closing():
            detail = f"the head of the request did not come within {HEADER_TIMEOUT_S:.0f} s"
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
