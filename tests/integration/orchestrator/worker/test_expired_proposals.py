"""Proposals that were not accepted are deleted after the appeal period, and nothing else with them."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from collegium.verify.artifact_source import HttpSource
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Pause, Unpause, VoidRound
from orchestrator.worker.retention import RetentionService
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DOMAIN, RULES, Rig
from tests.support.orchestrator_rig import BY_ADDRESS, INITIAL_ADAPTER

pytestmark = pytest.mark.both_databases

APPEAL_S = 3_600
ROUNDS = "/v1/tasks/1/rounds"


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.start_task(rounds=3, appeal_s=APPEAL_S)
    yield rig
    rig.close()


def sweep(rig: Rig, after_s: int) -> set[str]:
    """Let time pass on chain, and sweep as a hub that keeps unreferenced artifacts forever."""
    rig.chain.mine(RULES.confirmations)
    rig.chain.mine(seconds=after_s)
    rig.step()
    for file in rig.artifacts._folder.rglob("*"):
        os.utime(file, (0, 0))
    return set(RetentionService(rig.database, rig.artifacts, rig.clock, 0).sweep())


def pause(rig: Rig, number: int) -> None:
    rig.execute_action(Pause(task=1))
    rig.round_in("aborted", number)


def play_refusing_first(rig: Rig, number: int, score_micronats: int = 50_000) -> Any:
    """Finish a round whose proposals are submitted, and return the one that the voters refuse."""
    state = rig.round_in("committing", number)
    scores = {"scores_micronats": (-5_000_000, *[100_000] * (len(state["proposals"]) - 1))}
    for voter in map(BY_ADDRESS.__getitem__, state["voters"]):
        rig.post(
            f"{ROUNDS}/{number}/commits", voter.signed(voter.reveal_message(state, **scores).commit(), DOMAIN)
        )
    revealing = rig.round_in("revealing", number)
    for voter in map(BY_ADDRESS.__getitem__, state["voters"]):
        rig.post(f"{ROUNDS}/{number}/reveals", voter.reveal(revealing, **scores))
    rig.attest_all(number, score_micronats)
    rig.round_in("final" if score_micronats > 0 else "rejected", number)
    rig.round_in("training", number + 1)
    return state["proposals"][0]


def propose(rig: Rig, number: int, node: str, data: bytes) -> None:
    body = BY_ADDRESS[node].proposal(
        DOMAIN, rig.round_in("training", number), adapter_digest=sha256_digest(data)
    )
    rig.post(f"{ROUNDS}/{number}/proposals", body)


def upload_as(rig: Rig, node: str, number: int, data: bytes) -> int:
    secret = rig.coordinator.post(f"{ROUNDS}/{number}/grants", json={"node": node}).json()["secret"]
    path, headers = f"/v1/artifacts/{sha256_digest(data)}", {"Authorization": f"Bearer {secret}"}
    return rig.anonymous.put(path, content=data, headers=headers).status_code


@pytest.mark.parametrize("outcome", ["final", "rejected", "voided"])
def test_only_the_refused_proposal_is_deleted_and_only_after_the_appeal_period(
    rig: Rig, outcome: str
) -> None:
    rig.propose_all()
    refused = play_refusing_first(rig, 1, -5_000_000 if outcome == "rejected" else 50_000)
    digest, data = refused["adapter_digest"], BY_ADDRESS[refused["node"]].adapter(1)
    pause(rig, 2)
    if outcome == "voided":
        rig.execute_action(VoidRound(task=1, round=1))
    assert sweep(rig, APPEAL_S // 2) == set()
    assert sweep(rig, APPEAL_S // 2) == {digest}

    path, part = f"/v1/artifacts/{digest}", {"Content-Range": f"bytes 0-9/{len(data)}"}
    for response in (
        rig.auditor.get(path),
        rig.admin.put(path, content=data),
        rig.coordinator.put(path, content=data[:10], headers=part),
    ):
        assert (response.status_code, response.json()["code"]) == (410, "proposal_deleted")
    source = HttpSource("http://hub")
    source._client = rig.auditor
    assert source.read(digest, max_bytes=len(data)) is None

    # A restored backup brings the file back.
    rig.artifacts.put(digest, [data])
    assert sweep(rig, 1) == {digest}


def test_lost_accepted_proposal_is_not_reported_as_deleted(rig: Rig) -> None:
    digest = rig.play_round()["proposals"][0]["adapter_digest"]
    assert sweep(rig, APPEAL_S) == set()
    data = rig.artifacts.read(digest, 1 << 20)
    rig.artifacts._path(digest).unlink()
    assert rig.auditor.get(f"/v1/artifacts/{digest}").status_code == 404
    rig.put(data)


@pytest.mark.parametrize("is_opened", [True, False])
def test_proposals_of_an_aborted_round_are_deleted(rig: Rig, is_opened: bool) -> None:
    proposers = rig.round_in("training")["proposers"][: None if is_opened else 1]
    for node in proposers:
        rig.put(data := BY_ADDRESS[node].adapter(1))
        propose(rig, 1, node, data)
    rig.round_in("committing" if is_opened else "training")
    pause(rig, 1)
    assert sweep(rig, APPEAL_S) == {sha256_digest(BY_ADDRESS[node].adapter(1)) for node in proposers}


@pytest.mark.parametrize("same_as", ["accepted", "aggregate", "initial adapter"])
def test_refusing_a_copy_does_not_delete_the_original(rig: Rig, same_as: str) -> None:
    first, _ = rig.play_round(1), rig.play_round(2)
    digests = {"accepted": first["proposals"][0]["adapter_digest"], "aggregate": first["aggregate_digest"]}
    data = rig.artifacts.read(digests.get(same_as, sha256_digest(INITIAL_ADAPTER)), 1 << 20)
    for node in rig.round_in("training", 3)["proposers"]:
        propose(rig, 3, node, data)
    rig.round_in("committing", 3)
    pause(rig, 3)
    assert sweep(rig, APPEAL_S) == set()


def test_only_its_own_network_can_propose_a_deleted_proposal_again(rig: Rig) -> None:
    earlier = rig.propose_all()["proposers"]
    rig.round_in("committing")
    pause(rig, 1)
    assert len(sweep(rig, APPEAL_S)) == len(earlier)
    rig.execute_action(Unpause(task=1))
    proposers = rig.round_in("training", 2)["proposers"]
    own = next(node for node in proposers if node in earlier)
    other, data = next(node for node in proposers if node != own), BY_ADDRESS[own].adapter(1)
    assert upload_as(rig, other, 2, data) == 410
    assert upload_as(rig, own, 2, data) == 201
    assert sweep(rig, 1) == set()
    propose(rig, 2, own, data)
    assert sweep(rig, 1) == set()


def test_killed_deletion_is_finished_by_the_next_sweep(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    count = len(rig.propose_all()["proposers"])
    rig.round_in("committing")
    pause(rig, 1)

    def kill(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", kill)
        with pytest.raises(KeyboardInterrupt):
            sweep(rig, APPEAL_S)
    assert len(sweep(rig, 1)) == count
    assert list((rig.artifacts._folder / "incoming").iterdir()) == []
