"""Enrolment: an invite admits one network's statement, and the council puts the node on chain."""

import json
import stat
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import uvicorn
from eth_utils.crypto import keccak
from typer.testing import CliRunner, Result

from collegium.cli.main import app as hub_app
from collegium.common.chain.safe_web3 import Account
from collegium.common.machine.api.store import ApiStore
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.protocol.invite import Invite
from contracts.protocol.messages import Domain, Enrolment
from deploy.consortium.deployed.ports import reserve_port
from deploy.node.cli import app as node_app
from orchestrator.governance.enrolment.service import invite_digest
from tests.support.databases import Databases, all_rows
from tests.support.node_settings import set_settings
from tests.support.orchestrator_double_rig import DEPLOYMENT, Rig
from tier_global.flower.key import create_flower_key, read_public_flower_key

DEADLINE_S = 30.0
FLOWER_KEY = "ecdsa-sha2-nistp384 " + "A" * 180
OTHER_FLOWER_KEY = "ecdsa-sha2-nistp384 " + "B" * 180
CERTIFICATE = sha256_digest(b"certificate")
ACCOUNT_KEY, SIGNING_KEY, OTHER_KEY = (
    bytes(keccak(text=name)) for name in ("account", "signing key", "other account")
)
ACCOUNT, SIGNER, OTHER = (str(Account.from_key(key).address) for key in (ACCOUNT_KEY, SIGNING_KEY, OTHER_KEY))
run = CliRunner()


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def invite(rig: Rig, network: str = "aurora", **changes: Any) -> str:
    """Create an invite and return its secret."""
    response = rig.post("/v1/enrolments/invites", {"network": network, "group": 1, **changes})
    assert response["expires_unix_s"] == rig.clock.unix_s + changes.get("ttl_s", 72 * 3600)
    return str(response["secret"])


def statement(
    secret: str, key: bytes = ACCOUNT_KEY, domain: Domain = DEPLOYMENT.registry_domain, **changes: str
) -> dict[str, Any]:
    """Return a signed statement as an API request body."""
    fields = {
        "node": str(Account.from_key(key).address),
        "signer": SIGNER,
        "network": "aurora",
        "flower_key": FLOWER_KEY,
        "certificate": CERTIFICATE,
        "invite": invite_digest(secret),
    }
    message = Enrolment.parse(fields | changes)
    return {
        "invite": secret,
        "message": message.model_dump(mode="json"),
        "signature": message.sign(domain, key),
    }


def enrol(rig: Rig, body: dict[str, Any]) -> Any:
    """Submit a statement without a token."""
    return rig.anonymous.post("/v1/enrolments", json=body)


def test_enrolment_from_invite_to_chain(rig: Rig) -> None:
    secret = invite(rig)
    body = statement(secret)
    response = enrol(rig, body)
    assert response.status_code == 201, response.text
    assert response.json()["status"] == "pending"
    assert rig.get("/v1/nodes")["items"] == []
    kept = rig.get("/v1/enrolments/1")
    assert (kept["statement"], kept["signature"]) == (body["message"], body["signature"])
    approved = rig.post("/v1/enrolments/1/approval", {})
    action = rig.get(f"/v1/governance-actions/{approved['action']}")
    assert (approved["enrolment"]["status"], action["kind"], action["status"]) == (
        "approved",
        "admit",
        "waiting",
    )
    assert rig.post("/v1/enrolments/1/approval", {}) == approved
    rig.sign_action(action)
    rig.step_until(lambda: ACCOUNT in rig.chain.state.nodes)
    assert rig.chain.state.nodes[ACCOUNT].signer == SIGNER
    rig.worker.run_once()
    node = rig.get(f"/v1/nodes/{ACCOUNT}")
    assert (node["name"], node["signer"], node["group"]) == ("aurora", SIGNER, 1)
    assert rig.post("/v1/enrolments/1/approval", {})["action"] is None
    recorded = [
        (row["principal"], row["role"], row["operation"], row["node"])
        for row in rig.get("/v1/audit")["items"]
    ]
    assert recorded == [
        ("admin", "admin", "invite_network", None),
        ("aurora", "invited network", "enrol", ACCOUNT),
        ("admin", "admin", "approve_enrolment", ACCOUNT),
        ("admin", "admin", "submit_action", ACCOUNT),
    ]


def test_invite_secret_is_shown_once_and_never_stored(rig: Rig) -> None:
    secret = invite(rig)
    enrol(rig, statement(secret))
    assert secret not in json.dumps([rig.get("/v1/enrolments"), rig.get("/v1/audit")])
    assert secret not in repr(all_rows(rig.database_url))


