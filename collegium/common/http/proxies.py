"""Proxy selection from the standard environment variables, which a settings file can override.

Loopback addresses are never proxied.
"""

import ipaddress
import json
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit
from urllib.request import getproxies_environment, proxy_bypass_environment  # type: ignore[attr-defined]

from pydantic import AfterValidator

from collegium.common.system.files import atomic_write

PORTS = {"http": 80, "https": 443}
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_VARIABLES = ("http_proxy", "https_proxy", "all_proxy", "no_proxy")
_SERVICE_FILE = "service-proxy.json"


def check_proxy_url(url: str) -> str:
    """Return a proxy's URL if it is valid. The ``ValueError`` omits it, as it may hold a password."""
    with suppress(ValueError):
        parts = urlsplit(url)
        is_bare = parts.path in ("", "/") and not parts.query and not parts.fragment
        if parts.scheme == "http" and parts.hostname and parts.port != 0 and is_bare and " " not in url:
            return url
    raise ValueError(
        "must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with the password URL-encoded"
    )


ProxyUrl = Annotated[str, AfterValidator(check_proxy_url)]


def apply_proxy_settings(proxy_url: str | None, no_proxy: Sequence[str] = ()) -> None:
    """Put a machine's proxy settings into the environment. A ``proxy_url`` replaces all proxy variables."""
    if proxy_url is not None:
        _replace_variables({"https_proxy": proxy_url})
    if proxy_url is not None or no_proxy:
        os.environ.update(build_no_proxy_env(*no_proxy))


def read_proxy_settings() -> dict[str, object]:
    """Return the settings that give a service this shell's HTTP proxy, which systemd would not pass on."""
    variables = getproxies_environment()
    if not (url := variables.get("https") or variables.get("all")):
        return {}
    hosts = [host.strip() for host in variables.get("no", "").split(",") if host.strip()]
    return {"proxy_url": url if "://" in url else f"http://{url}", "no_proxy": hosts}


def record_service_proxy(folder: Path) -> None:
    """Store the proxy variables of a starting service in its folder, for ``adopt_service_proxy``."""
    variables = {f"{kind}_proxy": value for kind, value in getproxies_environment().items()}
    atomic_write(folder / _SERVICE_FILE, json.dumps(variables).encode(), is_private=True)


def adopt_service_proxy(folder: Path) -> None:
    """Use the proxy variables with which the service in ``folder`` last started, if it ever did.

    A check from an operator's shell then connects in the same way as the service.
    """
    with suppress(FileNotFoundError):
        _replace_variables(json.loads((folder / _SERVICE_FILE).read_bytes()))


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


def _replace_variables(values: dict[str, str]) -> None:
    for name in _VARIABLES:
        for spelling in (name, name.upper()):
            os.environ.pop(spelling, None)
            if name in values:
                os.environ[spelling] = values[name]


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
