"""Tokens, scopes, the audit log and jobs, which both machines' APIs share."""

import os
import re
import time
from functools import partial
from pathlib import Path

import pytest
from fastapi.testclient import TestClient
from pydantic import ValidationError

from collegium.machine.api.app import MachineApi
from collegium.machine.api.jobs import JobRunner
from collegium.machine.api.store import ApiStore, Job, Scope, TokenRequest
from collegium.machine.errors import ConflictError
from collegium.system.api_settings import ApiSettings
from collegium.web.errors import UnauthenticatedError
from deploy.node import api as node
from tests.support.operator_api import authorize, open_client
from tests.support.waiting import until
from tier_local.hospital import api as hospital

TOKEN_OPERATIONS = {"list_tokens", "create_token", "revoke_token"}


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
                "waive_privacy",
                "personalize_model",
                "export_model",
                "download_export",
            },
        ),
        (
            node.API,
            {
                "approve_task",
                "put_hospital",
                "certify_hospital",
                "remove_hospital",
                "report_statistics",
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


def test_token_works_until_it_expires_or_is_revoked(
    client: TestClient, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert client.post("/v1/tokens", json={"name": "a", "scope": "operate", "days": 91}).status_code == 422
    token = client.post("/v1/tokens", json={"name": "a", "scope": "read", "days": 730}).json()
    headers = {"Authorization": f"Bearer {token['secret']}"}
    assert token["secret"].encode() not in (ApiStore(file).folder / "api.sqlite").read_bytes()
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
    assert len(store.list_tokens()) == 1


def test_invalid_tokens_are_audited_without_flooding_the_log(client: TestClient, file: Path) -> None:
    for number in range(30):
        client.get(f"/v1/jobs/{number}", headers={"Authorization": "Bearer wrong"})
    events = [(each.action, each.outcome) for each in ApiStore(file).list_events()]
    assert events == [("GET /v1/jobs/{job_id}", UnauthenticatedError.code)] * 10


def test_audit_log_has_changes_and_refused_attempts(client: TestClient, file: Path) -> None:
    client.put("/v1/pause", headers=authorize(file, Scope.READ))
    client.get("/v1/tokens")
    client.delete("/v1/tokens/2", headers={"Host": "x/forged?"})
    first = client.get("/v1/audit?limit=1").json()
    second = client.get("/v1/audit", params={"cursor": first["next_cursor"]}).json()
    assert [
        (each["actor"], each["action"], each["outcome"]) for each in first["items"] + second["items"]
    ] == [
        ("token 2 (test)", "PUT /v1/pause", "not_allowed"),
        ("token 1 (test)", "DELETE /v1/tokens/2", "ok"),
    ]


def test_docs_load_everything_from_the_machine(client: TestClient) -> None:
    urls = re.findall('(?:src|href)="(.*?)"', client.get("/docs").text)
    assert {(url[0], client.get(url).status_code) for url in urls} == {("/", 200)}


def test_crashed_job_fails_and_is_cleaned_up(file: Path) -> None:
    file.touch()
    runner = JobRunner(store := ApiStore(file))
    runner.start(Job(id=1, kind="crash"), os.chdir, file.unlink)
    with pytest.raises(ConflictError):
        runner.start(Job(id=2, kind="crash"), os.chdir, file.unlink)
    until(lambda: not file.exists() and store.get_job(1).state == "failed", 120)


def test_restart_fails_running_jobs(file: Path) -> None:
    ApiStore(file).save_job(Job(id=1, kind="run_doctor"))
    assert open_client(hospital.API, file).get("/v1/jobs/1").json()["error"]["code"] == "interrupted"


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "10.0.0.5"])
def test_other_addresses_than_loopback_need_tls(host: str) -> None:
    with pytest.raises(ValidationError, match="TLS"):
        ApiSettings(host=host, port=8110)
