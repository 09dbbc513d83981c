"""Proxy and private CA support in all of Collegium's HTTP clients."""

import re
import select
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest

from collegium.client.session import Session
from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError
from collegium.common.http.ca_bundle import CA_VARIABLE, ca_bundle_path, load_ssl_context
from collegium.common.http.client import Transport
from collegium.common.http.proxies import build_no_proxy_env, find_outbound_port, find_proxy
from collegium.common.hub_errors import HubUnavailableError
from collegium.common.system.sandbox import Sandbox
from collegium.verify.artifact_source import HttpSource
from collegium.verify.errors import ArtifactSourceError
from tests.support.certificates import self_signed

DEAD = "http://me:password@127.0.0.1:9"
NAME = "hub.example"
"""A host name that only the proxy can resolve."""
BODY = b'{"id": 1, "result": "0x7"}'
LOGIN = "Basic bWU6cGFzc3dvcmQ="
FAILURES = (HubUnavailableError, ChainError, ArtifactSourceError)
Requester = Callable[[str], object]
CLIENTS: dict[str, Requester] = {
    "the hub's API": lambda url: Session(url, None).get("/"),
    "the chain": lambda url: Rpc(url).request("eth_chainId"),
    "artifacts": lambda url: HttpSource(url).read("0x00", max_bytes=100),
}
EVERY_CLIENT = pytest.mark.parametrize("ask", CLIENTS.values(), ids=CLIENTS)


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "https_proxy", "all_proxy", "no_proxy", CA_VARIABLE):
        for spelled in (name, name.upper()):
            monkeypatch.delenv(spelled, raising=False)


class Server(BaseHTTPRequestHandler):
    """Returns the same response to every request."""

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(BODY)

    do_POST = do_GET

    def handle(self) -> None:
        with suppress(OSError):
            super().handle()

    def log_message(self, *arguments: object) -> None:
        """Suppress logging."""


class Proxy(Server):
    """A proxy that requires a password and resolves every host name to this machine."""

    def do_CONNECT(self) -> None:
        self.send_response(200 if self.headers["Proxy-Authorization"] == LOGIN else 407)
        self.end_headers()
        with socket.create_connection(("127.0.0.1", int(self.path.rpartition(":")[2]))) as server:
            other = {server: self.connection, self.connection: server}
            while (ready := select.select([*other], [], [], 60)[0]) and (data := ready[0].recv(1 << 16)):
                other[ready[0]].sendall(data)


@contextmanager
def serving(handler: type[Server] = Server, files: tuple[Path, Path] | None = None) -> Iterator[int]:
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    if files is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*files)
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield server.server_port
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def error_message(requester: Requester, url: str) -> str:
    with pytest.raises(FAILURES) as failure:
        requester(url)
    assert "password@" not in str(failure.value)
    return str(failure.value)


@EVERY_CLIENT
def test_dead_proxy_is_named_in_the_error_and_bypassed_for_loopback(
    ask: Requester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HTTP_PROXY", DEAD)
    with serving() as port:
        for host in ("127.0.0.1", "localhost"):
            assert ask(f"http://{host}:{port}")
    assert re.search(r"127\.0\.0\.1:9 .*HTTP_PROXY.*NO_PROXY", error_message(ask, f"http://{NAME}"))
    monkeypatch.setenv("HTTP_PROXY", "socks5://127.0.0.1:9")
    assert "http://HOST:PORT" in error_message(ask, f"http://{NAME}")


@EVERY_CLIENT
def test_private_ca_works_through_a_proxy(
    ask: Requester, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = self_signed(tmp_path, NAME)
    with serving(files=files) as port, serving(Proxy) as proxy:
        url = f"https://{NAME}:{port}"
        monkeypatch.setenv("https_proxy", f"127.0.0.1:{proxy}")
        assert "user and password" in error_message(ask, url)
        monkeypatch.setenv("https_proxy", f"http://me:password@127.0.0.1:{proxy}")
        assert re.search(f"of {NAME}:{port} .*CA.* in {CA_VARIABLE}", error_message(ask, url))
        monkeypatch.setenv(CA_VARIABLE, str(files[0]))
        assert ask(url)
        assert "another name" in error_message(ask, f"https://other.example:{port}")


@pytest.mark.parametrize(("days", "fragment"), [(-2, "has expired;"), (2, "not valid yet")])
def test_certificate_validity_error_mentions_the_local_clock(
    days: int, fragment: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = self_signed(tmp_path, clock_offset=timedelta(days=days))
    monkeypatch.setenv(CA_VARIABLE, str(files[0]))
    with serving(files=files) as port:
        message = error_message(CLIENTS["the chain"], f"https://localhost:{port}")
    assert fragment in message
    assert f"the clock of {socket.gethostname()}, which shows" in message


def test_error_names_the_ca_file_that_the_connection_uses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = self_signed(tmp_path)
    monkeypatch.setenv(CA_VARIABLE, str(files[0]))
    transport = Transport(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "hub_ca_file")
    with serving(files=files) as port, transport, pytest.raises(httpx.ConnectError, match=r"hub_ca_file$"):
        transport.handle_request(httpx.Request("GET", f"https://localhost:{port}"))


def test_invalid_ca_file_is_named_in_the_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _, key = self_signed(tmp_path)
    for file, why in ((key, "holds no certificate"), (tmp_path / "none.pem", "No such file")):
        monkeypatch.setenv(CA_VARIABLE, str(file))
        message = error_message(CLIENTS["the chain"], "https://127.0.0.1:9")
        assert str(file) in message
        assert why in message


def test_private_ca_is_added_to_the_system_cas(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in ("SSL_CERT_FILE", CA_VARIABLE):
        (tmp_path / variable).mkdir()
        monkeypatch.setenv(variable, str(self_signed(tmp_path / variable, variable)[0]))
    for context in (load_ssl_context(), ssl.create_default_context(cafile=ca_bundle_path())):
        assert context.cert_store_stats()["x509"] == 2


def test_sandboxed_process_can_read_the_ca_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    certificate, key = self_signed(tmp_path)
    monkeypatch.setenv(CA_VARIABLE, str(certificate))
    for file, exit_code in ((certificate, 0), (key, 1)):
        command = Sandbox().command([sys.executable, "-c", f"open({str(file)!r})"])
        assert subprocess.run(command, capture_output=True, check=False).returncode == exit_code


def test_no_proxy_accepts_host_names_and_cidr_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ALL_PROXY", "proxy.example:3128")
    monkeypatch.setenv("NO_PROXY", ".hospital.example, 10.0.0.0/8")
    hosts = ("hub.hospital.example", "10.1.2.3", "127.0.0.2", "::1", "11.1.2.3", "localhost.example")
    assert [host for host in hosts if find_proxy("https", host, 443)] == ["11.1.2.3", "localhost.example"]
    # A coordinator's sandbox allows connections to this port only.
    assert [find_outbound_port(f"https://{host}") for host in ("10.1.2.3", NAME)] == [443, 3128]


def test_flower_client_bypasses_the_proxy_for_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", DEAD)
    monkeypatch.setenv("no_proxy", "hospital.example")
    with serving() as port:
        with pytest.raises(httpx.ConnectError):
            httpx.get(f"http://127.0.0.1:{port}")
        for name, value in build_no_proxy_env().items():
            assert value.startswith("hospital.example,")
            monkeypatch.setenv(name, value)
        assert httpx.get(f"http://127.0.0.1:{port}").is_success
