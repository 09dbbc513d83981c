"""REST API edge cases: tokens, roles, limits, errors, artifacts, events, actions."""

import json
import select
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from collegium.common.web.body_limits import BODY_LIMIT_BYTES
from contracts.aggregation.spec import TrimmedMean
from contracts.digests import sha256_digest
from orchestrator.artifacts.uploads import Uploads
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.database.lease import WorkerLease
from orchestrator.events.feed import EventFeed
from orchestrator.options import AppOptions
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import ARTIFACT_LIMIT_BYTES, DEPLOYMENT, DOMAIN, Rig
from tests.support.orchestrator_rig import (
    BY_ADDRESS,
    INITIAL_ADAPTER,
    NETWORKS,
    REPORT,
    build_terms,
    task_spec,
    task_terms,
)
from tests.support.orchestrator_server import serving

DEADLINE_S = 60.0


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


# --- tokens


def paths(rig: Rig) -> list[tuple[str, str]]:
    description = rig.get("/v1/openapi.json")
    found = []
    for path, methods in description["paths"].items():
        filled = path.replace("{digest}", "0x" + "00" * 32)
        for name in ("task", "round_number", "intent"):
            filled = filled.replace("{" + name + "}", "1")
        found += [(method.upper(), filled) for method in methods]
    return found


def test_every_endpoint_but_health_needs_a_token(rig: Rig) -> None:
    open_paths = {"/healthz", "/readyz"}
    # An invite or a signature in the body replaces the token.
    proof_in_body = {"/v1/enrolments", "/v1/sign-in/challenges", "/v1/sign-in/tokens"}
    asked = [
        (method, path)
        for method, path in paths(rig)
        if path.startswith("/v1/") and (method != "POST" or path not in proof_in_body)
    ]
    assert len(asked) > 15
    for method, path in asked:
        for headers in ({}, {"Authorization": "Bearer wrong"}, {"Authorization": "Basic YTpi"}):
            response = rig.anonymous.request(method, path, headers=headers, json={})
            assert response.status_code == 401, path
            assert method == "HEAD" or response.json()["code"] == "unauthenticated"
            assert response.headers["www-authenticate"] == "Bearer"
    assert rig.anonymous.get("/v1/openapi.json").status_code == 401
    assert {rig.anonymous.get(path).status_code for path in open_paths} <= {200, 503}


def test_network_submits_its_own_approval(rig: Rig) -> None:
    rig.admit_networks()
    rig.execute_create_task()
    rig.step_until(lambda: rig.chain.state.tasks)
    rig.worker.run_once()
    path, until_unix_s = "/v1/tasks/1/approvals", rig.clock.unix_s + 100
    body = NETWORKS[0].approval(DEPLOYMENT, 1, task_terms().digest, until_unix_s)
    assert rig.anonymous.post(path, json=body).status_code == 401
    operator, other = rig.operator(NETWORKS[0].address), rig.operator(NETWORKS[1].address)
    for unauthorized in (rig.auditor, other):
        refused = unauthorized.post(path, json=body)
        assert (refused.status_code, refused.json()["code"]) == (403, "not_allowed")
    forged = body | {
        "signature": NETWORKS[1].approval(DEPLOYMENT, 1, task_terms().digest, until_unix_s)["signature"]
    }
    assert operator.post(path, json=forged).status_code == 422
    assert operator.post(path, json=body).status_code == 202
    approved = rig.step_until(lambda: rig.get("/v1/tasks/1")["approved"])
    assert approved == [NETWORKS[0].address]


# --- errors and limits


def test_error_responses_have_one_shape(rig: Rig) -> None:
    responses = [
        rig.admin.get("/v1/tasks/1"),
        rig.admin.get("/v1/tasks/0"),
        rig.admin.get("/v1/nothing"),
        rig.admin.delete("/v1/tasks"),
        rig.admin.post("/v1/tasks", content=b"{", headers={"Content-Type": "application/json"}),
    ]
    assert [response.status_code for response in responses] == [404, 422, 404, 405, 422]
    for response in responses:
        assert response.headers["content-type"] == "application/problem+json"
        problem = response.json()
        assert set(problem) == {"type", "title", "status", "code", "detail", "correlation_id"}
        assert problem["status"] == response.status_code
        assert problem["correlation_id"] == response.headers["x-correlation-id"]


