"""A hospital's endpoints, on real files. `tests/e2e/test_operator_guide.py` covers a running site."""

import json
import secrets
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from fastapi.testclient import TestClient

from collegium.common.machine.api.store import ApiJob, ApiStore
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.errors import MachineStateError
from contracts.api.lifecycle import OfferList
from contracts.task.privacy import DifferentialPrivacy
from tests.support.local_policies import GRANT, PRIVACY, make_private
from tests.support.node_settings import set_settings, write_hospital_settings
from tests.support.operator_api import authorize, await_result, open_client, run_jobs_in_threads
from tests.support.plugins import make_wheel
from tests.support.task_specs import changed, task_spec
from tests.support.waiting import until
from tier_local.hospital.api import API
from tier_local.hospital.decisions import approve_task, plan_grant, refuse_task
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.resources import BudgetUse, Capacity, Resources
from tier_local.site.offers import Inbox
from tier_local.site.policy.approval import hash_decision, store_offered_task
from tier_local.site.policy.consent import open_ledger
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.egress import lock_egress_log
from tier_local.site.policy.privacy_budget import TaskAccount
from tier_local.site.policy.schema import read_policy

SPEC = make_private(task_spec(), unit="patient")
TASK = f"/v1/tasks/{SPEC.digest}"
WEIGHTS = "accept_weights=base-model&accept_weights=initial-adapter"
APPROVAL = f"{TASK}/approval?dataset=default&{WEIGHTS}"
RECORD = {"text": "Zyxwvut has a cough", "label": "a"}


@pytest.fixture
def home(tmp_path: Path) -> Path:
    (tmp_path / "train.jsonl").write_text(json.dumps(RECORD))
    (home := tmp_path / "site").mkdir()
    write_hospital_settings(home, data_folder="..")
    write_policy(home / "policy/policy.json", build_default_policy("north"))
    store_offered_task(home / "state", SPEC)
    return home


@pytest.fixture
def client(home: Path) -> TestClient:
    return open_client(API, home / "hospital.toml")


def test_decisions_about_a_task_reach_the_policy(client: TestClient, home: Path) -> None:
    assert client.get(TASK).json()["state"] == "offered"
    refusal = f"{TASK}/refusal"
    for decision, status in ((refusal, "refused"), (APPROVAL, "ready"), (refusal, "refused")):
        if (response := client.put(decision).raise_for_status()).status_code == 202:
            await_result(client, response)
        assert [each["state"] for each in client.get("/v1/tasks").json()["items"]] == [status]
        assert read_policy(home / "policy/policy.json").approves(SPEC.digest) == (status == "ready")
    assert client.post(f"{TASK}/base-model").json()["code"] == "not_approved"
    assert client.put(f"/v1/tasks/0x{'0' * 64}/approval").status_code == 404


def test_a_reviewer_previews_an_approval_and_follows_its_job(client: TestClient, home: Path) -> None:
    reviewer = TestClient(client.app, headers=authorize(home / "hospital.toml", Scope.REVIEW))
    assert client.put(f"{TASK}/approval?dataset=missing").status_code == 404
    query = f"dataset=default&use=statistics&rounds=17&days=1&{WEIGHTS}"
    review = client.get(f"{TASK}?{query}").json()
    assert (review["grant"], "17" in review["details"]["The approval"]["Rounds"]) == (None, True)
    grant = await_result(reviewer, reviewer.put(f"{TASK}/approval?{query}"))["grant"]
    assert json.loads(client.get("/v1/audit").json()["items"][-1]["detail"]) == grant
    ApiStore(home / "hospital.toml").save_job(ApiJob(id=99, kind="upload_dataset"))
    assert [each.get("/v1/jobs/99").status_code for each in (client, reviewer)] == [200, 403]
    assert (grant["dataset"], grant["uses"], grant["rounds"]) == ("default", ["statistics"], 17)
    assert grant["expires_unix_s"] == pytest.approx(time.time() + 86_400, abs=600)


