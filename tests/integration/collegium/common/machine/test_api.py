"""Tokens, scopes, the audit log and jobs, which both machines' APIs share."""

import os
import re
import sqlite3
import time
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from fastapi.testclient import TestClient
from pydantic import ValidationError

from collegium.common.access.refusals import WINDOW_S
from collegium.common.machine.api import routing
from collegium.common.machine.api.app import MachineApi
from collegium.common.machine.api.jobs import JobRunner
from collegium.common.machine.api.store import ApiJob, ApiStore
from collegium.common.machine.api.tokens import Scope, TokenRequest
from collegium.common.machine.errors import MachineStateError
from collegium.common.system.api_settings import ApiSettings
from collegium.common.web import rate_limiter
from collegium.common.web.errors import UnauthenticatedError
from deploy.node import api as node
from tests.support.operator_api import authorize, open_client
from tests.support.waiting import until
from tier_local.hospital import api as hospital

TOKEN_OPERATIONS = {"list_tokens", "create_token", "revoke_token"}
REVIEW_OPERATIONS = {
    "forecast_task",
    "get_own_token",
    "get_status",
    "list_tasks",
    "review_task",
    "approve_task",
    "refuse_task",
    "list_plugins",
    "review_offered_plugin",
    "download_offered_plugin",
    "list_datasets",
    "get_waiver",
    "get_policy",
    "list_egress",
    "get_privacy_budget",
    "get_job",
}


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "missing.toml"


@pytest.fixture
def client(file: Path) -> TestClient:
    return open_client(hospital.API, file)


@pytest.mark.parametrize(
    ("api", "policy_operations"),
    [
        (
            hospital.API,
            {
                "approve_plugin",
                "approve_task",
                "change_policy",
                "delete_models",
                "forecast_task",
                "waive_privacy",
                "personalize_model",
                "recalibrate_model",
                "export_model",
                "download_export",
            },
        ),
        (
            node.API,
            {
                "approve_task",
                "put_hospital",
                "invite_hospital",
                "remove_hospital",
                "report_statistics",
                "validate",
                "rotate_key",
                "create_hub_token",
            },
        ),
    ],
)
def test_each_operation_needs_its_scope(api: MachineApi, policy_operations: set[str], file: Path) -> None:
    client = open_client(api, file)
    operations = {
        operation["operationId"]: (method, re.sub("{.*?}", "99", path))
        for path, item in client.get("/openapi.json").json()["paths"].items()
        for method, operation in item.items()
    }

    def find(status: int, headers: dict[str, str]) -> set[str]:
        return {
            name
            for name, call in operations.items()
            if client.request(*call, headers=headers).status_code == status
        }

    assert operations.keys() - find(401, {"Authorization": "Bearer x"}) == {"get_liveness", "get_readiness"}
    assert find(403, authorize(file, Scope.READ)) >= {
        name for name, call in operations.items() if call[0] != "get"
    }
    assert find(403, authorize(file, Scope.OPERATE)) == policy_operations | TOKEN_OPERATIONS
    assert find(403, {}) == set()
    allowed = operations.keys() - find(403, authorize(file, Scope.REVIEW)) - {"get_liveness", "get_readiness"}
    assert allowed == (REVIEW_OPERATIONS if api is hospital.API else {"get_job"})
    created = client.post("/v1/tokens", json={"name": "officer", "scope": "review"})
    assert created.status_code == (201 if api is hospital.API else 422)


