"""Logging: one correlation id from request to transaction, and no secrets in the logs."""

import json
import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from collegium.common.web.correlation import correlation_id, set_correlation_id
from contracts.api.ledger import IntentStatus
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import RequestRound
from orchestrator.database import connect_database
from orchestrator.identity.tokens import TokenService
from orchestrator.monitoring import request_metrics
from tests.support.databases import new_database
from tests.support.orchestrator_double_rig import DEPLOYMENT, ClockDouble, Rig

COLLEGIUM = Path(sys.executable).with_name("collegium")
DEADLINE_S = 90.0
KEY = "0x" + "5ec7e1" * 10 + "5ec7"
PASSWORD = "planted-password"


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    rig = Rig(tmp_path)
    yield rig
    rig.close()


class ContextRecorder(logging.Handler):
    """A log handler that records each line with its correlation context."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[tuple[str, str | None]] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append((record.getMessage(), correlation_id()))


def test_unauthenticated_clients_cannot_fill_the_log(
    rig: Rig, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_metrics, "MAX_ANONYMOUS_LOG_LINES", 3)
    caplog.set_level(logging.INFO, request_metrics.__name__)
    # Other loggers, the test client's among them, have whatever level earlier tests left.
    monkeypatch.setattr(caplog.handler, "filters", [logging.Filter(request_metrics.__name__)])
    for _ in range(10):
        rig.anonymous.post("/v1/nodes" + "x" * 1000, headers={"X-Correlation-Id": "y" * 1000})
    assert len(caplog.records) == 3
    rig.auditor.post("/v1/nodes", json={})
    assert len(caplog.records) == 4, "whoever has a token has lines"
    monkeypatch.setattr(request_metrics, "monotonic", lambda: float("inf"))
    rig.anonymous.get("/v1/nodes")
    assert caplog.records[-1].__dict__["suppressed_lines"] == 7
    assert max(len(str(record.__dict__)) for record in caplog.records) < 2000


def test_intent_and_its_log_lines_carry_the_request_correlation_id(rig: Rig) -> None:
    set_correlation_id("of the worker itself")
    recorder, logger = ContextRecorder(), logging.getLogger("orchestrator.chain.outbox.service")
    logger.addHandler(recorder)
    logger.setLevel(logging.INFO)
    try:
        actions = [
            rig.sign_action(rig.draft_admission(i), {"X-Correlation-Id": f"ticket-{i}"}) for i in (0, 1)
        ]
        for _ in range(3):
            rig.step()
    finally:
        logger.removeHandler(recorder)
        logger.setLevel(logging.NOTSET)
    for i, action in enumerate(actions):
        settled = rig.get(f"/v1/intents/{action['intent']}")
        assert settled["correlation_id"] == f"ticket-{i}"
        about_it = [line for line in recorder.lines if line[1] == f"ticket-{i}"]
        assert any(settled["transaction_hash"] in message for message, _ in about_it)
        assert any(": in block" in message for message, _ in about_it)
    assert {identifier for _, identifier in recorder.lines} >= {"ticket-0", "ticket-1"}


def test_intents_started_by_the_hub_have_a_correlation_id(rig: Rig) -> None:
    rig.start_task()
    rig.round_in("training")
    with rig.database.read() as unit:
        found = [unit[OutboxRepository].by_id(number) for number in range(1, 40)]
    intents = [each for each in found if each is not None]
    assert any(isinstance(each.call, RequestRound) for each in intents)
    identifiers = [each.correlation_id for each in intents]
    assert None not in identifiers
    assert len(set(identifiers)) == len(identifiers)


def test_requeued_intent_takes_the_new_correlation_id(rig: Rig) -> None:
    rig.execute_admission(0)
    with rig.database.write() as unit:
        intent = unit[OutboxRepository].queued()[0]
        unit[OutboxRepository].add("other", intent.call, None, 0, "first")
        other = unit[OutboxRepository].by_key("other")
        assert other is not None
        other = replace(other, status=IntentStatus.REFUSED)
        unit[OutboxRepository].save(other, IntentStatus.QUEUED)
        again = unit[OutboxRepository].requeue(other, intent.call, 0, "second")
    assert (other.correlation_id, again.correlation_id) == ("first", "second")


class Process:
    """The hub's API or worker, with its log."""

    def __init__(self, folder: Path, component: str, environment: dict[str, str]) -> None:
        self.log = folder / f"{component}.log"
        with self.log.open("wb") as output:
            self.process = subprocess.Popen(
                [COLLEGIUM, "hub", "start", "--only", component],
                env=os.environ | environment,
                stdout=output,
                stderr=output,
            )

    def eventually(self, condition: Callable[[], object]) -> None:
        give_up_s = time.monotonic() + DEADLINE_S
        while not condition():
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < give_up_s, self.log.read_text()
            time.sleep(0.05)

    def end(self) -> str:
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(DEADLINE_S)
        return self.log.read_text()


def test_processes_log_json_without_secrets(tmp_path: Path) -> None:
    port = reserve_port()
    (tmp_path / "relayer").touch(mode=0o600)
    (tmp_path / "relayer").write_text(KEY)
    (tmp_path / "deployment.json").write_bytes(DEPLOYMENT.to_json())
    environment = {
        "COLLEGIUM_MODE": "development",
        "COLLEGIUM_DATABASE_URL": new_database(tmp_path),
        "COLLEGIUM_ARTIFACT_FOLDER": str(tmp_path / "artifacts"),
        "COLLEGIUM_DEPLOYMENT_FILE": str(tmp_path / "deployment.json"),
        # Nobody listens on port 1.
        "COLLEGIUM_RPC_URL": f"http://hub:{PASSWORD}@127.0.0.1:1",
        "COLLEGIUM_RELAYER_KEY_FILE": str(tmp_path / "relayer"),
        "COLLEGIUM_PORT": str(port),
    }
    database = connect_database(environment["COLLEGIUM_DATABASE_URL"])
    token = TokenService(database, ClockDouble()).issue("admin", "planted")
    database.close()
    server = Process(tmp_path, "api", environment)
    worker = Process(tmp_path, "worker", environment)
    try:
        url = f"http://127.0.0.1:{port}"
        server.eventually(lambda: _is_up(url))
        with httpx.Client(base_url=url, headers={"Authorization": f"Bearer {token}"}) as session:
            assert session.get(f"/v1/nodes?token={token}").is_success
            # An invalid value in a request may be a secret that was put in the wrong field.
            assert session.post("/v1/nodes", json={"node": KEY, "token": token}).status_code == 422
            assert session.get(f"/v1/{token}").status_code == 404
        worker.eventually(lambda: "will be retried" in worker.log.read_text())
    finally:
        written = [process.end() for process in (server, worker)]
    for text in written:
        lines = [json.loads(line) for line in text.splitlines()]
        assert lines
        assert all({"time", "level", "logger", "event"} <= set(line) for line in lines)
        for secret in (token, KEY, KEY[2:], PASSWORD):
            assert secret not in text
    assert any(json.loads(line)["logger"].startswith("uvicorn") for line in written[0].splitlines())


def _is_up(url: str) -> bool:
    try:
        return httpx.get(f"{url}/healthz").is_success
    except httpx.TransportError:
        return False