def test_correlation_ids_of_callers_are_kept_when_harmless(rig: Rig) -> None:
    kept = rig.admin.get("/v1/tasks/1", headers={"X-Correlation-Id": "abc-123"})
    assert kept.json()["correlation_id"] == kept.headers["x-correlation-id"] == "abc-123"
    replaced = rig.admin.get("/v1/tasks/1", headers={"X-Correlation-Id": 'a b"c'})
    assert len(replaced.headers["x-correlation-id"]) == 32


def test_errors_do_not_echo_the_request(rig: Rig) -> None:
    body = {"node": "my-secret", "signer": "my-secret", "group": 1, "name": "x"}
    assert "my-secret" not in rig.admin.post("/v1/nodes", json=body).text


def test_unexpected_error_reveals_no_internals(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> None:
        raise RuntimeError("secret path /etc/hub")

    monkeypatch.setattr(ProjectionRepository, "tasks", broken)
    response = rig.admin.get("/v1/tasks")
    assert (response.status_code, response.json()["code"]) == (500, "internal")
    assert "secret" not in response.text


def test_large_bodies_are_refused(rig: Rig) -> None:
    large = b'{"x": "' + b"y" * BODY_LIMIT_BYTES + b'"}'
    response = rig.admin.post("/v1/tasks", content=large)
    assert (response.status_code, response.json()["code"]) == (413, "too_large")
    chunks = (large[start : start + 65_536] for start in range(0, len(large), 65_536))
    assert rig.admin.post("/v1/tasks", content=chunks).status_code == 413
    data = b"z" * (ARTIFACT_LIMIT_BYTES + 1)
    response = rig.coordinator.put(f"/v1/artifacts/{sha256_digest(data)}", content=data)
    assert (response.status_code, response.json()["code"]) == (413, "too_large")


def test_readiness_names_what_is_missing(rig: Rig) -> None:
    response = rig.anonymous.get("/readyz")
    assert response.status_code == 503
    assert "worker" in response.json()["not_ready"][0]
    rig.step()
    assert rig.anonymous.get("/readyz").json() == {"not_ready": [], "warnings": []}
    assert rig.anonymous.get("/healthz").json() == {"status": "ok"}


def test_readiness_fails_without_a_worker_and_with_a_full_disk(rig, tmp_path, monkeypatch):
    def list_causes():
        response = rig.anonymous.get("/readyz")
        assert (response.status_code == 503) == bool(response.json()["not_ready"])
        return [word for word in ("worker", "disk") if word in str(response.json()["not_ready"])]

    rig.step()
    lease = WorkerLease(rig.database, rig.clock, "one", 30)
    assert (lease.hold(), list_causes()) == (True, [])
    rig.clock.unix_s += 100
    assert list_causes() == ["worker"]
    assert (lease.hold(), list_causes()) == (True, [])
    monkeypatch.setitem(vars(rig.anonymous.app.state.services[AppOptions]), "data_folders", (tmp_path,))
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=0))
    assert list_causes() == ["disk"]


# --- artifacts


def test_artifact_responses(rig: Rig) -> None:
    digest = sha256_digest(REPORT)
    assert rig.coordinator.put(f"/v1/artifacts/{digest}", content=REPORT).status_code == 201
    assert rig.coordinator.put(f"/v1/artifacts/{digest}", content=REPORT).status_code == 200
    response = rig.coordinator.get(f"/v1/artifacts/{digest}")
    assert response.content == REPORT
    assert response.headers["content-length"] == str(len(REPORT))
    assert response.headers["etag"] == f'"{digest}"'
    missing = rig.coordinator.get(f"/v1/artifacts/{sha256_digest(b'?')}")
    assert (missing.status_code, missing.json()["code"]) == (404, "not_found")


def test_a_reader_gets_an_adapter_only_when_it_is_opened(rig: Rig) -> None:
    rig.start_task()
    state = rig.round_in("training")
    first = BY_ADDRESS[state["proposers"][0]]
    digest = rig.put(first.adapter(1))
    path = f"/v1/artifacts/{digest}"

    def reader_gets() -> tuple[int, str]:
        response = rig.auditor.get(path)
        return response.status_code, "" if response.is_success else response.json()["code"]

    assert reader_gets() == (403, "not_public_yet")
    rig.post("/v1/tasks/1/rounds/1/proposals", first.proposal(DOMAIN, state))
    rig.step()
    assert rig.get("/v1/tasks/1/rounds/1")["sealed"] == [first.address]
    assert reader_gets() == (403, "not_public_yet")
    assert rig.coordinator.get(path).content == first.adapter(1)
    rig.propose_all()
    rig.round_in("committing")
    assert reader_gets() == (200, "")
    assert rig.auditor.get(f"/v1/artifacts/{sha256_digest(REPORT)}").content == REPORT
    for public in (task_spec().digest, sha256_digest(INITIAL_ADAPTER)):
        assert rig.auditor.get(f"/v1/artifacts/{public}").status_code == 200
    never_named = rig.put(b"nobody named this")
    assert rig.auditor.get(f"/v1/artifacts/{never_named}").status_code == 403


