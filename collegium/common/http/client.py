"""The HTTP client of hub, round coordinator, node, CLI and verifier.

It follows no redirects. Connection errors carry a one-sentence message with a remedy. The message names host
and port but never the rest of the URL, which may contain an API key.
"""

import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

import httpcore
import httpx

from collegium.common.http.ca_bundle import CaBundleError, describe_certificate_error, load_ssl_context
from collegium.common.http.deadline import DeadlineBackend
from collegium.common.http.proxies import PORTS, find_proxy
from contracts.sanitize import sanitize_excerpt

UNCOMPRESSED = {"Accept-Encoding": "identity"}
"""Request header that tells the server not to compress its response."""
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
    """Return an ``httpx.Client`` that uses this machine's proxy settings and trusted CAs.

    Args:
        base_url: The prefix of relative request URLs.
        timeout_s: The timeout of each socket operation. Use ``deadline`` to limit a whole request.
        headers: Headers to send with every request.
        transport: A transport to use instead of the default ``Transport``.
    """
    return httpx.Client(
        base_url=base_url,
        headers=headers,
        timeout=timeout_s,
        trust_env=False,
        transport=transport or Transport(),
    )


def uncompressed_chunks(response: httpx.Response) -> Iterator[bytes]:
    """Yield an untrusted response's body in chunks. Raises ``httpx.DecodingError`` if compressed."""
    require_uncompressed(response)
    yield from response.iter_raw()


def require_uncompressed(response: httpx.Response) -> None:
    """Reject a compressed response, which could expand a thousandfold before its size can be checked.

    Raises:
        httpx.DecodingError: The response has a content encoding.
    """
    if response.headers.get("Content-Encoding", "").strip().lower() not in ("", "identity"):
        raise httpx.DecodingError("the response is compressed, although that was not requested")


@dataclass(frozen=True)
class _Route:
    """The connection pool for one server, with labels of server and proxy for error messages."""

    pool: httpcore.ConnectionPool
    server: str
    proxy: str | None
    ca_source: str | None


class Transport(httpx.BaseTransport):
    """httpx transport that honours proxy variables, trusted CAs and ``deadline``.

    Proxy and CA settings are read once per server.

    Args:
        ssl_context: A context that verifies servers instead of this machine's trusted CAs.
        ca_source: Names the file from which that context's CAs come, for error messages.
    """

    def __init__(self, ssl_context: ssl.SSLContext | None = None, ca_source: str | None = None) -> None:
        self._context, self._ca_source = ssl_context, ca_source
        self._routes: dict[tuple[str, bytes], _Route] = {}

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request, through the configured proxy if any, and return the response with its body unread.

        Raises:
            httpx.TransportError: The request failed. The message omits the URL's path, which may hold an API
                key.
        """
        url = request.url
        if (origin := (url.scheme, url.netloc)) not in self._routes:
            self._routes.setdefault(origin, _route_to(url, self._context, self._ca_source))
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
        body = _Body(response, route)
        return httpx.Response(
            response.status, headers=response.headers, stream=body, extensions=response.extensions
        )

    def close(self) -> None:
        """Close all connections."""
        for route in self._routes.values():
            route.pool.close()


class _Body(httpx.SyncByteStream):
    def __init__(self, response: httpcore.Response, route: _Route) -> None:
        self._response, self._route = response, route

    def __iter__(self) -> Iterator[bytes]:
        with _translate_errors(self._route):
            yield from self._response.iter_stream()

    def close(self) -> None:
        self._response.close()


def _route_to(url: httpx.URL, own: ssl.SSLContext | None, ca_source: str | None) -> _Route:
    if url.scheme not in PORTS or not url.raw_host:
        raise httpx.UnsupportedProtocol("the URL must begin with http:// or https:// and a host")
    named = find_proxy(url.scheme, url.raw_host.decode(), url.port or PORTS[url.scheme])
    try:
        proxy, proxy_label = (None, None) if named is None else _proxy(*named)
        context = (own or load_ssl_context()) if url.scheme == "https" else None
    except CaBundleError as error:
        raise httpx.ConnectError(str(error)) from error
    pool = httpcore.ConnectionPool(
        context, proxy, _MAX_CONNECTIONS, keepalive_expiry=_IDLE_S, network_backend=DeadlineBackend()
    )
    return _Route(pool, url.netloc.decode(), proxy_label, ca_source)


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
        # Drop the cause: a non-HTTP response may echo the URL, including its API key.
        raise kind(_describe_error(route, error)) from None


def _describe_error(route: _Route, error: Exception) -> str:
    server, proxy = route.server, route.proxy
    cause = error.args[0] if error.args else error
    if isinstance(cause, ssl.SSLCertVerificationError):
        return describe_certificate_error(server, cause, route.ca_source)
    if isinstance(cause, ssl.SSLError) and isinstance(error, httpcore.ConnectError):
        return f"the TLS handshake failed with {server} ({cause.reason}); check that its port speaks https"
    reason = sanitize_excerpt(getattr(cause, "strerror", None) or str(cause))
    around = "or add the server's host to NO_PROXY"
    if isinstance(error, httpcore.ProxyError):
        remedy = (
            "add user and password to the proxy URL"
            if reason.startswith("407")
            else "have the proxy allow it"
        )
        return f"{proxy} does not connect to {server} ({reason}); {remedy}, {around}"
    if isinstance(error, (httpcore.ConnectError, httpcore.ConnectTimeout, UnicodeError)):
        if proxy:
            return f"{proxy} cannot connect to {server} ({reason}); correct that variable, {around}"
        machine = socket.gethostname()
        return (
            f"{machine} cannot connect to {server} ({reason}); check the URL, and that the server is running"
        )
    through = f" through {proxy}" if proxy else ""
    if isinstance(error, httpcore.TimeoutException):
        return f"the response of {server}{through} timed out"
    if isinstance(error, httpcore.LocalProtocolError):
        return f"the request to {server} cannot be sent: a header, such as a token, has an invalid character"
    return f"the response of {server}{through} was cut off, or is not HTTP"
