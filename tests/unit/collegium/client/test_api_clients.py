"""Contract tests for both REST clients against the committed OpenAPI document."""

import io
import json
import re
import subprocess
import sys
from collections.abc import Callable
from typing import Any, get_args

import httpx
import jsonschema_rs
import pytest

from collegium.client.api import Client
from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from contracts.api.base import ResponseModel
from contracts.digests import sha256_digest
from contracts.protocol.messages import Approval, Attestation, Commit, Opening, Reveal, Revocation, Rotation
from tests.support.api_examples import AN_INTENT, DESCRIPTION
from tier_global.rounds import hub_client as node_hub
from tier_global.rounds.hub_client import HttpHub

NODE = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed"
DATA = b"an artifact"
DIGEST = sha256_digest(DATA)
SIGNATURE = "0x" + "1b" * 65
HEADER = {"node": NODE, "task": 1, "round": 2, "context": "0x" + "a1" * 16}
NONCE = {"node": NODE, "nonce": 0, "expiry_unix_s": 1_767_225_600}


def operation_for(method: str, path: str) -> dict[str, Any]:
    for template, item in DESCRIPTION["paths"].items():
        if re.fullmatch(re.sub(r"\{[^}]+\}", "[^/]+", template), path) and method.lower() in item:
            found: dict[str, Any] = item[method.lower()]
            return found
    raise AssertionError(f"the API has no {method} {path}")


def is_valid(schema: dict[str, Any], value: Any) -> bool:
    return jsonschema_rs.validator_for({**schema, "components": DESCRIPTION["components"]}).is_valid(value)


class OpenApiServer:
    """Fake server that returns the OpenAPI examples and rejects requests that violate the document."""

    def __init__(self) -> None:
        self.operations: list[str] = []

    def respond(self, request: httpx.Request) -> httpx.Response:
        operation = operation_for(request.method, request.url.path)
        self.operations.append(operation["operationId"])
        self._check(request, operation)
        if operation["operationId"] == "get_artifact":
            return httpx.Response(200, content=DATA)
        status = min(status for status in operation["responses"] if status.startswith("2"))
        content = operation["responses"][status].get("content", {})
        if status == "204":
            return httpx.Response(204)
        if "application/json" not in content:
            return httpx.Response(int(status), text="# a document")
        example = content["application/json"]["example"]
        if "next_cursor" in example:
            example = example | {"next_cursor": None}
        return httpx.Response(int(status), json=example)

    def _check(self, request: httpx.Request, operation: dict[str, Any]) -> None:
        queries = {each["name"] for each in operation.get("parameters", ()) if each["in"] == "query"}
        assert set(request.url.params) <= queries
        body = operation.get("requestBody")
        if body is None:
            assert request.content in (b"", b"{}", b"null")
        elif "application/json" in body["content"]:
            schema = body["content"]["application/json"]["schema"]
            assert is_valid(schema, json.loads(request.content)), request.content


CALLS: dict[str, Callable[[Client], Any]] = {
    "list_nodes": lambda api: list(api.nodes()),
    "admit_node": lambda api: api.admit_node(NODE, signer=NODE, group=1, name="aurora"),
    "list_tasks": lambda api: list(api.tasks()),
    "get_task": lambda api: api.task(1),
    "create_task": lambda api: api.create_task(name="small", terms=api.task(1).terms),
    "get_council": lambda api: api.council(),
    "list_actions": lambda api: list(api.actions("waiting")),
    "get_action": lambda api: api.action(DIGEST),
    "submit_action": lambda api: api.submit_action(api.action(DIGEST).file),
    "discard_action": lambda api: api.discard_action(DIGEST),
    "pause_task": lambda api: api.pause_task(1),
    "unpause_task": lambda api: api.unpause_task(1, if_match='"x"'),
    "cancel_task": lambda api: api.cancel_task(1),
    "list_rounds": lambda api: list(api.rounds(1)),
    "get_round": lambda api: api.round(1, 2),
    "list_points": lambda api: list(api.points(task=1, node=NODE)),
    "list_faults": lambda api: list(api.faults(task=1, node=NODE)),
    "list_models": lambda api: list(api.models()),
    "list_task_templates": lambda api: list(api.task_templates()),
    "put_task_template": lambda api: api.put_task_template(DIGEST),
    "delete_task_template": lambda api: api.delete_task_template(DIGEST),
    "export_evidence": lambda api: api.export_evidence(1, io.BytesIO()),
    "export_audit_log": lambda api: api.export_audit_log(io.BytesIO()),
    "get_model_card": lambda api: api.model_card(DIGEST),
    "put_artifact": lambda api: api.upload_bytes(DIGEST, DATA),
    "list_enrolments": lambda api: list(api.enrolments()),
    "invite_network": lambda api: api.invite_network("aurora", group=1, ttl_s=3_600),
    "approve_enrolment": lambda api: api.approve_enrolment(1),
    "end_enrolment": lambda api: api.end_enrolment(1),
    "refuse_enrolment": lambda api: api.refuse_enrolment(1, "not the key on paper"),
    "list_tokens": lambda api: list(api.tokens()),
    "get_current_token": lambda api: api.current_token(),
    "create_token": lambda api: api.create_token("export", "auditor", ttl_s=60, operations=["list_tasks"]),
    "rotate_token": lambda api: api.rotate_token(1),
    "revoke_token": lambda api: api.revoke_token(1),
    "revoke_current_token": lambda api: api.revoke_token(),
    "list_sessions": lambda api: list(api.sessions()),
    "end_session": lambda api: api.end_session(1),
    "create_ticket": lambda api: api.dashboard_ticket(),
}


