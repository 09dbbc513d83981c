"""Node sign-in: the node's client against the hub, and the attacks that must fail."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from fastapi.testclient import TestClient

from collegium.common.chain.safe_web3 import Account
from collegium.common.hub_errors import HubRejectedError
from contracts.protocol.messages import Rotation
from contracts.protocol.sign_in import SignIn
from orchestrator.identity.challenges import CHALLENGE_S, Challenges
from orchestrator.identity.node_sign_in import TOKEN_S
from tests.integration.orchestrator.governance.test_membership import NEW_KEY, header, signed
from tests.support.databases import Databases, all_rows
from tests.support.orchestrator_double_rig import DEPLOYMENT, Rig, confirm_link
from tests.support.orchestrator_rig import NETWORKS
from tier_global.errors import NodeRefusalError
from tier_global.keys import SigningKey
from tier_global.node import hub_link as node_side

URL = "http://127.0.0.1:8080"
NODE = NETWORKS[0]
KEY = "0x" + NODE.key.hex()


@pytest.fixture
def rig(tmp_path: Path, databases: Databases, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    monkeypatch.setattr(node_side.time, "time", lambda: float(rig.clock.unix_s))
    rig.admit_networks()
    rig.worker.run_once()
    yield rig
    rig.close()


def in_process_client(client: TestClient) -> httpx.MockTransport:
    """Route the node's HTTP client to the in-process hub."""

    def handle(request: httpx.Request) -> httpx.Response:
        response = client.request(
            request.method,
            request.url.path,
            content=request.read(),
            headers={"Content-Type": "application/json"},
        )
        return httpx.Response(response.status_code, content=response.content)

    return httpx.MockTransport(handle)


def sign_in(rig: Rig, url: str = URL, key: bytes = NODE.key, node: str = NODE.address) -> str:
    return node_side.sign_in(
        url, node, DEPLOYMENT, SigningKey("0x" + key.hex()), transport=in_process_client(rig.anonymous)
    )


def challenge(rig: Rig, node: str = NODE.address) -> SignIn:
    response = rig.anonymous.post("/v1/sign-in/challenges", json={"node": node})
    assert response.status_code == 201, response.text
    fields = response.json()
    text = fields.pop("text")
    sign_in_request = SignIn(**fields)
    assert sign_in_request.text == text
    return sign_in_request


def redeem(rig: Rig, nonce: str, signature: str) -> tuple[int, Any]:
    response = rig.anonymous.post("/v1/sign-in/tokens", json={"nonce": nonce, "signature": signature})
    return response.status_code, response.json()


def whoami(rig: Rig, token: str) -> httpx.Response:
    return rig.anonymous.get("/v1/tokens/current", headers={"Authorization": f"Bearer {token}"})


def test_a_node_signs_in_for_an_hour(rig: Rig) -> None:
    token = sign_in(rig)
    found = whoami(rig, token).json()
    assert (found["role"], found["node"]) == ("operator", NODE.address)
    assert found["expires_unix_s"] == rig.clock.unix_s + TOKEN_S
    renewal = rig.anonymous.post(
        f"/v1/tokens/{found['token']}/rotation", headers={"Authorization": f"Bearer {token}"}
    )
    assert renewal.status_code == 403, "an hour is not prolonged without the key"
    rig.clock.unix_s += TOKEN_S
    assert whoami(rig, token).status_code == 401


def test_signed_text_states_its_full_scope(rig: Rig) -> None:
    lines = challenge(rig).text.splitlines()
    assert lines[0] == "127.0.0.1:8080 wants you to sign in with your Ethereum account:"
    assert lines[1] == NODE.address
    assert NODE.address in lines[3]
    assert DEPLOYMENT.registry in lines[3]
    assert f"URI: {URL}" in lines
    assert f"Chain ID: {DEPLOYMENT.chain_id}" in lines


def test_a_challenge_works_once(rig: Rig) -> None:
    sign_in_request = challenge(rig)
    signature = sign_in_request.sign(KEY)
    assert redeem(rig, sign_in_request.nonce, signature)[0] == 201
    status, problem = redeem(rig, sign_in_request.nonce, signature)
    assert (status, problem["code"]) == (401, "unauthenticated")


def test_wrong_signature_does_not_invalidate_the_challenge(rig: Rig) -> None:
    sign_in_request = challenge(rig)
    assert redeem(rig, sign_in_request.nonce, sign_in_request.sign("0x" + NEW_KEY.key.hex()))[0] == 401
    assert redeem(rig, sign_in_request.nonce, sign_in_request.sign(KEY))[0] == 201