def test_token_works_until_it_expires_or_is_revoked(
    client: TestClient, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert client.post("/v1/tokens", json={"name": "a", "scope": "operate", "days": 91}).status_code == 422
    token = client.post("/v1/tokens", json={"name": "a", "scope": "read", "days": 730}).json()
    headers = {"Authorization": f"Bearer {token['secret']}"}
    assert not any(token["secret"].encode() in each.read_bytes() for each in ApiStore(file).folder.iterdir())
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", partial(float, time.time() + 91 * 86_400))
        assert (client.get("/metrics").status_code, client.get("/metrics", headers=headers).status_code) == (
            401,
            200,
        )
    client.delete(f"/v1/tokens/{token['id']}")
    assert client.get("/metrics", headers=headers).status_code == 401


def test_a_token_ends_with_the_token_that_created_it(client: TestClient, file: Path) -> None:
    request = {"name": "guest", "scope": "policy"}
    sibling, *chain = (client.post("/v1/tokens", json=request | {"days": 1}).json() for _ in range(2))
    for _ in range(2):
        headers = {"Authorization": f"Bearer {chain[-1]['secret']}"}
        assert client.post("/v1/tokens", json=request | {"days": 2}, headers=headers).status_code == 403
        chain.append(client.post("/v1/tokens", json=request, headers=headers).json())
    assert len({each["expires_unix_s"] for each in chain}) == 1
    client.delete(f"/v1/tokens/{chain[0]['id']}")
    assert [each for each in (sibling, *chain) if ApiStore(file).authenticate(each["secret"])] == [sibling]


def test_a_token_that_is_revoked_during_its_request_creates_none(file: Path) -> None:
    store, request = ApiStore(file), TokenRequest(name="guest", scope=Scope.POLICY)
    store.revoke_token((issuer := store.create_token(request)).id)
    with pytest.raises(UnauthenticatedError):
        store.create_token(request, issuer)
    assert store.list_tokens() == []
    store.create_first_token()
    assert store.list_tokens() == [], "a repeated `init` must not let anybody back in"


def test_a_token_that_expires_during_its_request_creates_none(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = ApiStore(file)
    issuer = store.create_token(TokenRequest(name="guest", scope=Scope.POLICY))
    monkeypatch.setattr(time, "time", partial(float, issuer.expires_unix_s))
    with pytest.raises(UnauthenticatedError):
        store.create_token(TokenRequest(name="heir", scope=Scope.READ), issuer)


def read_log(client: TestClient, *fields: str) -> list[tuple[object, ...]]:
    return [tuple(row[name] for name in fields) for row in client.get("/v1/audit").json()["items"]]


def test_refusals_are_audited_without_flooding_the_log(
    client: TestClient, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader = authorize(file, Scope.READ)
    with client:
        for number in range(30):
            stranger = TestClient(client.app, client=(f"192.0.2.{number}", 1))
            stranger.get(f"/v1/jobs/{number}", headers={"Authorization": "Bearer wrong"})
            client.delete(f"/v1/tokens/{number}", headers=reader)
    assert read_log(client, "principal", "operation", "reason") == [
        ("anonymous at 192.0.2.0", "GET /v1/jobs/{job_id}", "unauthenticated"),
        ("token 2 (test)", "DELETE /v1/tokens/{token_id}", "not_allowed"),
    ]
    monkeypatch.setattr(time, "time", partial(float, time.time() + WINDOW_S))
    with client:
        pass
    assert ["29" in str(reason) for reason in read_log(client, "reason")[2:]] == [True, True]


def test_many_invalid_tokens_are_delayed_and_lock_nobody_out(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rate_limiter, "AUTH_FAILURE_BURST", 1)
    client, start_s = open_client(hospital.API, file), time.monotonic()
    assert {client.get("/v1/jobs", headers={"Authorization": "Bearer x"}).status_code for _ in range(6)} == {
        401
    }
    assert time.monotonic() - start_s >= 5 * rate_limiter.AUTH_FAILURE_INTERVAL_S
    assert client.get("/v1/jobs").is_success


def test_each_token_has_a_rate_limit(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(routing, "MAX_REQUESTS_PER_MINUTE", 2)
    client = open_client(hospital.API, file)
    assert [client.get("/v1/jobs").status_code for _ in range(3)] == [200, 200, 429]
    assert client.get("/v1/jobs", headers=authorize(file, Scope.OPERATE)).is_success


def test_a_change_is_audited_before_and_after(client: TestClient) -> None:
    client.get("/v1/tokens")
    client.delete("/v1/tokens/2", headers={"Host": "x/forged?"})
    first = client.get("/v1/audit?limit=1").json()
    second = client.get("/v1/audit", params={"cursor": first["next_cursor"]}).json()
    rows = first["items"] + second["items"]
    assert {(row["principal"], row["operation"]) for row in rows} == {("token 1 (test)", "revoke token 2")}
    assert [(row["outcome"], row["reason"]) for row in rows] == [("started", None), ("refused", "not_found")]


@pytest.mark.parametrize(
    "tampering",
    [
        "UPDATE audit_log SET principal = 'other' WHERE number = 1",
        "DELETE FROM audit_log WHERE number = 1",
        "UPDATE audit_details SET text = '{}' WHERE rowid = 1",
    ],
)
def test_tampering_with_the_audit_log_is_found(client: TestClient, file: Path, tampering: str) -> None:
    client.post("/v1/tokens", json={"name": "guest", "scope": "read"})
    assert "guest" in str(read_log(client, "detail"))
    assert client.get("/v1/audit/check").json()["problems"] == []
    with closing(sqlite3.connect(file.with_name("api") / "api.sqlite")) as database, database:
        database.execute(tampering)
    assert len(client.get("/v1/audit/check").json()["problems"]) == 1


def test_docs_load_everything_from_the_machine(client: TestClient) -> None:
    urls = re.findall('(?:src|href)="(.*?)"', client.get("/docs").text)
    assert {(url[0], client.get(url).status_code) for url in urls} == {("/", 200)}


def test_crashed_job_fails_and_is_cleaned_up(file: Path) -> None:
    file.touch()
    runner = JobRunner(store := ApiStore(file))
    runner.start(ApiJob(id=1, kind="crash"), os.chdir, file.unlink, str)
    with pytest.raises(MachineStateError):
        runner.start(ApiJob(id=2, kind="crash"), os.chdir, file.unlink, str)
    until(lambda: not file.exists() and store.get_job(1).state == "failed", 120)


def test_restart_fails_running_jobs(file: Path) -> None:
    ApiStore(file).save_job(ApiJob(id=1, kind="run_doctor"))
    assert open_client(hospital.API, file).get("/v1/jobs/1").json()["error"]["code"] == "interrupted"


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "10.0.0.5"])
def test_other_addresses_than_loopback_need_tls(host: str) -> None:
    with pytest.raises(ValidationError, match="TLS"):
        ApiSettings(host=host, port=8110)