@pytest.mark.parametrize("operation", CALLS)
def test_typed_client_conforms_to_openapi(operation: str) -> None:
    server = OpenApiServer()
    with Client("http://hub.test", "token", transport=httpx.MockTransport(server.respond)) as api:
        result = CALLS[operation](api)
    assert operation in server.operations
    first = result[0] if isinstance(result, list) else result
    if isinstance(first, ResponseModel):
        assert first.model_dump(mode="json")
    else:
        assert first is None or isinstance(first, str)


OPENING = Opening(**HEADER, adapter_digest=DIGEST, report_digest=DIGEST)
NODE_CALLS: dict[str, Callable[[HttpHub], Any]] = {
    "get_round": lambda hub: hub.round(1, 2),
    "get_task": lambda hub: hub.spec_digest(1),
    "list_nodes": lambda hub: hub.signers(),
    "check_signature": lambda hub: hub.accepts(NODE, DIGEST, SIGNATURE),
    "get_artifact": lambda hub: hub.spec_bytes(DIGEST),
    "get_artifact_size": lambda hub: hub.has_artifact(DIGEST),
    "create_grant": lambda hub: hub.grant(1, 2, NODE),
    "propose": lambda hub: hub.submit(OPENING.proposal(DIGEST), SIGNATURE, OPENING),
    "open_proposal": lambda hub: hub.submit(OPENING),
    "commit": lambda hub: hub.submit(Commit(**HEADER, commitment=DIGEST), SIGNATURE),
    "reveal": lambda hub: hub.submit(Reveal(**HEADER, scores_micronats=(1, -2), salt=DIGEST)),
    "attest": lambda hub: hub.submit(
        Attestation(**HEADER, aggregate_digest=DIGEST, score_micronats=5), SIGNATURE
    ),
    "approve_task": lambda hub: hub.submit(
        Approval(**NONCE, task=1, terms_digest=DIGEST, policy_digest=DIGEST), SIGNATURE
    ),
    "revoke_task": lambda hub: hub.submit(Revocation(**NONCE, task=1), SIGNATURE),
    "rotate_signer": lambda hub: hub.submit(Rotation(**NONCE, signer=NODE), SIGNATURE),
}


@pytest.mark.parametrize("operation", NODE_CALLS)
def test_node_client_conforms_to_openapi(operation: str) -> None:
    server = OpenApiServer()
    NODE_CALLS[operation](HttpHub("http://hub.test", "token", httpx.MockTransport(server.respond)))
    assert server.operations == [operation]


def test_every_node_message_type_is_covered() -> None:
    assert len(get_args(node_hub.NodeMessage)) == 3


# --- client behaviour


def client(*responses: httpx.Response | Exception, seen: list[httpx.Request] | None = None) -> Client:
    left = list(responses)

    def respond(request: httpx.Request) -> httpx.Response:
        if seen is not None:
            seen.append(request)
        next_one = left.pop(0)
        if isinstance(next_one, Exception):
            raise next_one
        return next_one

    return Client("http://hub.test", "token", transport=httpx.MockTransport(respond))


@pytest.fixture(autouse=True)
def _no_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.sleep", lambda _: None)


def test_post_is_retried_with_the_same_idempotency_key() -> None:
    seen: list[httpx.Request] = []
    busy = httpx.Response(503, json={"code": "unavailable", "detail": "later"})
    api = client(httpx.ReadError("gone"), busy, httpx.Response(202, json=AN_INTENT), seen=seen)
    assert api.post("/v1/tasks/1/approvals") == AN_INTENT
    assert len({request.headers["Idempotency-Key"] for request in seen}) == 1
    api = client(httpx.Response(202, json=AN_INTENT), seen=seen)
    api.post("/v1/tasks/1/approvals")
    assert seen[-1].headers["Idempotency-Key"] != seen[0].headers["Idempotency-Key"]


def test_retries_are_limited() -> None:
    with pytest.raises(HubUnavailableError):
        client(*(httpx.ConnectError("no") for _ in range(3))).pause_task(1)
    with pytest.raises(HubUnavailableError):
        client(httpx.ConnectError("no")).task(1)


def test_error_response_keeps_its_code() -> None:
    problem = {"code": "wrong_phase", "detail": "too late", "correlation_id": "abc"}
    with pytest.raises(HubRejectedError) as refused:
        client(httpx.Response(409, json=problem)).task(1)
    error = refused.value
    assert (error.status, error.code, str(error), error.correlation_id) == (
        409,
        "wrong_phase",
        "too late",
        "abc",
    )
    for body in (b"", b"<html>", b"[]", b'{"code": 1}'):
        with pytest.raises(HubUnavailableError) as outage:
            client(httpx.Response(502, content=body)).task(1)
        assert outage.value.code == "unexpected_response"


def test_malformed_response_raises_hub_unavailable() -> None:
    with pytest.raises(HubUnavailableError):
        client(httpx.Response(200, json={"task": "one"})).task(1)
    for body in (b"<html>", b"[" * 100_000, b"[]", b'{"items": 1}'):
        with pytest.raises(HubUnavailableError):
            list(client(httpx.Response(200, content=body)).nodes())
    assert client(httpx.Response(404, json={"code": "x", "detail": "y"})).round(1, 2) is None


def test_client_does_not_import_the_hub() -> None:
    code = (
        "import sys, collegium.client.api\n"
        "heavy = {'fastapi', 'sqlalchemy', 'web3', 'numpy', 'eth_account', 'orchestrator'}\n"
        "print(sorted(heavy & set(sys.modules)))"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout == "[]\n"