def test_a_slow_approval_does_not_undo_a_later_refusal(home: Path) -> None:
    hospital = Hospital.load(home / "hospital.toml")
    grant, seen = (
        plan_grant(hospital, SPEC, "default", uses=["statistics"]),
        hash_decision(hospital.read_policy(), SPEC.digest),
    )
    refuse_task(hospital, SPEC.digest)
    with pytest.raises(MachineStateError) as raised:
        approve_task(hospital, SPEC, grant, seen=seen)
    assert (raised.value.code, hospital.read_policy().grants) == ("decided_meanwhile", {})


def test_a_decision_fails_if_somebody_has_decided_since_its_review(client, monkeypatch):
    run_jobs_in_threads(monkeypatch)

    def read_decision():
        return client.get(TASK).json()["decision_digest"]

    seen = read_decision()
    client.put(f"{TASK}/refusal?decision_digest={seen}").raise_for_status()
    assert client.put(f"{APPROVAL}&decision_digest={seen}").json()["code"] == "decided_meanwhile"
    await_result(client, client.put(f"{APPROVAL}&decision_digest={(seen := read_decision())}"))
    assert client.put(f"{TASK}/refusal?decision_digest={seen}").json()["code"] == "decided_meanwhile"
    review = client.get(TASK).json()
    row = client.get("/v1/audit?limit=200").json()["items"][review["decided"]["audit_row"] - 1]
    assert (row["principal"], json.loads(row["detail"])) == (review["decided"]["principal"], review["grant"])


def test_a_waiver_is_stored_with_its_approval_or_not_at_all(client, home, monkeypatch):
    run_jobs_in_threads(monkeypatch)
    store_offered_task(home / "state", plain := task_spec())
    reviewer = TestClient(client.app, headers=authorize(home / "hospital.toml", Scope.REVIEW))
    disclosure = client.get("/v1/datasets/default/waiver").json()["disclosure_digest"]
    approval = f"/v1/tasks/{plain.digest}/approval?dataset=default&disclosure_digest={disclosure}"
    assert reviewer.put(f"{approval}&{WEIGHTS}").status_code == 403
    assert await_result(client, client.put(approval))["code"] == "outside_base_model"
    assert read_policy(home / "policy/policy.json").datasets == {}
    review = await_result(client, client.put(f"{approval}&{WEIGHTS}"))
    assert (review["state"], review["is_waived"]) == ("ready", True)
    assert json.loads(client.get("/v1/audit").json()["items"][-1]["detail"])["privacy_waived"]


def test_a_tasks_name_selects_no_existing_records(home: Path) -> None:
    hospital = Hospital.load(home / "hospital.toml")
    (home.parent / "stays").mkdir()
    (home.parent / "stays/train.jsonl").write_text(json.dumps(RECORD))
    names = [
        plan_grant(hospital, changed(SPEC, name=each), None).dataset for each in ("new", "stays", "default")
    ]
    assert names == ["new", "stays-2", "default-2"]
    approve_task(hospital, SPEC, plan_grant(hospital, SPEC, "stays", uses=["statistics"]))
    assert plan_grant(hospital, SPEC, None).dataset == "stays"


@pytest.mark.parametrize(("spent", "warnings"), [(8, []), (9.5, ["low_privacy_budget"])])
def test_a_nearly_spent_budget_is_a_warning(spent: float, warnings: list[str]) -> None:
    free, epsilon = Capacity(free_bytes=1 << 40, total_bytes=1 << 40), BudgetUse(spent=spent, limit=10)
    resources = Resources(disk=free, memory=free, gpus=[], epsilon=epsilon, clock_ahead_s=0)
    assert resources.list_warnings() == warnings


