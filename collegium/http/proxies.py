"""Which proxy a request goes through: the one that the environment names, and none to this machine itself."""

import ipaddress
import os
from contextlib import suppress
from urllib.parse import urlsplit
from urllib.request import getproxies_environment, proxy_bypass_environment  # type: ignore[attr-defined]

PORTS = {"http": 80, "https": 443}
_LOOPBACK = ("localhost", "127.0.0.1", "::1")


def find_proxy(scheme: str, host: str, port: int) -> tuple[str, str] | None:
    """The variable that names the proxy for a server, and the proxy's address; None: there is none."""
    named = getproxies_environment()
    if _is_direct(host, named.get("no", "")) or proxy_bypass_environment(f"{host}:{port}", named):
        return None
    for kind in (scheme, "all"):
        if url := named.get(kind):
            return f"{kind.upper()}_PROXY", url if "://" in url else f"http://{url}"
    return None


def find_outbound_port(url: str) -> int | None:
    """The port that a request to an address connects to: its proxy's, or its own. None: it is no address."""
    server = urlsplit(url)
    port = server.port or PORTS.get(server.scheme)
    if port is None or (proxy := find_proxy(server.scheme, server.hostname or "", port)) is None:
        return port
    with suppress(ValueError):  # the request says what is wrong with it
        return urlsplit(proxy[1]).port or PORTS.get(urlsplit(proxy[1]).scheme)
    return None


def build_no_proxy_env(*more_hosts: str) -> dict[str, str]:
    """Variables that keep a library with a client of its own, Flower, from asking a proxy for loopback."""
    before = os.environ.get("no_proxy", os.environ.get("NO_PROXY", ""))
    hosts = dict.fromkeys(filter(None, (*map(str.strip, before.split(",")), *_LOOPBACK, *more_hosts)))
    return dict.fromkeys(("no_proxy", "NO_PROXY"), "*" if "*" in hosts else ",".join(hosts))


def _is_direct(host: str, no_proxy: str) -> bool:
    """Whether a host is this machine, or in a network of NO_PROXY: the standard library knows neither."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.rstrip(".").rpartition(".")[2] == "localhost"
    for entry in no_proxy.split(","):
        with suppress(ValueError):
            if address in ipaddress.ip_network(entry.strip(), strict=False):
                return True
    return address.is_loopback or address.is_unspecified
