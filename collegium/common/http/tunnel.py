"""TCP tunnels through an HTTP proxy (``CONNECT``, RFC 9110, 9.3.6), for protocols other than HTTP."""

import base64
import http.client
import re
import socket
from contextlib import closing
from http import HTTPStatus
from urllib.parse import unquote, urlsplit

from collegium.common.http.proxies import PORTS, check_proxy_url


class ProxyError(OSError):
    """A proxy is misconfigured, is unreachable or refuses a tunnel. The message has no credentials."""


def open_tunnel(proxy_url: str, host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a socket that is connected to a server through an HTTP proxy.

    Args:
        proxy_url: ``http://[USER:PASSWORD@]HOST[:PORT]``. Credentials are sent by Basic authentication.
        host: The server's name. The proxy resolves it.
        port: The server's port.
        timeout_s: The timeout of each socket operation.

    Raises:
        ProxyError: The tunnel cannot be opened.
    """
    try:
        url = urlsplit(check_proxy_url(proxy_url))
    except ValueError as error:
        raise ProxyError(f"the proxy's URL {error}; to connect directly, add {host} to no_proxy") from None
    address, server = (url.hostname or "", url.port or PORTS["http"]), f"{host}:{port}"
    headers = {"Host": server}
    if url.username is not None:
        credentials = f"{unquote(url.username)}:{unquote(url.password or '')}"
        headers["Proxy-Authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
    with closing(http.client.HTTPConnection(*address, timeout=timeout_s)) as connection:
        connection.set_tunnel(host, port, headers)
        try:
            connection.connect()
        except (OSError, http.client.HTTPException) as error:
            reason = _describe_failure(error, server, has_credentials=url.username is not None)
            raise ProxyError(f"the proxy {address[0]}:{address[1]} {reason}") from error
        tunnel: socket.socket = connection.sock.dup()
    return tunnel


def _describe_failure(error: Exception, server: str, *, has_credentials: bool) -> str:
    if isinstance(error, http.client.HTTPException):
        return "sent no valid HTTP response"
    # http.client reports the status only in its message.
    if (refusal := re.match(r"Tunnel connection failed: (\d+)", str(error))) is None:
        return f"does not respond to the request for {server} ({error})"
    match status := int(refusal[1]):
        # Tinyproxy reports a wrong password as 401.
        case HTTPStatus.UNAUTHORIZED | HTTPStatus.PROXY_AUTHENTICATION_REQUIRED if has_credentials:
            return f"rejects the user and password ({status}): it must accept them by Basic authentication"
        case HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
            return f"requires authentication ({status}): write its URL as http://USER:PASSWORD@HOST:PORT"
        case HTTPStatus.FORBIDDEN:
            return f"forbids the connection ({status}): ask its admin to allow CONNECT to {server}"
    return f"cannot connect to {server} ({status})"
