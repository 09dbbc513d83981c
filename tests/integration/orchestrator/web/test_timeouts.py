"""Request timeouts: slow requests are ended, while streams that are being read continue."""

import gc
import json
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
from fastapi import FastAPI

from collegium.common.web.errors import NotFoundError
from orchestrator.chain.projection.lookups import require_task
from orchestrator.database import UnitOfWork
from orchestrator.events import feed
from orchestrator.events.feed import EventFeed
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.identity.tokens import TokenService
from orchestrator.web.access.concurrency_limiter import MAX_PER_PRINCIPAL
from orchestrator.web.idempotency.service import CLAIM_TIMEOUT_S
from orchestrator.web.timeouts import TimeoutMiddleware
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS
from tests.support.orchestrator_server import serving

REQUEST_TIMEOUT_S = 1.0
IDLE_TIMEOUT_S = 1.0
DEADLINE_S = 60.0
ARTIFACT_BYTES = 64 << 20
"""More than the buffers of two sockets hold."""


def shorten(app: FastAPI) -> None:
    for middleware in app.user_middleware:
        if middleware.cls is TimeoutMiddleware:
            middleware.kwargs |= {
                "request_timeout_s": REQUEST_TIMEOUT_S,
                "idle_timeout_s": IDLE_TIMEOUT_S,
            }


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    rig = Rig(tmp_path, prepare=shorten)
    yield rig
    rig.close()


@pytest.fixture
def url(rig: Rig) -> Iterator[str]:
    with serving(rig) as url:
        yield url


