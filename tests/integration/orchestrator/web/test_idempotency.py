"""``Idempotency-Key``: repeats are replayed, other requests are rejected, stale claims expire."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from fastapi.testclient import TestClient
from httpx import Response

from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.identity.tokens import TokenService
from orchestrator.web.idempotency.service import CLAIM_TIMEOUT_S, RETENTION_S, IdempotencyService
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS

pytestmark = pytest.mark.both_databases

DEADLINE_S = 60.0


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def node(index: int = 0, **changes: Any) -> dict[str, Any]:
    address = NETWORKS[index].address
    return {"node": address, "signer": address, "group": index + 1, "name": NETWORKS[index].name} | changes


def admit(client: TestClient, key: str, body: dict[str, Any] | None = None) -> Response:
    return client.post("/v1/nodes", json=body or node(), headers={"Idempotency-Key": key})


def status_and_code(response: Response) -> tuple[int, str]:
    assert response.headers["content-type"] == "application/problem+json"
    return response.status_code, response.json()["code"]


def test_repeated_request_replays_the_response(rig: Rig) -> None:
    first = admit(rig.admin, "k")
    rig.sign_action(first.json())
    rig.step()
    again = admit(rig.admin, "k")
    assert (first.status_code, first.json()["status"]) == (202, "waiting")
    assert (again.status_code, again.content) == (first.status_code, first.content)
    assert again.headers["content-type"] == first.headers["content-type"]
    assert "idempotency-replayed" not in first.headers
    assert again.headers["idempotency-replayed"] == "true"
    assert rig.get("/v1/intents/1")["status"] == "mined"


def test_different_request_with_the_same_key_is_rejected(rig: Rig) -> None:
    admit(rig.admin, "k")
    assert status_and_code(admit(rig.admin, "k", node(1))) == (422, "idempotency_key_reused")
    assert len(rig.get("/v1/governance-actions")["items"]) == 1
    assert admit(rig.admin, "other", node(1)).status_code == 202


def test_different_path_counts_as_a_different_request(rig: Rig) -> None:
    headers = {"Idempotency-Key": "k"}
    first = rig.admin.post("/v1/tasks/1/pause", headers=headers)
    assert status_and_code(first) == (404, "not_found")
    second = rig.admin.post("/v1/tasks/2/pause", headers=headers)
    assert status_and_code(second) == (422, "idempotency_key_reused")


def test_error_response_is_replayed_too(rig: Rig) -> None:
    path, headers = "/v1/tasks/1/pause", {"Idempotency-Key": "k"}
    first = rig.admin.post(path, headers=headers)
    rig.start_task()
    assert rig.admin.post(path, headers=headers).content == first.content
    assert status_and_code(first) == (404, "not_found")
    assert rig.admin.post(path).status_code == 202


def test_keys_belong_to_the_caller_and_the_operation(rig: Rig) -> None:
    admit(rig.admin, "k")
    other_admin = TokenService(rig.database, rig.clock).issue("admin", "another admin")
    by_other = rig.anonymous.post(
        "/v1/nodes",
        json=node(1),
        headers={"Idempotency-Key": "k", "Authorization": f"Bearer {other_admin}"},
    )
    assert by_other.status_code == 202
    assert rig.admin.post("/v1/tasks/1/pause", headers={"Idempotency-Key": "k"}).status_code == 404


def test_unauthenticated_client_learns_nothing_from_a_key(rig: Rig) -> None:
    admit(rig.admin, "k")
    assert status_and_code(admit(rig.anonymous, "k")) == (401, "unauthenticated")
    assert status_and_code(admit(rig.auditor, "k")) == (403, "not_allowed")
    # A refusal for a missing role is not stored, because the role may be granted later.
    assert status_and_code(admit(rig.auditor, "k")) == (403, "not_allowed")


@pytest.mark.parametrize("key", ["", "a b", "x" * 201, "ä".encode("latin-1")])
def test_malformed_keys_are_rejected(rig: Rig, key: str | bytes) -> None:
    response = rig.admin.post("/v1/nodes", json=node(), headers=[(b"Idempotency-Key", key)])  # type: ignore[arg-type, list-item]
    assert status_and_code(response) == (422, "invalid_idempotency_key")


def test_repeat_of_a_request_in_progress_conflicts(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    inside, go_on = threading.Event(), threading.Event()
    real = GovernanceActionService.admit

    def slow(*arguments: Any) -> Any:
        inside.set()
        assert go_on.wait(DEADLINE_S)
        return real(*arguments)

    monkeypatch.setattr(GovernanceActionService, "admit", slow)
    with ThreadPoolExecutor(1) as thread:
        first = thread.submit(admit, rig.admin, "k")
        assert inside.wait(DEADLINE_S)
        assert status_and_code(admit(rig.admin, "k")) == (409, "request_still_running")
        assert status_and_code(admit(rig.admin, "k", node(1))) == (422, "idempotency_key_reused")
        go_on.set()
        assert first.result(DEADLINE_S).status_code == 202
    assert admit(rig.admin, "k").headers["idempotency-replayed"] == "true"


def test_concurrent_repeats_are_executed_once(rig: Rig) -> None:
    with ThreadPoolExecutor(8) as threads:
        responses = list(threads.map(lambda _: admit(rig.admin, "k"), range(16)))
    assert {response.status_code for response in responses} <= {202, 409}
    done = [response for response in responses if response.status_code == 202]
    assert len({response.content for response in done}) == 1
    assert sum("idempotency-replayed" not in response.headers for response in done) == 1


def test_claim_of_a_dead_process_is_released_after_its_deadline(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Killed after the change was committed, so no response is stored and the claim is not released.
    with monkeypatch.context() as patch:
        patch.setattr(IdempotencyService, "finish", lambda *_: None)
        assert admit(rig.admin, "k").status_code == 202
    rig.clock.unix_s += CLAIM_TIMEOUT_S - 1
    assert status_and_code(admit(rig.admin, "k")) == (409, "request_still_running")
    rig.clock.unix_s += 1
    again = admit(rig.admin, "k")
    assert again.status_code == 202
    assert "idempotency-replayed" not in again.headers
    assert admit(rig.admin, "k").content == again.content
    assert len(rig.get("/v1/governance-actions")["items"]) == 1


def test_internal_error_releases_the_key(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> None:
        raise RuntimeError

    with monkeypatch.context() as patch:
        patch.setattr(GovernanceActionService, "admit", broken)
        assert status_and_code(admit(rig.admin, "k")) == (500, "internal")
    assert admit(rig.admin, "k").status_code == 202


def test_key_expires_after_a_day(rig: Rig) -> None:
    admit(rig.admin, "k")
    rig.clock.unix_s += RETENTION_S - 1
    assert admit(rig.admin, "k").headers["idempotency-replayed"] == "true"
    rig.clock.unix_s += 1
    response = admit(rig.admin, "k", node(1))
    assert response.status_code == 202
    assert "idempotency-replayed" not in response.headers
