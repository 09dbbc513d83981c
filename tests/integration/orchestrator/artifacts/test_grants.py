"""Artifact grants: what a drawn node may download and upload, however many grants it gets."""

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from contracts.digests import sha256_digest
from contracts.protocol.messages import MAX_REPORT_BYTES
from orchestrator.artifacts.grants import MAX_FILES
from orchestrator.audit.usage import MAX_CHANGES
from orchestrator.web.access.principal import GRANT
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DOMAIN, Rig
from tests.support.orchestrator_rig import BY_ADDRESS, INITIAL_ADAPTER

ROUND = "/v1/tasks/1/rounds/1"


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.start_task(proposers=2)
    rig.round_in("training")
    yield rig
    rig.close()


def grant(rig: Rig, node: str, round_path: str = ROUND) -> dict[str, str]:
    """Issue a grant to a node and return its request headers."""
    response = rig.coordinator.post(f"{round_path}/grants", json={"node": node})
    assert (response.status_code, response.headers["Cache-Control"]) == (201, "no-store"), response.text
    return {"Authorization": f"Bearer {response.json()['secret']}"}


def put(rig: Rig, headers: dict[str, str], data: bytes) -> httpx.Response:
    return rig.anonymous.put(f"/v1/artifacts/{sha256_digest(data)}", content=data, headers=headers)


def get(rig: Rig, headers: dict[str, str], data: bytes) -> httpx.Response:
    return rig.anonymous.get(f"/v1/artifacts/{sha256_digest(data)}", headers=headers)


def status_and_code(response: httpx.Response) -> tuple[int, str]:
    return response.status_code, response.json()["code"]


def test_a_proposer_stores_its_adapter_and_no_rival_reads_it_before_the_opening(rig: Rig) -> None:
    state = rig.get(ROUND)
    grants = {node: grant(rig, node) for node in state["proposers"]}
    (one, other), adapter = grants, BY_ADDRESS[state["proposers"][0]].adapter(1)
    assert get(rig, grants[one], INITIAL_ADAPTER).content == INITIAL_ADAPTER
    for node, headers in grants.items():
        assert put(rig, headers, BY_ADDRESS[node].adapter(1)).status_code == 201
        assert status_and_code(get(rig, grants[other], adapter)) == (403, "not_public_yet")
        rig.post(f"{ROUND}/proposals", BY_ADDRESS[node].proposal(DOMAIN, state))

    rig.round_in("committing")
    assert get(rig, grants[other], adapter).content == adapter


def test_grant_is_valid_only_for_artifacts(rig: Rig) -> None:
    headers = grant(rig, rig.get(ROUND)["proposers"][0])
    for method, path in (("GET", ROUND), ("POST", "/v1/tokens"), ("POST", f"{ROUND}/grants")):
        assert status_and_code(rig.anonymous.request(method, path, headers=headers)) == (403, "not_allowed")


def test_non_proposer_cannot_upload(rig: Rig) -> None:
    state = rig.get(ROUND)
    voter = next(node for node in state["voters"] if node not in state["proposers"])
    assert status_and_code(put(rig, grant(rig, voter), b"data")) == (403, "no_grant")
    # A proposer's operator cannot upload with another token either.
    grant(rig, state["proposers"][0])
    assert status_and_code(put(rig, dict(rig.operator(state["proposers"][0]).headers), b"data")) == (
        403,
        "no_grant",
    )


def test_new_grants_do_not_raise_the_round_quota(rig: Rig) -> None:
    node = rig.get(ROUND)["proposers"][0]
    files = [f"file {number}".encode() for number in range(MAX_FILES + 1)]
    first = grant(rig, node)
    assert [put(rig, grant(rig, node), data).status_code for data in files] == [201] * MAX_FILES + [403]
    assert put(rig, grant(rig, node), files[0]).status_code == 200, "the same file may come again"
    assert get(rig, first, INITIAL_ADAPTER).status_code == 401

    rig.play_round()
    proposers = rig.round_in("training", 2)["proposers"]
    assert put(rig, grant(rig, proposers[0], "/v1/tasks/1/rounds/2"), files[-1]).status_code == 201


def test_upload_must_state_its_size_and_fit_the_task_limit(rig: Rig) -> None:
    headers = grant(rig, rig.get(ROUND)["proposers"][0])
    path = f"/v1/artifacts/{sha256_digest(b'x')}"
    chunk = headers | {"Content-Range": f"bytes 0-0/{MAX_REPORT_BYTES + 1}"}
    for response in (
        rig.anonymous.put(path, content=b"x", headers=chunk),
        rig.anonymous.put(path, content=iter([b"x"]), headers=headers),
    ):
        assert response.status_code == 413
        assert response.json()["code"] == "too_large"


def test_grants_are_for_drawn_nodes_of_open_rounds(rig: Rig) -> None:
    def request_grant(node: str, path: str = ROUND) -> tuple[int, str]:
        return status_and_code(rig.coordinator.post(f"{path}/grants", json={"node": node}))

    node = rig.get(ROUND)["proposers"][0]
    assert request_grant("0x" + "42" * 20) == (403, "not_drawn")
    assert request_grant(node, "/v1/tasks/1/rounds/9") == (404, "not_found")
    rig.play_round()
    assert request_grant(node) == (409, "wrong_phase")


def test_stolen_operator_token_cannot_block_the_nodes_uploads(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(MAX_CHANGES, "operator", 2)
    node = rig.get(ROUND)["proposers"][0]
    headers, thief = grant(rig, node), rig.operator(node)
    (number,) = (each["token"] for each in rig.get("/v1/tokens")["items"] if each["name"] == GRANT)
    assert number not in [each["token"] for each in thief.get("/v1/tokens").json()["items"]]
    assert thief.delete(f"/v1/tokens/{number}").status_code == 404
    request = {"name": GRANT, "role": "operator", "node": node, "ttl_s": 60}
    assert thief.post("/v1/tokens", json=request).status_code == 422
    made = [thief.post("/v1/tokens", json=request | {"name": "more"}).status_code for _ in range(3)]

    assert made == [201, 201, 429]
    assert put(rig, headers, b"an adapter").status_code == 201
