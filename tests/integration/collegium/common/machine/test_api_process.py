"""The API as a real process: TLS, silent clients, its sandbox, and the uploads that a killed process left."""

import select
import socket
import ssl
import subprocess
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import httpx

from collegium.common.machine.api.tokens import Scope
from collegium.common.system.api_settings import build_api_command
from collegium.common.web.connections import MAX_HANDSHAKES
from deploy.consortium.deployed.ports import reserve_port
from tests.support.certificates import self_signed
from tests.support.flower_rig import until
from tests.support.node_settings import set_settings, write_hospital_settings
from tests.support.operator_api import authorize


def test_api_serves_tls_and_cannot_read_outside_its_folder(tmp_path: Path) -> None:
    home, port = tmp_path / "site", reserve_port()
    for folder in (home / "state", tmp_path / "other"):
        folder.mkdir(parents=True)
        (folder / "site.log").write_text("a line")
    certificate, _ = self_signed(tmp_path)
    api = {"port": port, "certificate_file": "../certificate.pem", "key_file": "../key.pem"}
    file = write_hospital_settings(home, api=api)
    (leftover := home / "api/tmp/upload").parent.mkdir(parents=True)
    leftover.touch()
    tls = ssl.create_default_context(cafile=certificate)
    client = httpx.Client(
        base_url=f"https://localhost:{port}",
        headers=authorize(file, Scope.READ),
        verify=tls,
        trust_env=False,
        timeout=60,
    )

    def responds() -> bool:
        assert process.poll() is None
        with suppress(httpx.ConnectError):
            return client.get("/healthz").is_success
        return False

    with client, subprocess.Popen(build_api_command("tier_local.hospital.api", file)) as process:
        try:
            until(responds, 120, "the API")
            assert not leftover.exists()
            for path in ("/", "/console/console.js", "/console/dashboard.css"):
                assert client.get(path).is_success, path
            with ExitStack() as silent:
                connect = partial(socket.create_connection, ("127.0.0.1", port), timeout=60)
                other_address = silent.enter_context(connect(source_address=("127.0.0.2", 0)))
                before_handshake = [silent.enter_context(connect()) for _ in range(MAX_HANDSHAKES + 20)]
                select.select(before_handshake, [], [], 60)
                tls.wrap_socket(other_address, server_hostname="localhost").close()
                for _ in range(250):
                    silent.enter_context(tls.wrap_socket(connect(), server_hostname="localhost"))
                closed, _, _ = select.select(before_handshake, [], [], 0)
                assert len(closed) >= 20
                assert client.get("/v1/log").json() == {"lines": ["a line"]}
            (home / "state").rename(home / "old")
            (home / "state").symlink_to(tmp_path / "other")
            assert "Permission denied" in client.get("/v1/log").json()["detail"]
            # Its supervisor restarts it with the new settings.
            set_settings(file, threads=2)
            process.wait(60)
        finally:
            process.kill()
