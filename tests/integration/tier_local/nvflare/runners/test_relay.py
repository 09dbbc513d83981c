"""A sandboxed site reaches its server through the supervisor, which passes a real proxy for it."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from collegium.common.system.sandbox import Sandbox
from tests.support.tinyproxy import running_tinyproxy
from tier_local.nvflare.provisioning import connection
from tier_local.nvflare.provisioning.kit import Kit, KitRole

SITE = """
import os
from tier_local.nvflare.provisioning import connection
try:
    connection._open_relayed_socket(os.environ[connection.RELAY_VARIABLE]).sendall(b"hello")
except connection.ConnectionFailedError as error:
    print(error.code)
"""


@pytest.mark.parametrize("password", ["correct", "wrong"])
def test_site_needs_neither_the_proxy_nor_its_password(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, password: str
) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        running_tinyproxy(tmp_path, server.getsockname()[1]) as url,
        connection.relay_to_server(Kit(tmp_path, KitRole.SITE, "one")) as environment,
    ):
        monkeypatch.setattr(Kit, "server_address", lambda _: server.getsockname())
        # The environment's proxy is never used for loopback.
        monkeypatch.setattr(connection, "find_proxy", lambda *_: ("", url.replace("correct", password)))
        command = Sandbox(loopback_only=True).command([sys.executable, "-c", SITE])
        output = subprocess.check_output(command, env=environment, text=True, timeout=120)
        assert output.strip() == ("" if password == "correct" else "proxy_failed")
        if not output:
            server.settimeout(30)
            with server.accept()[0] as accepted:
                assert accepted.recv(5) == b"hello"