def test_open_invites_are_listed_and_can_be_withdrawn(rig: Rig) -> None:
    invite(rig, "late", ttl_s=3600)
    enrol(rig, statement(invite(rig)))
    secret = invite(rig, "boreas")
    rig.clock.unix_s += 3600
    (listed,) = rig.auditor.get("/v1/enrolments/invites").json()["items"]
    assert (listed["id"], listed["network"], "secret" in listed) == (3, "boreas", False)
    assert rig.auditor.delete("/v1/enrolments/invites/3").status_code == 403
    assert rig.admin.delete("/v1/enrolments/invites/3").status_code == 204
    row = rig.get("/v1/audit")["items"][-1]
    assert (row["operation"], row["reason"]) == ("withdraw_invite", "boreas")
    assert enrol(rig, statement(secret, network="boreas")).json()["code"] == "invite_expired"
    invite(rig, "boreas")
    assert [rig.admin.delete(f"/v1/enrolments/invites/{each}").status_code for each in (1, 2, 3)] == [404] * 3
    assert [each["id"] for each in rig.get("/v1/enrolments/invites")["items"]] == [4]


def test_resubmitting_a_statement_changes_nothing(rig: Rig) -> None:
    body = statement(invite(rig))
    first = enrol(rig, body).json()
    again = enrol(rig, body)
    assert (again.status_code, again.json()) == (201, first)
    assert len(rig.get("/v1/audit")["items"]) == 2


def test_invalid_statements_are_refused_and_audited(rig: Rig) -> None:
    secret, foreign = invite(rig), invite(rig, "borealis")
    elsewhere = Domain(chain_id=1, verifying_contract=DEPLOYMENT.registry)
    forged = statement(secret) | {"signature": statement(secret, OTHER_KEY)["signature"]}
    cases = (
        (statement("collegium_invite_guessed"), 401, "invite_unknown"),
        (statement(secret, invite=invite_digest(foreign)), 422, "foreign_invite"),
        (statement(foreign), 422, "foreign_invite"),
        (statement(secret, network="borealis"), 422, "foreign_invite"),
        (forged, 422, "bad_signature"),
        (statement(secret, domain=elsewhere), 422, "bad_signature"),
        (statement(secret) | {"signature": "0x" + "11" * 65}, 422, "bad_signature"),
        (statement(secret) | {"more": 1}, 422, "invalid_request"),
        ({**statement(secret), "message": {}}, 422, "invalid_request"),
        ([], 422, "invalid_request"),
    )
    for body, status, code in cases:
        response = rig.anonymous.post("/v1/enrolments", json=body)
        assert (response.status_code, response.json()["code"]) == (status, code), response.text
    assert rig.get("/v1/enrolments")["items"] == []
    rows = rig.get("/v1/audit?operation=enrol")["items"]
    # Repeated refusals are only counted.
    assert [(row["principal"], row["reason"]) for row in rows] == [
        ("anonymous", "invite_unknown"),
        ("aurora", "foreign_invite"),
        ("borealis", "foreign_invite"),
        ("aurora", "bad_signature"),
        ("anonymous", "invalid_request"),
    ]
    assert enrol(rig, statement(secret)).status_code == 201


def test_an_invite_works_once_and_until_it_expires(rig: Rig) -> None:
    used, late = invite(rig), invite(rig, "borealis", ttl_s=3600)
    assert enrol(rig, statement(used)).status_code == 201
    again = enrol(rig, statement(used, OTHER_KEY))
    assert (again.status_code, again.json()["code"]) == (409, "invite_used")
    rig.clock.unix_s += 3600
    expired = enrol(rig, statement(late, OTHER_KEY, network="borealis"))
    assert (expired.status_code, expired.json()["code"]) == (403, "invite_expired")
    assert [item["id"] for item in rig.get("/v1/enrolments")["items"]] == [1]


@pytest.mark.parametrize(
    ("key", "changes", "shared"),
    [
        (ACCOUNT_KEY, {"signer": OTHER}, "account or signing key"),
        (OTHER_KEY, {}, "account or signing key"),
        (OTHER_KEY, {"signer": ACCOUNT}, "account or signing key"),
        (SIGNING_KEY, {"signer": OTHER}, "account or signing key"),
        (OTHER_KEY, {"signer": OTHER}, "Flower key"),
        (OTHER_KEY, {"signer": OTHER, "flower_key": OTHER_FLOWER_KEY}, "certificate"),
    ],
)
def test_no_key_is_taken_over_silently(rig: Rig, key: bytes, changes: dict[str, str], shared: str) -> None:
    assert enrol(rig, statement(invite(rig))).status_code == 201
    body = statement(invite(rig, "borealis"), key, network="borealis", **changes)
    response = enrol(rig, body)
    assert (response.status_code, response.json()["code"]) == (409, "key_taken")
    assert shared in response.json()["detail"]


