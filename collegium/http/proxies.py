"""Proxy selection from the standard environment variables. Loopback addresses are never proxied."""

import ipaddress
import os
from contextlib import suppress
from urllib.parse import urlsplit
from urllib.request import getproxies_environment, proxy_bypass_environment  # type: ignore[attr-defined]

PORTS = {"http": 80, "https": 443}
_LOOPBACK = ("localhost", "127.0.0.1", "::1")


def find_proxy(scheme: str, host: str, port: int) -> tuple[str, str] | None:
    """Return the environment variable and the URL of the proxy for a server, or None to connect directly.

    Args:
        scheme: "http" or "https".
        host: The server's host name or IP address.
        port: The server's port.
    """
    named = getproxies_environment()
    if _is_direct(host, named.get("no", "")) or proxy_bypass_environment(f"{host}:{port}", named):
        return None
    for kind in (scheme, "all"):
        if url := named.get(kind):
            return f"{kind.upper()}_PROXY", url if "://" in url else f"http://{url}"
    return None


def find_outbound_port(url: str) -> int | None:
    """Return the TCP port that a request to ``url`` connects to: the proxy's if any, else the server's.

    Returns None if the port cannot be determined, because a scheme is unknown or the proxy's URL is invalid.
    """
    server = urlsplit(url)
    port = server.port or PORTS.get(server.scheme)
    if port is None or (proxy := find_proxy(server.scheme, server.hostname or "", port)) is None:
        return port
    with suppress(ValueError):  # the request itself will report the invalid proxy
        return urlsplit(proxy[1]).port or PORTS.get(urlsplit(proxy[1]).scheme)
    return None


def build_no_proxy_env(*more_hosts: str) -> dict[str, str]:
    """Return ``NO_PROXY`` variables that add loopback and ``more_hosts``, for libraries such as Flower."""
    before = os.environ.get("no_proxy", os.environ.get("NO_PROXY", ""))
    hosts = dict.fromkeys(filter(None, (*map(str.strip, before.split(",")), *_LOOPBACK, *more_hosts)))
    return dict.fromkeys(("no_proxy", "NO_PROXY"), "*" if "*" in hosts else ",".join(hosts))


def _is_direct(host: str, no_proxy: str) -> bool:
    """Return whether a host is local or in a CIDR range of ``NO_PROXY``; urllib checks neither."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.rstrip(".").rpartition(".")[2] == "localhost"
    for entry in no_proxy.split(","):
        with suppress(ValueError):
            if address in ipaddress.ip_network(entry.strip(), strict=False):
                return True
    return address.is_loopback or address.is_unspecified