def test_status_and_metrics_cover_the_resources(
    client: TestClient, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = set_settings(home / "hospital.toml", device="cuda")
    (smi := home / "nvidia-smi").write_text("#!/bin/sh\necho 'NVIDIA L4, 1024, 23034'")
    smi.chmod(0o755)
    monkeypatch.setenv("PATH", str(home))
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=1000, total=1 << 40))
    monkeypatch.setattr("psutil.virtual_memory", lambda: SimpleNamespace(available=1000, total=1 << 34))
    Inbox(Hospital.load(file).settings.site_file(), lambda: 8200).update(
        OfferList(offers=(), now_unix_s=1000)
    )
    settings, policy = DifferentialPrivacy(**PRIVACY), read_policy(home / "policy/policy.json")
    with lock_egress_log(home / "state") as log:
        TaskAccount(log, policy, policy.digest, settings).charge_attempt("train", 10, 1)

    assert {"low_disk", "low_memory", "wrong_clock"} <= set(client.get("/v1/status").json()["warnings"])
    metrics = dict(line.rsplit(" ", 1) for line in client.get("/metrics").text.splitlines())
    assert float(metrics["collegium_epsilon_spent"]) == client.get("/v1/privacy").json()["total"]["epsilon"]
    assert float(metrics["collegium_clock_ahead_seconds"]) == 7200
    free = {
        name: float(metrics[f'collegium_free_bytes{{resource="{name}"}}'])
        for name in ("disk", "gpu0", "memory")
    }
    assert (free["disk"], free["gpu0"], free["memory"]) == (1000, 1 << 30, 1000)
    assert "disk_full" in client.get("/readyz").json()["problems"]
    assert "clock" not in TestClient(client.app).get("/readyz").text

    smi.unlink()
    (home / "state/egress.jsonl").write_text("damaged\n")
    assert {"gpu_unknown", "privacy_budget_unknown"} <= set(client.get("/v1/status").json()["warnings"])


def test_a_waiver_needs_the_disclosure_for_the_current_records(client: TestClient, home: Path) -> None:
    store_offered_task(home / "state", plain := task_spec())
    approval, url = (
        f"/v1/tasks/{plain.digest}/approval?dataset=default&{WEIGHTS}",
        "/v1/datasets/default/waiver",
    )

    def read_disclosure() -> dict[str, str]:
        return {"disclosure_digest": client.get(url).json()["disclosure_digest"]}

    stale = read_disclosure()
    (home.parent / "heldout.jsonl").write_text(json.dumps(RECORD))
    assert client.put(url).status_code == 422
    assert client.put(url, json=stale).json()["code"] == "wrong_disclosure"
    assert client.put(approval).json()["code"] == "privacy_required"
    assert client.put(url, json=read_disclosure()).json()["is_waived"]
    assert await_result(client, client.put(approval))["state"] == "ready"
    assert client.delete(url).status_code == 204
    assert not client.get("/v1/datasets").json()["items"][0]["privacy_waived"]


def test_the_console_needs_no_token_and_runs_only_its_own_scripts(client: TestClient) -> None:
    anonymous = TestClient(client.app)
    assert "script-src 'self';" in anonymous.get("/").headers["Content-Security-Policy"]
    names = ("console.js", "dashboard.css", "console.html", "..%2fapi.py")
    assert [anonymous.get(f"/console/{name}").status_code for name in names] == [200, 200, 404, 404]


def test_pause_shows_in_readiness_and_metrics(client: TestClient) -> None:
    client.put("/v1/pause")
    readiness = client.get("/readyz")
    assert (readiness.status_code, readiness.json()["problems"]) == (503, ["no_certificate", "paused"])
    assert 'collegium_problem{problem="paused"} 1.0' in client.get("/metrics").text
    assert client.delete("/v1/pause").json()["problems"] == ["no_certificate"]


def test_stale_policy_change_cannot_undo_a_refusal(client: TestClient) -> None:
    assert await_result(client, client.put(APPROVAL))["grant"]
    stale = client.get("/v1/policy")
    assert client.get("/v1/policy", headers={"If-None-Match": stale.headers["ETag"]}).status_code == 304
    client.put(f"{TASK}/refusal")
    for read, status in ((stale, 412), (client.get("/v1/policy"), 200)):
        changes, headers = read.json() | {"min_records": 9}, {"If-Match": read.headers["ETag"]}
        assert client.patch("/v1/policy", json=changes, headers=headers).status_code == status
    refused = {"grants": {}, "refusals": [SPEC.digest]}
    assert client.get("/v1/policy").json() == stale.json() | refused | {"min_records": 9}


