"""Membership over REST: approvals, revocations, key rotation, pausing, faults and points."""

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.client.api import Client
from collegium.common.cli.exit_codes import ExitCode
from contracts.digests import sha256_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Cancel, Dismiss, Pause, Unpause, VoidRound
from contracts.protocol.messages import BROKEN_SCORE, UNAVAILABLE_SCORE, Revocation, Rotation
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.events.queries import StreamRepository
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DEPLOYMENT, Rig
from tests.support.orchestrator_rig import ADMIN, BY_ADDRESS, NETWORKS, Network, SignedMessage, task_terms

NODE = NETWORKS[0]
NEW_KEY = Network("a new key", 9.0)
FOREVER_UNIX_S = 1 << 40
DOMAIN = DEPLOYMENT.rounds_domain
# What a command prints does not depend on the database.
ON_ONE_DATABASE = pytest.mark.parametrize("databases", ["sqlite"], indirect=True)


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def header(nonce: int = 0, node: Network = NODE, expiry_unix_s: int = FOREVER_UNIX_S) -> dict[str, Any]:
    return {"node": node.address, "nonce": nonce, "expiry_unix_s": expiry_unix_s}


def signed(message: SignedMessage, by: Network = NODE, deployment: Deployment = DEPLOYMENT) -> dict[str, Any]:
    of_tasks = isinstance(message, Revocation)
    return by.signed(message, deployment.tasks_domain if of_tasks else deployment.registry_domain)


def path(kind: str, node: Network = NODE) -> str:
    return f"/v1/nodes/{node.address}/{kind}"


def get_node(rig: Rig, network: Network = NODE) -> Any:
    return rig.get(f"/v1/nodes/{network.address}")


def status_and_code(rig: Rig, where: str, body: dict[str, Any] | None = None) -> tuple[int, str]:
    response = rig.admin.post(where, json=body)
    assert response.headers["content-type"] == "application/problem+json", response.text
    return response.status_code, response.json()["code"]


def rotation(signer: str = NEW_KEY.address, **changes: Any) -> Rotation:
    return Rotation(**header(**changes), signer=signer)


# --- node messages


def test_operator_submits_messages_signed_by_its_node(rig: Rig) -> None:
    rig.admit_networks()
    operator, body = rig.operator(NODE.address), signed(rotation())
    response = operator.post(path("rotations"), json=body)
    assert (response.status_code, response.json()["kind"]) == (202, "rotation")
    assert operator.post(path("rotations"), json=body).json()["intent"] == response.json()["intent"]
    rig.step_until(lambda: get_node(rig)["signer"] == NEW_KEY.address)
    assert operator.post(path("rotations"), json=body).json()["status"] == "mined", "again is harmless"


def test_invalid_message_is_refused_early(rig: Rig) -> None:
    rig.start_task()
    rig.round_in("training")
    other = NETWORKS[1]
    elsewhere = DEPLOYMENT.model_copy(update={"chain_id": 1})
    message, now_unix_s = rotation(), rig.clock.unix_s
    unknown_node = signed(rotation(node=NEW_KEY), by=NEW_KEY)
    cases: list[tuple[str, dict[str, Any], int, str]] = [
        (path("rotations"), signed(message, by=other), 422, "bad_signature"),
        (path("rotations"), signed(message, deployment=elsewhere), 422, "bad_signature"),
        (path("rotations", other), signed(message), 409, "wrong_node"),
        (path("rotations"), signed(rotation(nonce=1)), 409, "wrong_nonce"),
        (path("rotations"), signed(rotation(expiry_unix_s=now_unix_s - 1)), 422, "expired"),
        (path("rotations"), signed(message) | {"more": 1}, 422, "invalid_request"),
        (path("rotations", NEW_KEY), unknown_node, 404, "unknown_node"),
        (path("rotations"), signed(Rotation(**header(), signer="0x" + "00" * 20)), 422, "unprocessable"),
        ("/v1/tasks/1/revocations", signed(Revocation(**header(), task=1)), 409, "wrong_nonce"),
        ("/v1/tasks/7/revocations", signed(Revocation(**header(1), task=1)), 409, "wrong_round"),
        ("/v1/tasks/7/revocations", signed(Revocation(**header(1), task=7)), 404, "not_found"),
        ("/v1/nodes/0x12/rotations", signed(message), 422, "invalid_request"),
    ]
    for where, body, status, code in cases:
        assert status_and_code(rig, where, body) == (status, code), (where, code)
    with rig.database.read() as unit:
        assert not unit[OutboxRepository].queued()
        assert not unit[OutboxRepository].open_slots()


