"""An operator's own read-only tokens and webhooks."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fastapi.testclient import TestClient

from contracts.protocol.governance_actions import Dismiss
from contracts.protocol.messages import Rotation
from orchestrator.composition import WebhookConfig
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.web.access.permissions import list_read_operations
from orchestrator.web.access.principal import ROLES
from orchestrator.webhooks.service import MAX_SUBSCRIPTIONS_PER_NODE, WebhookKey
from orchestrator.webhooks.tables import Delivery
from tests.integration.orchestrator.governance.test_membership import NEW_KEY, header, signed
from tests.integration.orchestrator.identity.test_revocation import NODE, OTHER, sign_in_by_key
from tests.integration.orchestrator.test_storage_quotas import ReceiversDouble
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig

TOKEN = {"name": "monitoring", "role": "operator", "node": NODE, "ttl_s": 365 * 86_400, "read_only": True}
WEBHOOK = {"url": "https://receiver.test/in"}


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path), webhooks=WebhookConfig(ReceiversDouble(), WebhookKey(b"k")))
    rig.admit_networks()
    yield rig
    rig.close()


def connect(rig: Rig, secret: str) -> TestClient:
    return TestClient(rig.app, headers={"Authorization": f"Bearer {secret}"})


@pytest.fixture
def operator(rig: Rig) -> TestClient:
    return connect(rig, sign_in_by_key(rig))


def test_only_a_read_only_token_outlives_its_creator(rig: Rig, operator: TestClient) -> None:
    refused: list[dict[str, Any]] = [{"read_only": False}, {"node": OTHER}, {"operations": ["create_token"]}]
    assert [operator.post("/v1/tokens", json=TOKEN | each).status_code for each in refused] == [403, 403, 422]
    monitor = connect(rig, operator.post("/v1/tokens", json=TOKEN).json()["secret"])
    rig.clock.unix_s += 300 * 86_400
    assert operator.get("/v1/nodes").status_code == 401
    assert [monitor.get(f"/v1/nodes/{node}/sites").status_code for node in (NODE, OTHER)] == [200, 403]
    assert monitor.post("/v1/tokens", json=TOKEN).status_code == 403


def test_read_only_scope_has_only_safe_methods(rig: Rig) -> None:
    readable = frozenset().union(*map(list_read_operations, ROLES))
    paths = rig.app.openapi()["paths"].values()
    methods = {method for path in paths for method, each in path.items() if each["operationId"] in readable}
    assert methods == {"get", "head"}


def test_operator_cannot_see_or_change_other_webhooks(rig: Rig, operator: TestClient) -> None:
    for owner in (rig.admin, rig.operator(OTHER)):
        webhook = owner.post("/v1/webhooks", json=WEBHOOK).json()["id"]
        with rig.database.write() as unit:
            unit.add(failed := Delivery(webhook, 1, 0, 1 << 40, attempts=1, error="refused"))
        calls = [
            ("DELETE", ""),
            ("POST", "/tries"),
            ("GET", "/deliveries"),
            ("POST", f"/deliveries/{failed.id}/replay"),
        ]
        assert {
            operator.request(method, f"/v1/webhooks/{webhook}{path}").status_code for method, path in calls
        } == {404}
        for reader, count in ((owner, 1), (operator, 0)):
            assert [each["kind"] for each in reader.get("/v1/overview").json()["problems"]].count(
                "webhook"
            ) == count
    assert operator.get("/v1/webhooks").json()["items"] == []
    statuses = [
        operator.post("/v1/webhooks", json=WEBHOOK).status_code for _ in range(MAX_SUBSCRIPTIONS_PER_NODE + 1)
    ]
    assert statuses == [201] * MAX_SUBSCRIPTIONS_PER_NODE + [422]


def test_webhook_gets_only_public_events_and_those_of_its_network(rig: Rig, operator: TestClient) -> None:
    webhook = operator.post("/v1/webhooks", json=WEBHOOK).json()["id"]
    events = [
        ("round.closed", None),
        ("fault.recorded", NODE),
        ("fault.recorded", OTHER),
        ("action.drafted", None),
    ]
    with rig.database.write() as unit:
        last = unit[StreamRepository].last_id()
        for kind, node in events:
            unit[StreamRepository].append(Announcement(kind, node=node), rig.clock.unix_s)
    assert rig.worker.webhooks is not None
    rig.worker.webhooks.run_once()
    deliveries = operator.get(f"/v1/webhooks/{webhook}/deliveries").json()["items"]
    assert {each["event"] for each in deliveries} == {last + 1, last + 2}


@pytest.mark.parametrize("event", ["dismissal", "key rotation"])
def test_tokens_and_webhooks_end_with_the_networks_access(rig: Rig, operator: TestClient, event: str) -> None:
    monitor = connect(rig, operator.post("/v1/tokens", json=TOKEN).json()["secret"])
    for owner in (rig.admin, operator):
        owner.post("/v1/webhooks", json=WEBHOOK | {"kinds": ["fault.*"]}).raise_for_status()
    if event == "dismissal":
        rig.execute_action(Dismiss(node=NODE))
    else:
        rig.post(f"/v1/nodes/{NODE}/rotations", signed(Rotation(**header(), signer=NEW_KEY.address)))
        rig.step_until(lambda: rig.get(f"/v1/nodes/{NODE}")["signer"] == NEW_KEY.address)
    assert monitor.get("/v1/nodes").status_code == 401
    assert [each["node"] for each in rig.get("/v1/webhooks")["items"]] == [None]


def test_hub_flags_a_node_of_another_message_format(operator: TestClient) -> None:
    own = operator.get("/healthz").headers["Collegium-Version"]
    for version, is_compatible in ((own, True), (f"9{own}", True), (f"{own}0", False)):
        report = {"version": version, "sites": [{"name": "north", "version": version}]}
        status = operator.put(f"/v1/nodes/{NODE}/sites", json=report).json()
        assert (status["sites"][0]["version"], status["is_compatible"]) == (version, is_compatible)
