"""Storage quotas: what one caller can make the hub store is limited, without affecting others."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from contracts.digests import sha256_digest
from orchestrator.artifacts.receiving import MAX_UNFINISHED_UPLOADS
from orchestrator.audit import usage
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.members import policies
from orchestrator.identity import tokens
from orchestrator.identity.tables import TokenRecord
from orchestrator.identity.tokens import TokenService
from orchestrator.options import AppOptions
from orchestrator.web.idempotency import service as idempotency
from orchestrator.worker.housekeeping import EVENT_RETENTION_S, INVITE_RETENTION_S, delete_expired_rows
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import NO_LIMITS, Rig
from tests.support.orchestrator_rig import NETWORKS

NODE, OTHER = (network.address for network in NETWORKS[:2])
FEW = 3


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    options = AppOptions(limits=NO_LIMITS, artifact_daily_bytes=10_000)
    rig = Rig(tmp_path, databases.new(tmp_path), options=options)
    rig.admit_networks()
    rig.worker.run_once()
    yield rig
    rig.close()


def report(rig: Rig, node: str, number: int) -> Any:
    document = {"document": {"number": number}}
    return rig.operator(node).put(f"/v1/nodes/{node}/policy", json=document)


def test_daily_changes_per_caller_are_limited(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "MAX_CHANGES", {"operator": FEW})
    responses = [report(rig, NODE, number) for number in range(FEW + 1)]
    assert [response.status_code for response in responses] == [200] * FEW + [429]
    assert responses[-1].json()["code"] == "daily_limit"
    # Another token of the same node shares the quota.
    again = TokenService(rig.database, rig.clock).issue("operator", "another", node=NODE)
    path, body = f"/v1/nodes/{NODE}/policy", {"document": {}}
    headers = {"Authorization": f"Bearer {again}"}
    assert rig.anonymous.put(path, json=body, headers=headers).status_code == 429
    thiefs = rig.anonymous.get("/v1/tokens/current", headers=headers).json()["token"]
    assert rig.operator(NODE).delete(f"/v1/tokens/{thiefs}").is_success, "a thief cannot prevent that"
    assert report(rig, OTHER, 1).status_code == 200, "others have their own"
    rig.clock.unix_s += int(responses[-1].headers["retry-after"])
    assert report(rig, NODE, FEW).status_code == 200, "the next day"


def test_daily_bytes_per_caller_are_limited(rig: Rig) -> None:
    first, last, second = b"a" * 6000, b"c" * 6000, b"b" * 6000
    assert rig.put(first)
    assert rig.put(last), "it starts within the quota"
    path = f"/v1/artifacts/{sha256_digest(second)}"
    for headers in ({}, {"Content-Range": "bytes 0-5999/6000"}):
        response = rig.coordinator.put(path, content=second, headers=headers)
        assert (response.status_code, response.json()["code"]) == (429, "daily_limit")
    assert rig.coordinator.put(f"/v1/artifacts/{sha256_digest(first)}", content=first).status_code == 429
    assert rig.admin.put(path, content=second).status_code == 201, "another caller"


def test_unfinished_uploads_are_limited(rig: Rig) -> None:
    def begin(client: Any, number: int) -> int:
        digest = sha256_digest(str(number).encode())
        headers = {"Content-Range": "bytes 0-0/2"}
        return int(client.put(f"/v1/artifacts/{digest}", content=b"x", headers=headers).status_code)

    assert {begin(rig.coordinator, number) for number in range(MAX_UNFINISHED_UPLOADS)} == {202}
    assert begin(rig.coordinator, MAX_UNFINISHED_UPLOADS) == 409
    assert begin(rig.admin, MAX_UNFINISHED_UPLOADS) == 202


def test_node_tokens_are_limited_and_its_key_still_signs_in(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tokens, "MAX_TOKENS_PER_NODE", FEW)
    operator, body = rig.operator(NODE), {"name": "more", "role": "operator", "node": NODE, "ttl_s": 60}
    responses = [operator.post("/v1/tokens", json=body).status_code for _ in range(FEW)]
    assert responses == [201] * (FEW - 1) + [409], "the first is the operator's own"
    assert operator.post("/v1/tokens", json=body | {"name": tokens.BY_KEY}).status_code == 422
    service = TokenService(rig.database, rig.clock)
    issued = [service.issue_to_signer(NODE, NODE, 3600).secret for _ in range(FEW + 1)]
    assert [service.authenticate(secret) is not None for secret in issued] == [False] + [True] * FEW


def test_stored_idempotency_keys_are_limited(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "MAX_KEYS", FEW)

    def send_request(node: str, key: int) -> int:
        headers = {"Idempotency-Key": str(key)}
        message = {"node": node, "signer": node, "nonce": 9, "expiry_unix_s": 1 << 40}
        body = {"message": message, "signature": "0x" + "1b" * 65}
        return int(
            rig.operator(node).post(f"/v1/nodes/{node}/rotations", json=body, headers=headers).status_code
        )

    assert [send_request(NODE, key) for key in range(FEW + 1)] == [409] * FEW + [429]
    assert send_request(NODE, 0) == 409, "what is kept is given again"
    assert send_request(OTHER, 0) == 409
    rig.clock.unix_s += idempotency.RETENTION_S
    assert send_request(NODE, FEW) == 409


def test_policy_versions_are_limited(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(policies, "MAX_POLICY_VERSIONS", FEW)
    for number in range(FEW + 2):
        report(rig, NODE, number)
    kept = rig.get(f"/v1/nodes/{NODE}/policy/versions")["items"]
    assert [policy["version"] for policy in kept] == [3, 4, 5]


def test_old_entries_are_pruned(rig: Rig) -> None:
    rig.post("/v1/enrolments/invites", {"network": "late", "group": 9, "ttl_s": 3600})
    with rig.database.write() as unit:
        unit[StreamRepository].append(Announcement("round.final"), rig.clock.unix_s + EVENT_RETENTION_S)
        last = unit[StreamRepository].last_id()
    delete_expired_rows(rig.database, rig.clock)
    with rig.database.read() as unit:
        assert len(unit[StreamRepository].after(0, 1000)) == last
    rig.clock.unix_s += EVENT_RETENTION_S + INVITE_RETENTION_S
    delete_expired_rows(rig.database, rig.clock)
    with rig.database.read() as unit:
        assert [event.id for event in unit[StreamRepository].after(0, 1000)] == [last], "numbers go on"
        assert unit.count(TokenRecord) == 0