def test_missing_flower_keys_and_certificates_do_not_conflict(rig: Rig) -> None:
    none = {"flower_key": "", "certificate": ZERO_DIGEST}
    assert enrol(rig, statement(invite(rig), **none)).status_code == 201
    body = statement(invite(rig, "borealis"), OTHER_KEY, network="borealis", signer=OTHER, **none)
    assert enrol(rig, body).status_code == 201


def test_rejected_network_can_enrol_again_with_a_new_invite(rig: Rig) -> None:
    enrol(rig, statement(invite(rig)))
    refused = rig.post("/v1/enrolments/1/refusal", {"reason": "the account is not the one on paper"})
    assert (refused["status"], refused["reason"]) == ("refused", "the account is not the one on paper")
    for path, body in (("approval", {}), ("refusal", {"reason": "again"})):
        response = rig.admin.post(f"/v1/enrolments/1/{path}", json=body)
        assert (response.status_code, response.json()["code"]) == (409, "enrolment_decided")
    assert enrol(rig, statement(invite(rig))).json()["id"] == 2
    rig.post("/v1/enrolments/2/approval", {})
    assert rig.get("/v1/enrolments/1")["status"] == "refused"


def test_node_admitted_without_enrolment_is_not_replaced(rig: Rig) -> None:
    enrol(rig, statement(invite(rig)))
    rig.post("/v1/nodes", {"node": ACCOUNT, "signer": OTHER, "group": 1, "name": "aurora"})
    response = rig.admin.post("/v1/enrolments/1/approval")
    assert (response.status_code, response.json()["code"]) == (409, "conflict")
    assert rig.get("/v1/enrolments/1")["status"] == "pending"
    again = rig.admin.post("/v1/enrolments/invites", json={"network": "aurora", "group": 1})
    assert again.status_code == 409


def test_only_an_admin_invites_reads_and_decides(rig: Rig) -> None:
    enrol(rig, statement(invite(rig)))
    operator = rig.operator(OTHER)
    for client, status in ((rig.anonymous, 401), (operator, 403), (rig.coordinator, 403)):
        for method, path in (
            ("POST", "/v1/enrolments/invites"),
            ("GET", "/v1/enrolments"),
            ("GET", "/v1/enrolments/1"),
            ("POST", "/v1/enrolments/1/approval"),
            ("POST", "/v1/enrolments/1/refusal"),
        ):
            body = {"network": "x", "group": 1} if path.endswith("invites") else {"reason": "x"}
            json_body = body if method == "POST" else None
            assert client.request(method, path, json=json_body).status_code == status, path
    assert rig.auditor.get("/v1/enrolments/1").json() == rig.get("/v1/enrolments/1")
    assert rig.auditor.post("/v1/enrolments/1/approval").status_code == 403
    assert rig.admin.get("/v1/enrolments/2").status_code == 404
    for changes in (
        {"group": 0},
        {"ttl_s": 1},
        {"ttl_s": 1 << 40},
        {"network": ""},
        {"network": "\u202e"},
    ):
        body = {"network": "x", "group": 1, **changes}
        assert rig.admin.post("/v1/enrolments/invites", json=body).status_code == 422


def test_concurrent_use_of_an_invite_admits_only_one(rig: Rig) -> None:
    """Of two simultaneous statements for one invite, exactly one is accepted."""
    secret = invite(rig)
    bodies = [
        statement(secret),
        statement(secret, OTHER_KEY, signer=OTHER, flower_key="", certificate=ZERO_DIGEST),
    ]
    with ThreadPoolExecutor(2) as threads:
        responses = list(threads.map(lambda body: enrol(rig, body).status_code, bodies))
    assert sorted(responses) == [201, 409]


# Over HTTP, with the commands of both sides


@pytest.fixture
def hub_url(rig: Rig) -> Iterator[str]:
    """The URL of the rig's API, served on a real socket."""
    port = reserve_port()
    server = uvicorn.Server(uvicorn.Config(rig.app, host="127.0.0.1", port=port, log_level="error"))
    thread = threading.Thread(target=server.run)
    thread.start()
    deadline_s = time.monotonic() + DEADLINE_S
    while not server.started:
        assert time.monotonic() < deadline_s, "the server did not start"
        time.sleep(0.01)
    yield f"http://127.0.0.1:{port}"
    server.should_exit = True
    thread.join(DEADLINE_S)


def run_hub_command(url: str, rig: Rig, folder: Path, *arguments: str) -> Result:
    """Run one of the council's CLI commands."""
    token = folder / "admin-token"
    token.write_text(rig.admin.headers["Authorization"].removeprefix("Bearer "))
    return run.invoke(hub_app, [*arguments, "--url", url, "--token-file", str(token), "--json"])


