"""Hostile and broken clients against a hub process: it rejects them and stays responsive."""

import os
import select
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from contracts.digests import sha256_digest
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.artifacts.uploads import MAX_PER_PRINCIPAL
from orchestrator.common.clock import SystemClock
from orchestrator.database import connect_database
from orchestrator.identity.tokens import TokenService
from tests.support.databases import new_database
from tests.support.orchestrator_double_rig import DEPLOYMENT

COLLEGIUM = Path(sys.executable).with_name("collegium")
DEADLINE_S = 60.0
COMMITS = "/v1/tasks/1/rounds/1/commits"
JSON = {"Content-Type": "application/json"}
LEVELS = 400_000
SLOW_UPLOADS = 45
"""More than the API has threads."""


@dataclass
class Server:
    """``collegium hub start --only api`` as a process of its own."""

    process: subprocess.Popen[bytes]
    anonymous: httpx.Client
    coordinator: httpx.Client


def eventually(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s, "it did not happen in time"
        time.sleep(0.02)


def is_responsive(server: Server) -> bool:
    try:
        return server.anonymous.get("/healthz").status_code == 200
    except httpx.TransportError:
        assert server.process.poll() is None, f"the hub ended with {server.process.returncode}"
        return False


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    folder = tmp_path_factory.mktemp("hub")
    database_url = new_database(folder)
    database = connect_database(database_url)
    token = TokenService(database, SystemClock()).issue("coordinator", "coordinator")
    database.close()
    (folder / "deployment.json").write_bytes(DEPLOYMENT.to_json())
    port = reserve_port()
    environment = os.environ | {
        "COLLEGIUM_MODE": "development",
        "COLLEGIUM_DATABASE_URL": database_url,
        "COLLEGIUM_ARTIFACT_FOLDER": str(folder / "artifacts"),
        "COLLEGIUM_DEPLOYMENT_FILE": str(folder / "deployment.json"),
        "COLLEGIUM_PORT": str(port),
    }
    url = f"http://127.0.0.1:{port}"
    with (
        (folder / "serve.log").open("wb") as log,
        subprocess.Popen(
            [COLLEGIUM, "hub", "start", "--only=api"], env=environment, stdout=log, stderr=log
        ) as process,
        httpx.Client(base_url=url, timeout=DEADLINE_S) as anonymous,
        httpx.Client(
            base_url=url, timeout=DEADLINE_S, headers={"Authorization": f"Bearer {token}"}
        ) as coordinator,
    ):
        running = Server(process, anonymous, coordinator)
        try:
            eventually(lambda: is_responsive(running))
            yield running
        finally:
            process.kill()


@pytest.mark.parametrize("body", [b"[" * LEVELS, b"[" * LEVELS + b"]" * LEVELS, b'{"a":' * (LEVELS // 4)])
def test_deeply_nested_json_does_not_crash_the_process(server: Server, body: bytes) -> None:
    assert server.anonymous.post(COMMITS, content=body, headers=JSON).status_code == 401
    assert server.coordinator.post(COMMITS, content=body, headers=JSON).status_code in (400, 422)
    assert is_responsive(server)
    assert server.process.poll() is None


def test_slow_uploads_do_not_keep_others_waiting(server: Server) -> None:
    address = (server.anonymous.base_url.host, server.anonymous.base_url.port)
    token = server.coordinator.headers["Authorization"]
    with ExitStack() as stack:
        slow = [stack.enter_context(socket.create_connection(address)) for _ in range(SLOW_UPLOADS)]
        for number, connection in enumerate(slow):
            path = f"/v1/artifacts/0x{number:064x}"
            head = f"PUT {path} HTTP/1.1\r\nHost: hub\r\nAuthorization: {token}\r\nContent-Length: 1000000"
            connection.sendall(f"{head}\r\n\r\nx".encode())
        # Uploads over the concurrency limit are rejected; the others then hold their slots.
        eventually(lambda: len(readable(slow)) >= SLOW_UPLOADS - MAX_PER_PRINCIPAL)
        responses = [connection.recv(100) for connection in readable(slow)]
        assert (
            sum(response.startswith(b"HTTP/1.1 429") for response in responses)
            == SLOW_UPLOADS - MAX_PER_PRINCIPAL
        )
        held = list(set(slow) - set(readable(slow)))
        assert is_responsive(server)
        assert server.coordinator.get("/v1/tasks").status_code == 200
        assert (len(held), readable(held)) == (MAX_PER_PRINCIPAL, []), "the uploads still hold their slots"
    eventually(
        lambda: server.coordinator.put(f"/v1/artifacts/{sha256_digest(b'x')}", content=b"x").is_success
    )


def readable(connections: list[socket.socket]) -> list[socket.socket]:
    return select.select(connections, [], [], 0)[0]


@pytest.mark.parametrize("body", [b"{", b"", b"\xff", b"[]"])
def test_unauthenticated_request_body_is_not_parsed(server: Server, body: bytes) -> None:
    response = server.anonymous.post(COMMITS, content=body, headers=JSON)
    assert (response.status_code, response.json()["code"]) == (401, "unauthenticated")