@pytest.mark.parametrize(
    "changes",
    [
        {"min_record": 5},
        {"min_records": "5"},
        {"site": "south"},
        {"privacy": None},
        {"datasets": {"default": {"privacy_waived": True}}},
        {"grants": {SPEC.digest: GRANT}},
    ],
)
def test_invalid_policy_changes_nothing(client: TestClient, changes: dict[str, Any]) -> None:
    before = client.get("/v1/policy").json()
    assert client.patch("/v1/policy", json=changes).json()["code"] == "invalid_policy"
    assert client.get("/v1/policy").json() == before


@pytest.mark.parametrize(
    ("query", "body", "status", "withdrawn"),
    [
        ("", {"records": [RECORD], "lines": [1]}, 200, 1),
        ("", {"lines": [1], "dry_run": True}, 200, 0),
        ("?dry_run=true", {"lines": [1]}, 422, 0),
        ("", {"lines": [1, 2]}, 422, 0),
        ("", {"records": [{RECORD["text"]: 1}]}, 422, 0),
    ],
)
def test_withdrawal_neither_returns_nor_logs_the_record(
    client: TestClient, home: Path, query: str, body: dict[str, Any], status: int, withdrawn: int
) -> None:
    response = client.post(f"/v1/withdrawals{query}", json=body)
    with open_ledger(home / "state") as ledger:
        assert (response.status_code, len(ledger.withdrawn_hashes())) == (status, withdrawn)
    assert "Zyxwvut" not in response.text + client.get("/v1/audit").text


def test_withdrawal_reports_records_that_match_nothing(client: TestClient) -> None:
    result = client.post("/v1/withdrawals", json={"records": [RECORD, RECORD | {"text": "typo"}]}).json()
    assert (result["records"], result["records_not_found"]) == (2, 1)


@pytest.mark.parametrize(("name", "url"), [("site.log", "/v1/log"), ("egress.jsonl", "/v1/egress")])
def test_planted_symlink_is_not_followed(client: TestClient, home: Path, name: str, url: str) -> None:
    (home / "state" / name).symlink_to(home.parent / "train.jsonl")
    response = client.get(url)
    assert response.is_error
    assert "Zyxwvut" not in response.text


def test_privacy_budget_shows_epsilon_and_unit(client: TestClient, home: Path) -> None:
    settings, policy = DifferentialPrivacy(**PRIVACY), read_policy(home / "policy/policy.json")
    with lock_egress_log(home / "state") as log:
        TaskAccount(log, policy, policy.digest, settings).charge_attempt("train", 10, 1)
    (task,) = client.get("/v1/privacy").json()["tasks"]
    assert (round(task["epsilon"]), task["unit"], task["steps_left"]) == (4, "record", 20)
    assert client.get("/v1/egress").json()["items"][0]["entry"]["kind"] == "privacy"


def test_records_outside_the_sites_folder_are_never_replaced(client: TestClient) -> None:
    assert await_result(client, client.put(APPROVAL))["grant"]
    assert client.post(f"{TASK}/dataset?register=true", content=b"x").json()["code"] == "external_data_folder"


@pytest.mark.usefixtures("forks")
def test_a_plugin_is_reviewed_approved_by_its_digest_and_revoked(client: TestClient, home: Path) -> None:
    wheel = make_wheel(files={"large.txt": secrets.token_hex(1 << 20)})
    digest = client.post("/v1/plugin-reviews", content=wheel).json()["digest"]
    assert client.put(f"/v1/plugins/{digest}", content=b"PK").status_code == 422
    for named, approved in (
        (SPEC.digest, []),
        (digest, [{"digest": digest, "name": "own 1", "problem": None}]),
    ):
        job = client.put(f"/v1/plugins/{named}", content=wheel).headers["Location"]
        until(lambda job=job: client.get(job).json()["state"] != "running", 300)
        assert client.get("/v1/plugins").json()["items"] == approved
    assert [client.delete(f"/v1/plugins/{digest}").status_code for _ in range(2)] == [204, 404]
    assert not any((home / "models" / "plugins").iterdir())


def test_a_policy_permits_a_swarm_only_with_pinned_peers(client: TestClient) -> None:
    for peers, status in (({}, 422), ({"north": "ab" * 32}, 200)):
        assert client.patch("/v1/policy", json={"workflows": ["swarm"], "peers": peers}).status_code == status
