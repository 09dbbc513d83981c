"""The HTTP client of hub, coordinator, node, commands and verifier.

It follows no redirect. Where a server cannot be reached, the text of httpx's error is one sentence with the
remedy. It names host and port, never the rest of an address: that may hold a key.
"""

import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial

import httpcore
import httpx

from collegium.http.ca_bundle import CaBundleError, describe_certificate_error, load_ssl_context
from collegium.http.deadline import DeadlineBackend
from collegium.http.proxies import PORTS, find_proxy
from contracts.sanitize import sanitize_excerpt

UNCOMPRESSED = {"Accept-Encoding": "identity"}
"""What a request says, so that an honest server does not compress."""
_IDLE_S = 5.0
_MAX_CONNECTIONS = 100
_FAILURES = (httpcore.TimeoutException, httpcore.NetworkError, httpcore.ProtocolError, httpcore.ProxyError)


def open_client(
    base_url: str = "",
    *,
    timeout_s: float,
    headers: Mapping[str, str] | None = None,
    transport: httpx.BaseTransport | None = None,
) -> httpx.Client:
    """A client; ``timeout_s`` is for each silence (``deadline`` bounds a whole exchange)."""
    return httpx.Client(
        base_url=base_url,
        headers=headers,
        timeout=timeout_s,
        trust_env=False,
        transport=transport or Transport(),
    )


def uncompressed_chunks(response: httpx.Response) -> Iterator[bytes]:
    """The body of an answer that is not trusted, piece by piece. Errors as ``require_uncompressed``."""
    require_uncompressed(response)
    yield from response.iter_raw()


def require_uncompressed(response: httpx.Response) -> None:
    """What is compressed grows a thousandfold when it is read, all of it before a size can be checked.

    Raises:
        httpx.DecodingError: it is compressed.
    """
    if response.headers.get("Content-Encoding", "").strip().lower() not in ("", "identity"):
        raise httpx.DecodingError("it answered with compressed data, which was not asked for")


@dataclass(frozen=True)
class _Route:
    """The connections to one server; ``proxy`` is the one on the way, as a sentence names it."""

    pool: httpcore.ConnectionPool
    server: str
    proxy: str | None


class Transport(httpx.BaseTransport):
    """Connections by this machine's proxies and authorities, which are looked at once for each server."""

    def __init__(self, ssl_context: ssl.SSLContext | None = None) -> None:
        """With ``ssl_context``, its authorities are believed in place of this machine's."""
        self._context = ssl_context
        self._routes: dict[tuple[str, bytes], _Route] = {}

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """The answer, before its body is read. Raises httpx.TransportError."""
        url = request.url
        if (origin := (url.scheme, url.netloc)) not in self._routes:
            self._routes.setdefault(origin, _route_to(url, self._context))
        route = self._routes[origin]
        core_request = httpcore.Request(
            request.method,
            httpcore.URL(scheme=url.raw_scheme, host=url.raw_host, port=url.port, target=url.raw_path),
            headers=request.headers.raw,
            content=request.stream,
            extensions=request.extensions,
        )
        with _translate_errors(route):
            response = route.pool.handle_request(core_request)
            if route.proxy and response.status == httpx.codes.PROXY_AUTHENTICATION_REQUIRED:
                response.close()
                raise httpcore.ProxyError("407 Proxy Authentication Required")
        body = _Body(response, partial(_translate_errors, route))
        return httpx.Response(
            response.status, headers=response.headers, stream=body, extensions=response.extensions
        )

    def close(self) -> None:
        """Let go of the connections."""
        for route in self._routes.values():
            route.pool.close()


class _Body(httpx.SyncByteStream):
    def __init__(
        self, response: httpcore.Response, translate_errors: Callable[[], AbstractContextManager[None]]
    ) -> None:
        self._response, self._translate_errors = response, translate_errors

    def __iter__(self) -> Iterator[bytes]:
        with self._translate_errors():
            yield from self._response.iter_stream()

    def close(self) -> None:
        self._response.close()


def _route_to(url: httpx.URL, own: ssl.SSLContext | None) -> _Route:
    if url.scheme not in PORTS or not url.raw_host:
        raise httpx.UnsupportedProtocol("the address must begin with http:// or https:// and a host")
    named = find_proxy(url.scheme, url.raw_host.decode(), url.port or PORTS[url.scheme])
    try:
        proxy, proxy_label = (None, None) if named is None else _proxy(*named)
        context = (own or load_ssl_context()) if url.scheme == "https" else None
    except CaBundleError as error:
        raise httpx.ConnectError(str(error)) from error
    pool = httpcore.ConnectionPool(
        context, proxy, _MAX_CONNECTIONS, keepalive_expiry=_IDLE_S, network_backend=DeadlineBackend()
    )
    return _Route(pool, url.netloc.decode(), proxy_label)


def _proxy(variable: str, address: str) -> tuple[httpcore.Proxy, str]:
    where = f"{variable} on {socket.gethostname()}"
    try:
        proxy = httpx.Proxy(address)
    except (httpx.InvalidURL, ValueError):
        proxy = None
    if proxy is None or proxy.url.scheme not in PORTS:
        raise httpx.ProxyError(f"{where} names no HTTP proxy; write it as http://HOST:PORT")
    context = load_ssl_context() if proxy.url.scheme == "https" else None
    return (
        httpcore.Proxy(str(proxy.url), proxy.raw_auth, ssl_context=context),
        f"the proxy {proxy.url.netloc.decode()} ({where})",
    )


@contextmanager
def _translate_errors(route: _Route) -> Iterator[None]:
    try:
        yield
    except (*_FAILURES, UnicodeError) as error:
        kind = getattr(httpx, type(error).__name__, httpx.ConnectError)
        # Without its cause: what a server sent in place of HTTP may repeat the address, key and all.
        raise kind(_describe_error(route, error)) from None


def _describe_error(route: _Route, error: Exception) -> str:
    server, proxy = route.server, route.proxy
    cause = error.args[0] if error.args else error
    if isinstance(cause, ssl.SSLCertVerificationError):
        return describe_certificate_error(server, cause)
    if isinstance(cause, ssl.SSLError) and isinstance(error, httpcore.ConnectError):
        return f"there is no TLS connection to {server} ({cause.reason}); check that its port speaks https"
    reason = sanitize_excerpt(getattr(cause, "strerror", None) or str(cause))
    around = "or name the server's host in NO_PROXY"
    if isinstance(error, httpcore.ProxyError):
        remedy = (
            "write user and password into its address"
            if reason.startswith("407")
            else "have it allowed there"
        )
        return f"{proxy} does not connect to {server} ({reason}); {remedy}, {around}"
    if isinstance(error, (httpcore.ConnectError, httpcore.ConnectTimeout, UnicodeError)):
        if proxy:
            return f"{proxy} gives no connection to {server} ({reason}); correct that variable, {around}"
        machine = socket.gethostname()
        return f"{machine} gets no connection to {server} ({reason}); check the address, and that the server runs"
    through = f" through {proxy}" if proxy else ""
    if isinstance(error, httpcore.TimeoutException):
        return f"the answer of {server}{through} timed out"
    if isinstance(error, httpcore.LocalProtocolError):
        return f"the request to {server} cannot be sent: a header, such as a token, has a wrong character"
    return f"the answer of {server}{through} broke off, or is no HTTP"