# --- nodes and governance actions


def test_readmitting_a_node_is_idempotent_and_other_details_conflict(rig: Rig) -> None:
    node = NETWORKS[0]
    body = {"node": node.address.lower(), "signer": node.address, "group": 1, "name": "aurora"}
    first, again = rig.admin.post("/v1/nodes", json=body), rig.admin.post("/v1/nodes", json=body)
    assert first.status_code == again.status_code == 202
    assert first.json()["action"] == again.json()["action"]
    assert first.json()["file"]["action"]["call"]["node"] == node.address
    assert rig.admin.post("/v1/nodes", json=body | {"group": 2}).status_code == 409
    other = {"node": NETWORKS[1].address, "signer": NETWORKS[1].address, "group": 2, "name": "aurora"}
    assert rig.admin.post("/v1/nodes", json=other).status_code == 409
    assert rig.admin.post("/v1/nodes", json=body | {"group": 0}).status_code == 422


def task_request(**changes: Any) -> dict[str, Any]:
    spec = task_spec()
    body = {"name": spec.name, "terms": build_terms(spec)}
    return body | changes


def test_action_requires_its_artifacts(rig: Rig) -> None:
    assert rig.admin.post("/v1/tasks", json=task_request()).json()["code"] == "artifact_missing"
    rig.put(task_spec().canonical_bytes())
    assert rig.admin.post("/v1/tasks", json=task_request()).json()["code"] == "artifact_missing"
    rig.put(INITIAL_ADAPTER)
    first = rig.admin.post("/v1/tasks", json=task_request())
    assert first.json()["status"] == "waiting"
    assert rig.admin.post("/v1/tasks", json=task_request()).json() == first.json()
    rig.sign_action(first.json())
    rig.step_until(lambda: rig.get(f"/v1/governance-actions/{first.json()['action']}")["task"] == 1)


def test_invalid_actions_are_rejected(rig: Rig) -> None:
    rig.put(task_spec().canonical_bytes())
    rig.put(INITIAL_ADAPTER)
    spec = task_spec()

    def code(body: dict[str, Any]) -> str:
        response = rig.admin.post("/v1/tasks", json=body)
        assert response.status_code == 422, response.text
        return str(response.json()["code"])

    assert code(task_request(terms=build_terms(spec, bonus_bps=1))) == "invalid_request"
    assert code(task_request(terms=build_terms(spec, voters=2))) == "invalid_request"
    assert (
        code(task_request(terms=build_terms(spec) | {"initial_adapter_digest": sha256_digest(b"x")}))
        == "wrong_terms"
    )
    robust = spec.model_copy(update={"aggregation": TrimmedMean(rule="trimmed_mean", trim=2)})
    rig.put(robust.canonical_bytes())
    too_few = task_request(terms=build_terms(robust))
    assert code(too_few) == "wrong_terms"
    pretty = json.dumps(json.loads(spec.canonical_bytes()), indent=1).encode()
    body = task_request(terms=build_terms(spec) | {"spec_digest": rig.put(pretty)})
    assert code(body) == "wrong_terms"
    body = task_request(terms=build_terms(spec) | {"spec_digest": rig.put(b"{}")})
    assert code(body) == "invalid_task_spec"


def test_action_refused_by_the_chain_is_shown_with_the_reason(rig: Rig) -> None:
    rig.chain.refuses_tasks = True
    rig.execute_create_task()
    rig.step()
    (shown,) = rig.get("/v1/governance-actions")["items"]
    assert (shown["task"], shown["status"], shown["error"]) == (None, "refused", "InvalidTerms")


# --- uploads


