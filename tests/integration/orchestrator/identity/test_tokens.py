"""API tokens: who may create, list, rotate and revoke which token."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fastapi.testclient import TestClient

from collegium.common.web.errors import UnauthenticatedError
from orchestrator.identity.tokens import DEFAULT_LIFETIME_S, MAX_LIFETIME_S, TokenCreateRequest, TokenService
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig, new_database
from tests.support.orchestrator_rig import NETWORKS

NODE, OTHER_NODE = NETWORKS[0].address, NETWORKS[1].address


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def create_token(client: TestClient, **request: Any) -> Any:
    response = client.post("/v1/tokens", json={"name": "a token", "role": "auditor"} | request)
    assert response.status_code == 201, response.text
    return response.json()


def status_and_code(client: TestClient, **request: Any) -> tuple[int, str]:
    response = client.post("/v1/tokens", json={"name": "a token", "role": "auditor"} | request)
    return response.status_code, response.json()["code"]


def status_with(rig: Rig, secret: str, path: str = "/v1/tasks", method: str = "GET") -> int:
    return rig.anonymous.request(method, path, headers={"Authorization": f"Bearer {secret}"}).status_code


def client_with(rig: Rig, secret: str) -> TestClient:
    client = TestClient(rig.app)
    client.headers["Authorization"] = f"Bearer {secret}"
    return client


def test_token_is_created_listed_used_and_revoked_immediately(rig: Rig) -> None:
    token = create_token(rig.admin)
    assert token["expires_unix_s"] == rig.clock.unix_s + DEFAULT_LIFETIME_S
    assert (token["issued_by"], token["node"], token["operations"]) == ("admin", None, None)
    listed = rig.get("/v1/tokens")["items"]
    assert {key: value for key, value in token.items() if key != "secret"} in listed
    assert all("secret" not in item for item in listed)
    assert status_with(rig, token["secret"]) == 200
    path = f"/v1/tokens/{token['token']}"
    assert rig.admin.delete(path).status_code == 204
    assert status_with(rig, token["secret"]) == 401
    assert rig.admin.delete(path).status_code == 404


@pytest.mark.parametrize("role", ["admin", "auditor", "coordinator"])
def test_holder_can_revoke_a_token_without_its_id(rig: Rig, role: str) -> None:
    secret = create_token(rig.admin, role=role)["secret"]
    assert status_with(rig, secret, "/v1/tokens/current", "DELETE") == 204
    assert status_with(rig, secret, "/v1/tokens/current", "DELETE") == 401
    assert rig.clients[role].get("/v1/tokens/current").status_code == 200


@pytest.mark.parametrize("is_replaced", [False, True], ids=["revoked", "replaced"])
def test_just_revoked_token_cannot_create_another(rig: Rig, is_replaced: bool) -> None:
    """This also holds for a request that was authenticated a moment earlier."""
    tokens = TokenService(rig.database, rig.clock)
    secret = create_token(rig.admin, role="admin", ttl_s=600)["secret"]
    caller = tokens.authenticate(secret)
    assert caller is not None
    assert caller.token is not None
    rig.clock.unix_s += 1
    if is_replaced:
        tokens.rotate(caller, caller.token)
    else:
        tokens.revoke(caller, caller.token)
    listed = rig.get("/v1/tokens")["items"]
    for late in (
        lambda: tokens.create(caller, TokenCreateRequest(name="a way back", role="admin")),
        lambda: tokens.rotate(caller, 1),
        lambda: tokens.revoke(caller, 1),
    ):
        with pytest.raises(UnauthenticatedError):
            late()
    assert rig.get("/v1/tokens")["items"] == listed


def test_admin_can_create_operator_tokens_without_having_their_rights(rig: Rig) -> None:
    assert create_token(rig.admin, role="operator", node=NODE)["node"] == NODE
    narrow = create_token(rig.admin, role="operator", node=NODE, operations=["report_sites"])
    assert narrow["operations"] == ["report_sites"]
    assert status_and_code(rig.admin, role="admin", operations=["report_sites"])[0] == 422


def test_token_expires(rig: Rig) -> None:
    secret = create_token(rig.admin, ttl_s=60)["secret"]
    rig.clock.unix_s += 59
    assert status_with(rig, secret) == 200
    rig.clock.unix_s += 1
    assert status_with(rig, secret) == 401


def test_rotated_token_is_invalid_immediately(rig: Rig) -> None:
    token = create_token(rig.admin, ttl_s=1000)
    rig.clock.unix_s += 500
    again = client_with(rig, token["secret"]).post(f"/v1/tokens/{token['token']}/rotation").json()
    assert again["token"] == token["token"]
    assert again["expires_unix_s"] == rig.clock.unix_s + 1000
    assert status_with(rig, token["secret"]) == 401
    assert status_with(rig, again["secret"]) == 200


def test_scoped_token_is_limited_to_its_operations(rig: Rig) -> None:
    secret = create_token(rig.admin, role="admin", operations=["list_tasks", "create_token"])["secret"]
    assert status_with(rig, secret) == 200
    for method, path in (("GET", "/v1/nodes"), ("POST", "/v1/tasks"), ("GET", "/v1/tokens")):
        assert status_with(rig, secret, path, method) == 403
    narrowed = client_with(rig, secret)
    for request in ({"role": "admin"}, {"role": "auditor"}, {"operations": ["list_tasks", "list_nodes"]}):
        assert status_and_code(narrowed, **request) == (403, "not_allowed")
    assert create_token(narrowed, operations=["list_tasks"])["operations"] == ["list_tasks"]


def test_token_cannot_have_more_rights_than_its_creator(rig: Rig) -> None:
    operator = rig.operator(NODE)
    for role in ("admin", "auditor", "coordinator"):
        assert status_and_code(operator, role=role) == (403, "not_allowed")
    assert status_and_code(operator, role="operator", node=OTHER_NODE) == (403, "not_allowed")
    assert status_and_code(operator, role="operator", node=NODE, ttl_s=DEFAULT_LIFETIME_S + 60) == (
        403,
        "not_allowed",
    )
    for client in (rig.auditor, rig.coordinator):
        assert status_and_code(client, role="auditor") == (403, "not_allowed")
    own = create_token(operator, role="operator", node=NODE, ttl_s=600, operations=["list_tasks"])
    assert own["node"] == NODE
    assert status_with(rig, own["secret"]) == 200


def test_operator_manages_only_its_own_nodes_tokens(rig: Rig) -> None:
    operator = rig.operator(NODE)
    of_another = create_token(rig.admin, role="operator", node=OTHER_NODE)["token"]
    of_admin = rig.get("/v1/tokens/current")["token"]
    assert {item["node"] for item in operator.get("/v1/tokens").json()["items"]} == {NODE}
    for token in (of_another, of_admin, 10_000):
        for response in (
            operator.delete(f"/v1/tokens/{token}"),
            operator.post(f"/v1/tokens/{token}/rotation"),
        ):
            assert (response.status_code, response.json()["code"]) == (404, "not_found")
    colleague = create_token(rig.admin, role="operator", node=NODE)
    assert operator.delete(f"/v1/tokens/{colleague['token']}").status_code == 204
    assert status_with(rig, colleague["secret"]) == 401


def test_short_lived_token_cannot_obtain_a_long_lived_one(rig: Rig) -> None:
    """Stealing a one-hour token must not yield the 90 days of a colleague's token."""
    short = client_with(rig, create_token(rig.admin, role="operator", node=NODE, ttl_s=3600)["secret"])
    colleague = create_token(rig.admin, role="operator", node=NODE)
    response = short.post(f"/v1/tokens/{colleague['token']}/rotation")
    assert (response.status_code, response.json()["code"]) == (403, "not_allowed")
    assert status_with(rig, colleague["secret"]) == 200, "nothing has changed"
    shorter = create_token(rig.admin, role="operator", node=NODE, ttl_s=600)
    assert short.post(f"/v1/tokens/{shorter['token']}/rotation").status_code == 201
    assert status_with(rig, shorter["secret"]) == 401


