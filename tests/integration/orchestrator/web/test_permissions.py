"""Every API operation is called as every role and checked against the ``permissions`` table."""

from collections.abc import Iterator
from typing import Any

import pytest
from fastapi.routing import APIRoute
from fastapi.testclient import TestClient

from contracts.api.identity import Role
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import ROLES
from tests.support import api_operations
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS

NOT_ROUTES = {"get_unpublished_artifact", "open_dashboard", "add_passkey"}
"""Permissions that have a row but no API route. Passkeys are created by a browser."""
IN_PATHS = {"digest": "0x" + "00" * 32, "node": NETWORKS[0].address}
ARTIFACT_OPERATIONS = ("get_artifact", "get_artifact_size")
"""Allowed for all roles once the chain has made the artifact public."""
HARMLESS_QUERIES = {"follow_events": {"after": "-1"}}
"""Queries that are rejected after the role check; a valid stream request would never end."""


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rig]:
    rig = Rig(tmp_path_factory.mktemp("roles"))
    yield rig
    rig.close()


def operations(rig: Rig) -> list[tuple[str, str, str]]:
    """Return the id, method and path of every operation, including the documentation routes."""
    described = api_operations.operations(rig.app.openapi(), IN_PATHS)
    return [(operation.name, operation.method, operation.path) for operation in described]


def make_client(rig: Rig, role: Role) -> TestClient:
    return rig.operator(NETWORKS[0].address) if role == "operator" else rig.clients[role]


def call_operation(client: TestClient, operation: str, method: str, path: str) -> Any:
    return client.request(method, path, params=HARMLESS_QUERIES.get(operation))


def test_the_table_has_a_row_for_each_operation_and_no_other(rig: Rig) -> None:
    described = {operation for operation, _, _ in operations(rig)}
    assert described == (set(permissions.ALLOWED) | permissions.OPEN_OPERATIONS) - NOT_ROUTES


def test_every_route_outside_the_dashboard_is_described(rig: Rig) -> None:
    described = {path for _, _, path in operations(rig)}
    routes = [route for route in rig.app.routes if isinstance(route, APIRoute)]
    for route in routes:
        if route.path.startswith("/v1/"):
            names = {name: IN_PATHS.get(name, "1") for name in route.param_convertors}
            assert route.path.format(**names) in described, route.path


@pytest.mark.parametrize("role", ROLES)
def test_every_operation_as_every_role(rig: Rig, role: Role) -> None:
    client = make_client(rig, role)
    # Operations that would revoke the calling token are covered by the token tests; an admin may manage every
    # token.
    for operation, method, path in operations(rig):
        if operation in (*permissions.OPEN_OPERATIONS, "revoke_current_token") or (operation, role) in (
            ("revoke_token", "admin"),
            ("rotate_token", "admin"),
        ):
            continue
        response = call_operation(client, operation, method, path)
        code = response.json().get("code") if response.status_code >= 400 and response.content else None
        if role in permissions.ALLOWED[operation]:
            assert response.status_code != 401, (operation, role)
            is_early = operation in ARTIFACT_OPERATIONS and code in (None, "not_public_yet")
            lacks_grant = (role, operation, code) == ("operator", "put_artifact", "no_grant")
            assert response.status_code != 403 or is_early or lacks_grant, (operation, role, code)
        else:
            assert (response.status_code, code) == (403, "not_allowed"), (operation, role)


def test_every_operation_without_a_token(rig: Rig) -> None:
    for operation, method, path in operations(rig):
        response = call_operation(rig.anonymous, operation, method, path)
        if operation in permissions.OPEN_OPERATIONS:
            assert response.status_code not in (401, 403), operation
        else:
            assert response.status_code == 401, operation
            assert method == "HEAD" or response.json()["code"] == "unauthenticated", operation
            assert response.headers["www-authenticate"] == "Bearer"


def test_rows_that_must_never_change() -> None:
    """Written by hand, so that the table is not checked only against itself."""
    writing_for_the_consortium = ("admit_node", "create_task", "pause_task", "cancel_task")
    for operation in writing_for_the_consortium:
        assert permissions.ALLOWED[operation] == ("admin",)
    for operation in ("propose", "commit", "reveal", "attest", "create_grant", "get_unpublished_artifact"):
        assert set(permissions.ALLOWED[operation]) == {"admin", "coordinator"}
    auditors_write = {
        operation
        for operation in permissions.list_operations("auditor")
        if not operation.startswith(("get_", "list_", "follow_", "describe", "export_", "verify_"))
    }
    assert auditors_write == {
        "create_ticket",
        "open_dashboard",
        "add_passkey",
        "remove_passkey",
        # These only relay what a council member signed.
        "sign_action",
        "submit_action",
        "rotate_token",
        "revoke_token",
        "revoke_current_token",
    }
    of_networks_alone = {
        "decline_task",
        "explain_fault",
        "publish_policy",
        "report_sites",
        "report_egress",
        "report_withdrawal",
        "report_statistics",
        "report_validation",
    }
    for role in ROLES:
        assert permissions.list_operations(role) - permissions.list_operations("admin") == (
            of_networks_alone if role == "operator" else set()
        )


def test_route_without_a_row_cannot_be_created() -> None:
    with pytest.raises(LookupError, match="no_such_operation"):
        permissions.get_allowed_roles("no_such_operation")