def eventually(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s, "it did not happen in time"
        time.sleep(0.02)


@contextmanager
def never_reading(url: str, rig: Rig, path: str) -> Iterator[socket.socket]:
    """Send a request and never read the response."""
    host, _, port = url.removeprefix("http://").rpartition(":")
    with socket.socket() as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        connection.connect((host, int(port)))
        token = rig.coordinator.headers["Authorization"]
        connection.sendall(f"GET {path} HTTP/1.1\r\nHost: hub\r\nAuthorization: {token}\r\n\r\n".encode())
        yield connection


def is_open(file: Path) -> bool:
    """Whether this process has a file open."""
    descriptors = Path("/proc/self/fd")
    for descriptor in descriptors.iterdir():
        try:
            if os.readlink(descriptor) == str(file):
                return True
        except OSError:
            continue
    return False


def large_artifact(rig: Rig) -> tuple[str, Path]:
    digest = rig.put(b"it will be large")
    file = rig.artifacts._path(digest)
    file.chmod(0o600)
    os.truncate(file, ARTIFACT_BYTES)
    return digest, file


def test_hanging_request_times_out_and_others_are_served(
    rig: Rig, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    go_on = threading.Event()
    real = require_task

    def hanging(unit: UnitOfWork, task: int) -> Any:
        assert go_on.wait(DEADLINE_S)
        return real(unit, task)

    monkeypatch.setattr("orchestrator.tasks.routes.require_task", hanging)
    with httpx.Client(base_url=url, headers=rig.coordinator.headers, timeout=DEADLINE_S) as client:
        try:
            response = client.get("/v1/tasks/1")
            assert client.get("/v1/tasks").status_code == 200
        finally:
            go_on.set()
    assert (response.status_code, response.json()["code"]) == (503, "deadline_exceeded")
    assert response.headers["content-type"] == "application/problem+json"
    assert response.headers["x-correlation-id"] == response.json()["correlation_id"]
    assert response.headers["x-content-type-options"] == "nosniff"


def test_timed_out_requests_still_count_against_the_concurrency_limit(
    rig: Rig, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    at_work, go_on = [], threading.Event()

    def hanging(_: UnitOfWork, node: str) -> Any:
        at_work.append(node)
        assert go_on.wait(DEADLINE_S)
        raise NotFoundError(node)

    monkeypatch.setattr("orchestrator.governance.members.routes.require_node", hanging)
    node = NETWORKS[0].address
    headers, limit = rig.operator(node).headers, MAX_PER_PRINCIPAL["operator"]

    def send_request(_: int) -> int:
        return httpx.get(f"{url}/v1/nodes/{node}", headers=headers, timeout=DEADLINE_S).status_code

    with ThreadPoolExecutor(limit) as threads:
        try:
            assert set(threads.map(send_request, range(2 * limit))) == {503}
            assert len(at_work) == limit
        finally:
            go_on.set()
    eventually(lambda: send_request(0) == 404)


def test_error_after_the_timeout_is_logged_but_a_refusal_is_not(
    rig: Rig, url: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    go_on, errors = threading.Event(), {1: NotFoundError("a refusal"), 2: ZeroDivisionError("an error")}

    def failing(_: UnitOfWork, task: int) -> Any:
        assert go_on.wait(DEADLINE_S)
        raise errors[task]

    monkeypatch.setattr("orchestrator.tasks.routes.require_task", failing)
    try:
        for task in errors:
            response = httpx.get(
                f"{url}/v1/tasks/{task}", headers=rig.coordinator.headers, timeout=DEADLINE_S
            )
            assert response.status_code == 503
    finally:
        go_on.set()
    eventually(lambda: "an error" in caplog.text)
    gc.collect()
    assert "a refusal" not in caplog.text


def test_change_completed_after_the_timeout_is_not_repeated(
    rig: Rig, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    go_on, done = threading.Event(), threading.Event()
    real = GovernanceActionService.admit

    def slow(*arguments: Any) -> Any:
        assert go_on.wait(DEADLINE_S)
        try:
            return real(*arguments)
        finally:
            done.set()

    monkeypatch.setattr(GovernanceActionService, "admit", slow)
    address = NETWORKS[0].address
    body = {"node": address, "signer": address, "group": 1, "name": "aurora"}
    headers = {**rig.admin.headers, "Idempotency-Key": "k"}
    with httpx.Client(base_url=url, headers=headers, timeout=DEADLINE_S) as client:
        assert client.post("/v1/nodes", json=body).status_code == 503
        assert client.post("/v1/nodes", json=body).json()["code"] == "request_still_running"
        go_on.set()
        assert done.wait(DEADLINE_S)
        eventually(lambda: client.post("/v1/nodes", json=body).status_code == 202)
        again = client.post("/v1/nodes", json=body)
        assert again.headers["idempotency-replayed"] == "true"
        assert rig.get("/v1/governance-actions")["items"] == [again.json()]


def test_secret_created_after_the_timeout_is_not_created_twice(
    rig: Rig, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    go_on = threading.Event()
    real = TokenService.create

    def slow(*arguments: Any) -> Any:
        assert go_on.wait(DEADLINE_S)
        return real(*arguments)

    monkeypatch.setattr(TokenService, "create", slow)
    before = len(rig.get("/v1/tokens")["items"])
    body, headers = {"name": "export", "role": "auditor"}, {**rig.admin.headers, "Idempotency-Key": "k"}
    with httpx.Client(base_url=url, headers=headers, timeout=DEADLINE_S) as client:
        assert client.post("/v1/tokens", json=body).status_code == 503
        go_on.set()
        eventually(lambda: client.post("/v1/tokens", json=body).json()["code"] == "response_not_stored")
    rig.clock.unix_s += CLAIM_TIMEOUT_S
    response = rig.admin.post("/v1/tokens", json=body, headers=headers)
    assert (response.status_code, response.json()["code"]) == (409, "response_not_stored")
    assert len(rig.get("/v1/tokens")["items"]) == before + 1


def test_unread_download_is_closed(rig: Rig, url: str) -> None:
    digest, file = large_artifact(rig)
    with never_reading(url, rig, f"/v1/artifacts/{digest}"):
        eventually(lambda: is_open(file))
        eventually(lambda: not is_open(file))


def test_download_that_is_being_read_does_not_time_out(rig: Rig, url: str) -> None:
    digest, _ = large_artifact(rig)
    started_s, read_bytes = time.monotonic(), 0
    with (
        httpx.Client(base_url=url, headers=rig.coordinator.headers, timeout=DEADLINE_S) as client,
        client.stream("GET", f"/v1/artifacts/{digest}") as response,
    ):
        for chunk in response.iter_raw(1 << 20):
            read_bytes += len(chunk)
            # Spread the reads evenly over more than the request timeout.
            due_s = started_s + 2 * REQUEST_TIMEOUT_S * read_bytes / ARTIFACT_BYTES
            eventually(lambda due_s=due_s: time.monotonic() >= due_s)  # type: ignore[misc]
    assert read_bytes == ARTIFACT_BYTES
    assert time.monotonic() - started_s > REQUEST_TIMEOUT_S


def test_unread_event_stream_is_closed(rig: Rig, url: str) -> None:
    with rig.database.write() as unit:
        for _ in range(4_000):
            unit[StreamRepository].append(Announcement("round.training", facts={"text": "x" * 4_000}), 0)
    subscribers = rig.app.state.services[EventFeed]
    with never_reading(url, rig, "/v1/events?after=0") as connection:
        # Peek without consuming: the response has started.
        assert connection.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 200"
        eventually(lambda: subscribers.subscribers == 0)


def test_event_stream_that_is_being_read_stays_open(
    rig: Rig, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed, "_HEARTBEAT_S", 0.2)
    started_s = time.monotonic()
    with (
        httpx.Client(base_url=url, headers=rig.coordinator.headers, timeout=DEADLINE_S) as client,
        client.stream("GET", "/v1/events") as response,
    ):
        lines = response.iter_lines()
        while time.monotonic() - started_s < 2 * REQUEST_TIMEOUT_S:
            assert next(lines) in ("id: 0", "", ": still here")
        with rig.database.write() as unit:
            unit[StreamRepository].append(Announcement("round.training"), 0)
        data = next(line for line in lines if line.startswith("data: "))
    assert json.loads(data.removeprefix("data: "))["kind"] == "round.training"
