"""An operator's own read-only tokens."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fastapi.testclient import TestClient

from contracts.protocol.governance_actions import Dismiss
from contracts.protocol.messages import Rotation
from orchestrator.identity.tables import TokenRecord
from orchestrator.web.access.permissions import list_read_operations
from orchestrator.web.access.principal import ROLES
from tests.integration.orchestrator.governance.test_membership import NEW_KEY, header, signed
from tests.integration.orchestrator.identity.test_revocation import NODE, OTHER, sign_in_by_key
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig

TOKEN = {"name": "monitoring", "role": "operator", "node": NODE, "ttl_s": 365 * 86_400, "read_only": True}


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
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


def test_a_token_works_although_its_scope_names_a_removed_operation(rig: Rig) -> None:
    # Not from a sign-in with a key, whose tokens cannot be rotated.
    operator = connect(rig, rig.admin.post("/v1/tokens", json=TOKEN | {"read_only": False}).json()["secret"])
    created = operator.post("/v1/tokens", json=TOKEN | {"ttl_s": 60}).json()
    with rig.database.write() as unit:
        unit.get_one(TokenRecord, created["token"]).operations = ["list_deliveries", "list_nodes"]
    assert connect(rig, created["secret"]).get("/v1/nodes").status_code == 200
    assert operator.get("/v1/tokens").status_code == 200
    assert operator.post(f"/v1/tokens/{created['token']}/rotation").is_success


def test_read_only_scope_has_only_safe_methods(rig: Rig) -> None:
    readable = frozenset().union(*map(list_read_operations, ROLES))
    paths = rig.app.openapi()["paths"].values()
    methods = {method for path in paths for method, each in path.items() if each["operationId"] in readable}
    assert methods == {"get", "head"}


@pytest.mark.parametrize("event", ["dismissal", "key rotation"])
def test_tokens_end_with_the_networks_access(rig: Rig, operator: TestClient, event: str) -> None:
    monitor = connect(rig, operator.post("/v1/tokens", json=TOKEN).json()["secret"])
    if event == "dismissal":
        rig.execute_action(Dismiss(node=NODE))
    else:
        rig.post(f"/v1/nodes/{NODE}/rotations", signed(Rotation(**header(), signer=NEW_KEY.address)))
        rig.step_until(lambda: rig.get(f"/v1/nodes/{NODE}")["signer"] == NEW_KEY.address)
    assert monitor.get("/v1/nodes").status_code == 401


def test_hub_flags_a_node_of_another_message_format(operator: TestClient) -> None:
    own = operator.get("/healthz").headers["Collegium-Version"]
    for version, is_compatible in ((own, True), (f"9{own}", True), (f"{own}0", False)):
        report = {"version": version, "sites": [{"name": "north", "version": version}]}
        status = operator.put(f"/v1/nodes/{NODE}/sites", json=report).json()
        assert (status["sites"][0]["version"], status["is_compatible"]) == (version, is_compatible)