def test_nonce_is_valid_for_one_message(rig: Rig) -> None:
    rig.admit_networks()
    rig.post(path("rotations"), signed(rotation()))
    assert status_and_code(rig, path("rotations"), signed(rotation(NETWORKS[1].address))) == (409, "conflict")


def test_approval_can_be_revoked_and_given_again(rig: Rig) -> None:
    rig.start_task()
    rig.step_until(lambda: len(rig.get("/v1/tasks/1")["approved"]) == 4)
    rig.post("/v1/tasks/1/revocations", signed(Revocation(**header(nonce=1), task=1)))
    rig.step_until(lambda: len(rig.get("/v1/tasks/1")["approved"]) == 3)
    again = Revocation(**header(nonce=2), task=1)
    assert status_and_code(rig, "/v1/tasks/1/revocations", signed(again)) == (409, "not_approved")
    body = NODE.approval(DEPLOYMENT, 1, task_terms().digest, FOREVER_UNIX_S, nonce=2)
    rig.post("/v1/tasks/1/approvals", body)
    rig.step_until(lambda: len(rig.get("/v1/tasks/1")["approved"]) == 4)

    rig.execute_action(Dismiss(node=NODE.address))
    body = NODE.approval(DEPLOYMENT, 1, task_terms().digest, FOREVER_UNIX_S, nonce=3)
    assert status_and_code(rig, "/v1/tasks/1/approvals", body) == (409, "node_dismissed")


def test_rotation_activates_the_new_key_and_invalidates_the_old_one(rig: Rig) -> None:
    rig.start_task()
    state = rig.round_in("training")
    proposer = BY_ADDRESS[state["proposers"][0]]
    rig.post(path("rotations", proposer), signed(rotation(node=proposer), by=proposer))
    rig.step_until(lambda: get_node(rig, proposer)["signer"] == NEW_KEY.address)
    digest = rig.put(proposer.adapter(1))
    body = proposer.proposal(DOMAIN, state)
    assert status_and_code(rig, "/v1/tasks/1/rounds/1/proposals", body) == (422, "bad_signature")
    by_new_key = NEW_KEY.proposal(DOMAIN, state, node=proposer.address, adapter_digest=digest)
    rig.post("/v1/tasks/1/rounds/1/proposals", by_new_key)
    # The node's account can still sign a rotation.
    rig.post(
        path("rotations", proposer), signed(rotation(proposer.address, nonce=1, node=proposer), by=proposer)
    )


# --- faults


def test_adapter_that_all_voters_report_invalid_is_a_fault(rig: Rig) -> None:
    rig.start_task()
    rig.propose_all()
    state = rig.round_in("committing")
    bad = state["proposals"][0]["node"]

    def scores(voter: str) -> tuple[int, ...]:
        def score(proposer: str) -> int:
            if proposer == bad:
                return 0 if voter == bad else BROKEN_SCORE
            return UNAVAILABLE_SCORE if voter == bad else 5

        return tuple(score(proposal["node"]) for proposal in state["proposals"])

    for node in state["voters"]:
        commit = BY_ADDRESS[node].reveal_message(state, scores_micronats=scores(node)).commit()
        rig.post("/v1/tasks/1/rounds/1/commits", BY_ADDRESS[node].signed(commit, DOMAIN))
    revealing = rig.round_in("revealing")
    for node in revealing["voters"]:
        body = BY_ADDRESS[node].reveal(revealing, scores_micronats=scores(node))
        rig.post("/v1/tasks/1/rounds/1/reveals", body)
    rig.attest_all()
    closed = rig.round_in("final")
    shown = {each["node"]: each for each in closed["proposals"]}
    assert shown[bad]["standing"] == "broken"
    assert {each["standing"] for node, each in shown.items() if node != bad} == {"accepted"}
    assert [(each["node"], each["fault"]) for each in closed["faults"]] == [(bad, "broken")]