@pytest.mark.parametrize("role", ["auditor", "coordinator"])
def test_holder_can_rotate_and_revoke_only_its_own_token(rig: Rig, role: str) -> None:
    client, admins = rig.clients[role], rig.get("/v1/tokens/current")["token"]
    assert client.post(f"/v1/tokens/{admins}/rotation").status_code == 404
    assert client.delete(f"/v1/tokens/{admins}").status_code == 404
    own = client.get("/v1/tokens/current").json()
    assert (own["role"], own["name"]) == (role, role)
    again = client_with(rig, client.post(f"/v1/tokens/{own['token']}/rotation").json()["secret"])
    assert again.delete(f"/v1/tokens/{own['token']}").status_code == 204
    assert again.get("/v1/tasks").status_code == 401


@pytest.mark.parametrize(
    "token_request",
    [
        {"role": "operator"},
        {"role": "auditor", "node": NODE},
        {"role": "operator", "node": "0x12"},
        {"role": "reader"},
        {"operations": []},
        {"operations": ["admit_node"]},
        {"operations": ["no_such_operation"]},
        {"ttl_s": MAX_LIFETIME_S + 1},
        {"ttl_s": 0},
        {"name": "<script>"},
        {"more": 1},
    ],
)
def test_invalid_token_request_is_rejected(rig: Rig, token_request: dict[str, Any]) -> None:
    assert status_and_code(rig.admin, **token_request)[0] == 422


def test_secrets_are_not_shown_by_accident(tmp_path: Path) -> None:
    from orchestrator.common.clock import SystemClock
    from orchestrator.database import connect_database

    database = connect_database(new_database(tmp_path))
    issued = TokenService(database, SystemClock()).issue_to_signer(NODE, NODE, 60)
    assert issued.secret not in repr(issued)
    database.close()