@pytest.mark.slow
@pytest.mark.usefixtures("forks")
def test_enrolment_through_the_hub_and_node_commands(
    rig: Rig, hub_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "deployment.json").write_bytes(DEPLOYMENT.to_json())
    for name, value in {"PUBLIC_URL": hub_url, "DEPLOYMENT_FILE": tmp_path / "deployment.json"}.items():
        monkeypatch.setenv(f"COLLEGIUM_{name}", str(value))
    # The chain is a double without an endpoint.
    monkeypatch.setattr("deploy.node.setup.describe_council", lambda *_: "the council")
    node, invite_file = tmp_path / "node", tmp_path / "invite"
    invited = run_hub_command(
        hub_url,
        rig,
        tmp_path,
        "admin",
        "invite",
        "--name",
        "aurora",
        "--group",
        "1",
        "--out",
        str(invite_file),
    )
    assert invited.exit_code == 0, invited.output
    invite = Invite.parse(invite_file.read_text())
    assert invite.secret not in invited.output
    assert stat.S_IMODE(invite_file.stat().st_mode) == 0o600

    init = ["init", "--json", "--folder", str(node), "--rpc-url", "http://127.0.0.1:1", "--site", "one"]
    init += ["--server-host", "localhost", "--invite"]
    other = tmp_path / "other"
    other.write_text(invite.to_json_with_secret("collegium_invite_guessed"))
    for file, code in ((tmp_path / "none", 2), (tmp_path / "deployment.json", 2), (other, 3)):
        assert run.invoke(node_app, [*init, str(file)]).exit_code == code
    # A hub without TLS knows no Flower keys.
    create_flower_key(node / "flower.key")
    set_settings(node / "node.toml", flower_key_file="flower.key", superlink_url="https://127.0.0.1:1")
    flower_key = read_public_flower_key(node / "flower.key").decode()
    made = run.invoke(node_app, [*init, str(invite_file)])
    assert made.exit_code == 0, made.output
    assert invite.secret not in made.output
    rows = ApiStore(node / "node.toml").list_events(None, 9).items
    assert [each.outcome for each in rows] == ["started", "refused", "started", "done"]
    account = json.loads(made.stdout)["data"]["address"]
    certificate = node / "federation" / "server" / "startup" / "server.crt"
    fingerprint = subprocess.run(
        ["openssl", "x509", "-in", certificate, "-noout", "-fingerprint", "-sha256"],
        check=True,
        capture_output=True,
        text=True,
    ).stdout.partition("=")[2]
    kept = rig.get("/v1/enrolments/1")["statement"]
    assert (kept["node"], kept["signer"], kept["flower_key"]) == (account, account, flower_key)
    assert kept["certificate"] == "0x" + fingerprint.strip().replace(":", "").lower()

    listed = run_hub_command(hub_url, rig, tmp_path, "api", "list_enrolments")
    assert json.loads(listed.stdout)["data"]["items"][0]["status"] == "pending"
    approved = run_hub_command(hub_url, rig, tmp_path, "admin", "approve", "1")
    rig.sign_action(json.loads(approved.stdout)["data"])
    rig.step_until(lambda: rig.get("/v1/nodes")["items"])
    refused = run_hub_command(
        hub_url, rig, tmp_path, "api", "refuse_enrolment", "enrolment=1", "reason=too late"
    )
    assert refused.exit_code == 3

    again = run_hub_command(
        hub_url, rig, tmp_path, "admin", "invite", "--name", "b", "--group", "1", "--out", str(invite_file)
    )
    assert again.exit_code == 2
    assert Invite.parse(invite_file.read_text()) == invite

    # The network has lost its keys and starts over in a new group, since it cannot sign for the old one.
    inviting = ("admin", "invite", "--name", "aurora", "--group", "2", "--out", str(tmp_path / "second"))
    assert run_hub_command(hub_url, rig, tmp_path, *inviting).exit_code == 3
    ended = run_hub_command(hub_url, rig, tmp_path, "api", "end_enrolment", "enrolment=1")
    rig.sign_action(rig.get(f"/v1/governance-actions/{json.loads(ended.stdout)['data']['action']}"))
    rig.step_until(lambda: not rig.get("/v1/nodes")["items"][0]["admitted"])
    assert (
        json.loads(run_hub_command(hub_url, rig, tmp_path, "api", "end_enrolment", "enrolment=1").stdout)[
            "data"
        ]["action"]
        is None
    )
    assert run_hub_command(hub_url, rig, tmp_path, *inviting).exit_code == 0
    anew = run.invoke(node_app, [*init, str(tmp_path / "second"), "--folder", str(tmp_path / "anew")])
    assert json.loads(anew.stdout)["data"]["enrolment"] == 2
    assert run_hub_command(hub_url, rig, tmp_path, "api", "end_enrolment", "enrolment=2").exit_code == 3
    assert run_hub_command(hub_url, rig, tmp_path, "admin", "approve", "2").exit_code == 0