def begin_upload(rig: Rig, url: str, data: bytes) -> socket.socket:
    """Start a PUT and send only part of its body."""
    address = httpx.URL(url)
    connection = socket.create_connection((address.host, address.port or 0), timeout=DEADLINE_S)
    path, token = f"/v1/artifacts/{sha256_digest(data)}", rig.coordinator.headers["Authorization"]
    head = f"PUT {path} HTTP/1.1\r\nHost: hub\r\nAuthorization: {token}\r\nContent-Length: {len(data)}"
    connection.sendall(f"{head}\r\n\r\n".encode() + data[:1])
    return connection


def test_stalled_upload_times_out(rig: Rig, server: str) -> None:
    rig.app.state.uploads = Uploads(progress_timeout_s=0.3)
    with begin_upload(rig, server, b"never whole") as connection:
        response = b"".join(iter(lambda: connection.recv(4096), b""))
    assert response.startswith(b"HTTP/1.1 408")
    assert b"application/problem+json" in response
    assert b'"code":"too_slow"' in response
    assert not any((rig.artifacts._folder / "incoming").iterdir())


def test_trickling_upload_times_out(rig: Rig, server: str) -> None:
    rig.app.state.uploads = Uploads(progress_timeout_s=0.3)
    with begin_upload(rig, server, b"x" * 10_000) as connection:
        deadline_s = time.monotonic() + DEADLINE_S
        # A byte now and then, each well within the deadline.
        while not select.select([connection], [], [], 0.01)[0]:
            assert time.monotonic() < deadline_s
            connection.sendall(b"x")
        assert connection.recv(100).startswith(b"HTTP/1.1 408")


def test_client_disconnect_is_not_an_error(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    uploads = rig.app.state.uploads
    with serving(rig) as url:
        with begin_upload(rig, url, b"never whole"):
            deadline_s = time.monotonic() + DEADLINE_S
            while not uploads._per_account.total():
                assert time.monotonic() < deadline_s
                time.sleep(0.01)
        while uploads._per_account.total():
            assert time.monotonic() < deadline_s
            time.sleep(0.01)
    assert [record for record in caplog.records if record.levelname in ("ERROR", "CRITICAL")] == []


def test_concurrent_uploads_are_limited(rig: Rig) -> None:
    rig.app.state.uploads = Uploads(limit=0)
    response = rig.coordinator.put(f"/v1/artifacts/{sha256_digest(b'x')}", content=b"x")
    assert (response.status_code, response.json()["code"]) == (503, "unavailable")


# --- events


@pytest.fixture
def server(rig: Rig) -> Iterator[str]:
    """The app behind a real server: streams do not end by themselves."""
    with serving(rig) as url:
        yield url


def read_events(server: str, rig: Rig, count: int, headers: dict[str, str], query: str = "") -> list[Any]:
    """Return the first events of a stream as (id, kind, data)."""
    token = str(rig.auditor.headers["Authorization"])
    found: list[Any] = []
    event: dict[str, str] = {}
    with httpx.stream(
        "GET", f"{server}/v1/events{query}", headers=headers | {"Authorization": token}, timeout=DEADLINE_S
    ) as response:
        assert response.headers["content-type"].startswith("text/event-stream")
        for line in response.iter_lines():
            if line:
                name, _, value = line.partition(": ")
                event[name] = value
            else:
                # The first message only gives the stream's start position.
                if "event" in event:
                    found.append((int(event["id"]), event["event"], json.loads(event["data"])))
                event = {}
                if len(found) == count:
                    return found
    raise AssertionError("the stream ended")


def test_events_are_replayed_after_an_id_and_followed(rig: Rig, server: str) -> None:
    rig.admit_networks()
    rig.worker.run_once()
    whole = read_events(server, rig, 8, {"Last-Event-ID": "0"})
    assert [kind for _, kind, _ in whole] == [
        "council.changed",
        "council.helper_named",
        *["action.executed", "node.admitted"] * 3,
    ]
    assert whole[3][2]["node"] in BY_ADDRESS
    assert read_events(server, rig, 2, {"Last-Event-ID": str(whole[5][0])}) == whole[6:]
    assert read_events(server, rig, 2, {}, f"?after={whole[5][0]}") == whole[6:]

    later = threading.Timer(0.3, rig.execute_create_task)
    later.start()
    ((number, kind, _),) = read_events(server, rig, 1, {})
    later.join()
    assert kind == "action.drafted"
    assert number > whole[-1][0]


def test_number_of_subscribers_is_limited(rig: Rig) -> None:
    rig.app.state.services[EventFeed].max_subscribers = 0
    response = rig.auditor.get("/v1/events")
    assert (response.status_code, response.json()["code"]) == (503, "unavailable")
