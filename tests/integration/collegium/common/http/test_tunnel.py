"""Tunnels through a real proxy, and the choice between a shell's, a service's and the configured proxy."""

import os
import socket
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from collegium.common.http import proxies
from collegium.common.http.tunnel import ProxyError, open_tunnel
from tests.support.tinyproxy import CREDENTIALS, running_tinyproxy


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


@pytest.fixture
def proxy(server: socket.socket, tmp_path: Path) -> Iterator[str]:
    with running_tinyproxy(tmp_path, server.getsockname()[1]) as url:
        yield url


def test_tunnel_carries_bytes_in_both_directions(server: socket.socket, proxy: str) -> None:
    with open_tunnel(proxy.replace("-", "%2D"), *server.getsockname(), 30) as near, server.accept()[0] as far:
        near.sendall(b"\x16")
        far.sendall(far.recv(1) * 2)
        assert near.recv(2) == b"\x16\x16"


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        (f"{CREDENTIALS}@", "", "407"),
        ("correct", "wrong", "40[17]"),
        ("", "", "403"),
        ("http", "socks5", "URL"),
    ],
)
def test_failure_names_its_cause_but_not_the_password(proxy: str, old: str, new: str, cause: str) -> None:
    with pytest.raises(ProxyError, match=cause) as raised:
        open_tunnel(proxy.replace(old, new), "127.0.0.1", 22, 30)
    assert "horse" not in str(raised.value)


@patch.dict(os.environ, clear=True)
def test_setting_overrides_the_service_which_overrides_the_shell(tmp_path: Path) -> None:
    proxies.record_service_proxy(tmp_path)
    os.environ |= {"ALL_PROXY": "shell:3128", "NO_PROXY": "a.example, b.example"}
    assert proxies.read_proxy_settings() == {
        "proxy_url": "http://shell:3128",
        "no_proxy": ["a.example", "b.example"],
    }
    proxies.adopt_service_proxy(tmp_path)
    assert proxies.find_proxy("https", "fl.example", 443) is None
    proxies.apply_proxy_settings("http://setting:3128", [".lan"])
    assert proxies.find_proxy("https", "a.example", 443) == ("HTTPS_PROXY", "http://setting:3128")
    assert proxies.find_proxy("https", "fl.lan", 443) is None