# --- pause and cancel


def test_pause_aborts_the_round_without_faults_and_cancel_ends_after_it(rig: Rig) -> None:
    rig.start_task()
    rig.round_in("training")
    rig.execute_action(Pause(task=1))
    assert rig.round_in("aborted")["faults"] == []
    assert rig.get("/v1/tasks/1")["status"] == "paused"
    assert not rig.worker.reconciler.run_once().has_queued

    rig.execute_action(Unpause(task=1))
    rig.round_in("training", 2)
    rig.execute_action(Cancel(task=1))
    assert rig.get("/v1/tasks/1")["status"] == "ending"
    rig.play_round(2)
    rig.step()
    task = rig.get("/v1/tasks/1")
    assert (task["status"], task["rounds_requested"], task["rounds_played"]) == ("cancelled", 2, 1)
    assert rig.get("/v1/intents?status=refused")["items"] == []
    assert status_and_code(rig, "/v1/tasks/1/revocations", signed(Revocation(**header(1), task=1))) == (
        409,
        "task_over",
    )


# --- commands


@pytest.fixture
def collegium(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> Callable[..., tuple[int, Any]]:
    """Runs a command against the rig."""
    api = Client("http://hub.test", "none")
    api._http = rig.admin
    monkeypatch.setattr("collegium.client.api.Client", lambda url, token: api)

    def run(*arguments: str) -> tuple[int, Any]:
        options = ["--url", "http://hub.test", "--token-file", os.devnull, "--json"]
        done = CliRunner().invoke(app, [*arguments, *options])
        envelope = json.loads(done.stdout)
        return done.exit_code, envelope.get("data") or envelope["error"]["code"]

    return run


@ON_ONE_DATABASE
def test_a_voided_round_keeps_its_faults_and_loses_its_points(
    rig: Rig, collegium: Callable[..., tuple[int, Any]]
) -> None:
    rig.start_task()
    silent = rig.round_in("training")["voters"][0]
    rig.play_round(1, silent)
    assert any(rig.get("/v1/tasks/1")["points"].values())
    rig.execute_action(VoidRound(task=1, round=1))
    assert not any(rig.get("/v1/tasks/1")["points"].values())
    code, data = collegium("api", "list_points", "task=1")
    assert (code, [each["is_voided"] for each in data["items"]]) == (ExitCode.OK, [True] * 4)
    (fault,) = collegium("api", "list_faults")[1]["items"]
    assert (fault["node"], fault["fault"], fault["fine"]) == (silent, "silent", None)
    with rig.database.read() as unit:
        events = unit[StreamRepository].newest(ADMIN, 80)
    assert [each.node for each in events if each.kind == "fault.recorded"] == [silent]


def test_active_approvals_show_what_was_approved_and_where(rig: Rig) -> None:
    rig.start_task()
    assert rig.get("/v1/tasks/1/approvals")["items"] == []
    rig.step_until(lambda: len(rig.get("/v1/tasks/1")["approved"]) == 4)
    items = rig.get("/v1/tasks/1/approvals")["items"]
    assert [item["node"] for item in items] == sorted(rig.get("/v1/tasks/1")["approved"])
    (found,) = (item for item in items if item["node"] == NODE.address)
    assert (found["name"], found["task"], found["terms_digest"]) == (NODE.name, 1, task_terms().digest)
    assert found["policy_digest"] == sha256_digest(b"policy")
    assert found["block_number"] > 0
    rig.post("/v1/tasks/1/revocations", signed(Revocation(**header(nonce=1), task=1)))
    rig.step_until(lambda: len(rig.get("/v1/tasks/1/approvals")["items"]) == 3)
    assert rig.auditor.get("/v1/tasks/2/approvals").status_code == 404
