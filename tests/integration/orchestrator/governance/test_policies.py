"""Sites and policies: only their own network reports them, and no edit is lost."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import rfc8785

from contracts.digests import sha256_digest
from orchestrator.events.queries import StreamRepository
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS

NODE, OTHER = NETWORKS[0].address, NETWORKS[1].address
SITES, POLICY = f"/v1/nodes/{NODE}/sites", f"/v1/nodes/{NODE}/policy"
TWO_SITES = {"sites": [{"name": "clinic b"}, {"name": "clinic a", "problem": "paused"}]}
DOCUMENT = {"min_epsilon": 4, "tasks": ["coding"], "Ä": None}


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.admit_networks()
    rig.worker.run_once()
    yield rig
    rig.close()


def put(rig: Rig, path: str, body: Any, **headers: str) -> Any:
    """Send a PUT as the first network's operator."""
    names = {name.replace("_", "-"): value for name, value in headers.items()}
    return rig.operator(NODE).put(path, json=body, headers=names)


def test_network_reports_and_replaces_its_sites(rig: Rig) -> None:
    declared = put(rig, SITES, TWO_SITES)
    assert declared.status_code == 200, declared.text
    assert [site["name"] for site in declared.json()["sites"]] == ["clinic a", "clinic b"]
    assert rig.get(SITES) == declared.json()
    put(rig, SITES, {"sites": [{"name": "clinic a", "problem": "not_connected"}]})
    assert [(site["name"], site["problem"]) for site in rig.get(SITES)["sites"]] == [
        ("clinic a", "not_connected")
    ]
    assert rig.get(f"/v1/nodes/{OTHER}/sites")["sites"] == []


def test_operator_sees_its_own_network_and_nobody_else_reports_for_it(rig: Rig) -> None:
    put(rig, SITES, TWO_SITES)
    other_operator = rig.operator(OTHER)
    for path, body in ((SITES, TWO_SITES), (POLICY, {"document": DOCUMENT})):
        assert other_operator.get(path).status_code == 403
        for client, code in (
            (other_operator, "not_the_operator"),
            (rig.admin, "not_allowed"),
            (rig.auditor, "not_allowed"),
            (rig.coordinator, "not_allowed"),
        ):
            response = client.put(path, json=body)
            assert (response.status_code, response.json()["code"]) == (403, code)
        assert rig.anonymous.put(path, json=body).status_code == 401
    assert rig.auditor.get(SITES).json() == rig.operator(NODE).get(SITES).json()
    assert rig.get(SITES)["sites"][0]["problem"] == "paused"


def test_concurrent_edits_do_not_overwrite_each_other(rig: Rig) -> None:
    one = {"document": DOCUMENT}
    tag = put(rig, POLICY, one).headers["ETag"]
    assert rig.operator(NODE).get(POLICY).headers["ETag"] == tag
    assert put(rig, POLICY, {"document": {}}, If_Match=tag).status_code == 200
    late = put(rig, POLICY, one, If_Match=tag)
    assert (late.status_code, late.json()["code"]) == (412, "precondition_failed")
    assert put(rig, POLICY, one).status_code == 200


def test_every_version_of_a_policy_stays_readable_by_its_digest(rig: Rig) -> None:
    assert rig.admin.get(POLICY).status_code == 404
    first = put(rig, POLICY, {"document": DOCUMENT}).json()
    assert (first["version"], first["digest"]) == (1, sha256_digest(rfc8785.dumps(DOCUMENT)))
    again = put(rig, POLICY, {"document": dict(reversed(DOCUMENT.items()))}).json()
    assert again == first
    second = put(rig, POLICY, {"document": {}}).json()
    assert second["version"] == 2
    assert rig.get(POLICY) == second
    assert rig.get(f"{POLICY}/versions")["items"] == [first, second]


@pytest.mark.parametrize(
    "content",
    [
        b'{"document": []}',
        b'{"document": {"big": 9007199254740993}}',
        b'{"document": {"nan": NaN}}',
        json.dumps({"document": {"long": "x" * (1 << 16)}}).encode(),
        b'{"document": ' + b'{"a":' * 33 + b"1" + b"}" * 34,
        b'{"document": {"a": ' + b"[" * 300 + b"]" * 300 + b"}}",
        b'{"document": {"lone": "\\ud800"}}',
        b"{}",
    ],
)
def test_policies_that_have_no_canonical_form_are_refused(rig: Rig, content: bytes) -> None:
    response = rig.operator(NODE).put(POLICY, content=content, headers={"Content-Type": "application/json"})
    assert response.status_code == 422, response.text
    assert rig.admin.get(POLICY).status_code == 404


def test_policy_nesting_depth_is_limited(rig: Rig) -> None:
    deep: dict[str, Any] = {}
    for _ in range(30):
        deep = {"a": deep}
    assert put(rig, POLICY, {"document": deep}).status_code == 200
    assert rig.get(POLICY)["document"] == deep
    too_deep = b'{"document": ' + b'{"a":' * 2000 + b"1" + b"}" * 2001
    response = rig.operator(NODE).put(POLICY, content=too_deep, headers={"Content-Type": "application/json"})
    assert response.status_code == 422


def test_unadmitted_node_has_no_sites_or_policy(rig: Rig) -> None:
    nobody = "0x" + "99" * 20
    for path in (f"/v1/nodes/{nobody}/sites", f"/v1/nodes/{nobody}/policy"):
        assert rig.admin.get(path).json()["code"] == "unknown_node"


def test_reports_appear_in_the_audit_log_and_the_event_stream(rig: Rig) -> None:
    put(rig, SITES, TWO_SITES)
    put(rig, SITES, TWO_SITES)
    put(rig, POLICY, {"document": DOCUMENT})
    rows = [
        row
        for row in rig.get("/v1/audit?limit=200")["items"]
        if row["operation"].startswith(("report_", "publish_"))
    ]
    assert [(row["operation"], row["node"], row["role"]) for row in rows] == [
        ("report_sites", NODE, "operator"),
        ("publish_policy", NODE, "operator"),
    ]
    with rig.database.read() as unit:
        kinds = [line.announcement.kind for line in unit[StreamRepository].after(0, 1000)]
    assert kinds.count("sites.reported") == kinds.count("policy.published") == 1