@pytest.mark.parametrize("change", ["node", "time", "mark", "case", "length", "purpose"])
def test_challenge_not_issued_by_the_hub_is_rejected(rig: Rig, change: str) -> None:
    """Otherwise a node could be tricked into signing today what is used next year."""
    sign_in_request = challenge(rig)
    made = Challenges(rig.database, rig.clock, "passkey").issue(int(NODE.address, 16)).nonce
    place = {"node": 3, "time": 35, "mark": 60}.get(change)
    if place is not None:
        digit = "1" if sign_in_request.nonce[place] == "0" else "0"
        made = sign_in_request.nonce[:place] + digit + sign_in_request.nonce[place + 1 :]
    elif change == "case":
        made = sign_in_request.nonce.upper()
    elif change == "length":
        made = sign_in_request.nonce[:-1]
    assert redeem(rig, made, replace(sign_in_request, nonce=made).sign(KEY))[0] == 401


def test_challenge_expires(rig: Rig) -> None:
    sign_in_request = challenge(rig)
    rig.clock.unix_s += CHALLENGE_S
    assert redeem(rig, sign_in_request.nonce, sign_in_request.sign(KEY))[0] == 401


@pytest.mark.parametrize(
    "change",
    [
        {"url": "http://evil.test"},
        {"url": "https://127.0.0.1:8080"},
        {"node": NETWORKS[1].address},
        {"chain_id": 1},
        {"registry": "0x" + "99" * 20},
        {"nonce": "0" * 32},
        {"expires_unix_s": 1},
    ],
)
def test_signature_for_another_scope_is_rejected(rig: Rig, change: dict[str, Any]) -> None:
    sign_in_request = challenge(rig)
    if "expires_unix_s" in change:
        change = {"expires_unix_s": sign_in_request.expires_unix_s - 1}
    signature = replace(sign_in_request, **change).sign(KEY)
    assert redeem(rig, sign_in_request.nonce, signature)[0] == 401


@pytest.mark.parametrize(
    ("nonce", "signature", "status"),
    [
        ("0" * 32, "0x" + "11" * 65, 401),
        ("short", "0x" + "11" * 65, 422),
        ("0" * 32, "0x11", 422),
        ("0" * 32, "not hex", 422),
    ],
)
def test_malformed_sign_in_is_rejected(rig: Rig, nonce: str, signature: str, status: int) -> None:
    assert redeem(rig, nonce, signature)[0] == status


def test_impossible_signature_is_rejected(rig: Rig) -> None:
    status, problem = redeem(rig, challenge(rig).nonce, "0x" + "ff" * 65)
    assert (status, problem["code"]) == (401, "unauthenticated")


def test_a_replaced_key_is_refused_at_once(rig: Rig) -> None:
    before, sign_in_request = sign_in(rig), challenge(rig)
    assert whoami(rig, before).status_code == 200
    session = rig.anonymous.post("/dashboard/tickets", headers={"Authorization": f"Bearer {before}"}).json()
    confirm_link(rig.anonymous, session["url"])
    assert rig.anonymous.get("/", headers={"accept": "text/html"}).status_code == 200
    rotation = Rotation(**header(), signer=NEW_KEY.address)
    rig.post(f"/v1/nodes/{NODE.address}/rotations", signed(rotation))
    rig.step_until(lambda: rig.get(f"/v1/nodes/{NODE.address}")["signer"] == NEW_KEY.address)
    assert whoami(rig, before).status_code == 401
    assert redeem(rig, sign_in_request.nonce, sign_in_request.sign(KEY))[0] == 401
    with pytest.raises(HubRejectedError, match="signing key"):
        sign_in(rig)
    shown = TestClient(rig.app, cookies=rig.anonymous.cookies, follow_redirects=False)
    assert shown.get("/", headers={"accept": "text/html"}).headers["location"] == "/login"
    assert whoami(rig, sign_in(rig, key=NEW_KEY.key)).status_code == 200


def test_unknown_nodes_get_no_challenge(rig: Rig) -> None:
    key = bytes(Account.create().key)
    with pytest.raises(HubRejectedError, match="never admitted"):
        sign_in(rig, key=key, node=Account.from_key(key).address)


def test_node_signs_only_for_the_hub_it_connected_to(rig: Rig) -> None:
    with pytest.raises(NodeRefusalError, match="identifies itself"):
        sign_in(rig, url="http://other.test")


def test_node_refuses_a_challenge_that_expires_too_far_ahead(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_side.time, "time", lambda: 0.0)
    with pytest.raises(NodeRefusalError, match="clock"):
        sign_in(rig)


def test_unauthenticated_clients_cannot_block_node_sign_in(rig: Rig) -> None:
    """Challenges are stateless, so there is no storage to fill and nothing to evict."""
    sign_in_request, before = challenge(rig), all_rows(rig.database_url)
    nonces = {challenge(rig).nonce for _ in range(50)}
    for nonce in nonces:
        assert redeem(rig, nonce, sign_in_request.sign(KEY))[0] == 401
    after = all_rows(rig.database_url)
    for table in ("sessions", "api_tokens"):
        assert after[table] == before[table]
    assert len(nonces) == 50
    assert redeem(rig, sign_in_request.nonce, sign_in_request.sign(KEY))[0] == 201
