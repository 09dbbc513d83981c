"""Proposals that were not accepted are deleted after the appeal period, and nothing else with them."""

import io
import os
import time
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from collegium.verify.artifact_source import HttpSource
from contracts.audit.evidence import artifact_name
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Pause, Unpause, VoidRound
from orchestrator.artifacts.expiry import is_proposed_again
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.artifacts.receiving import Space
from orchestrator.reports.evidence import EvidenceService
from orchestrator.worker.retention import RetentionService
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DOMAIN, RULES, Rig
from tests.support.orchestrator_rig import BY_ADDRESS, DEPLOYMENT, INITIAL_ADAPTER, REPORT
from tests.support.s3 import S3Server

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


def propose(rig: Rig, number: int, node: str, data: bytes, **changes: str) -> None:
    body = BY_ADDRESS[node].proposal(
        DOMAIN, rig.round_in("training", number), adapter_digest=sha256_digest(data), **changes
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

    path = f"/v1/artifacts/{digest}"
    response = rig.auditor.get(path)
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


@pytest.mark.both_databases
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


def abort_with_proposals(rig: Rig) -> dict[str, bytes]:
    """Abort round 1 after its proposals were opened, resume the task, and return them by node."""
    proposers = rig.propose_all()["proposers"]
    rig.round_in("committing")
    pause(rig, 1)
    rig.execute_action(Unpause(task=1))
    return {node: BY_ADDRESS[node].adapter(1) for node in proposers}


@pytest.mark.parametrize("named_as", ["adapter", "report"])
def test_naming_a_proposal_again_keeps_it_at_most_while_that_round_is_open(rig: Rig, named_as: str) -> None:
    data, *_ = abort_with_proposals(rig).values()
    digest = sha256_digest(data)
    for node in rig.round_in("training", 2)["proposers"]:
        if named_as == "adapter":
            propose(rig, 2, node, data)
        else:
            rig.put(own := BY_ADDRESS[node].adapter(2))
            propose(rig, 2, node, own, report_digest=digest)
    rig.round_in("committing", 2)
    rig.chain.mine(seconds=APPEAL_S // 2)
    with rig.database.read() as unit:
        assert is_proposed_again(unit, digest) == (named_as == "adapter")
    pause(rig, 2)
    assert digest in sweep(rig, APPEAL_S // 2)
    assert rig.auditor.get(f"/v1/artifacts/{digest}").status_code == 410
    assert rig.auditor.get(f"/v1/artifacts/{sha256_digest(REPORT)}").status_code == 200


def test_a_proposer_cannot_block_or_delete_a_future_aggregate(rig: Rig) -> None:
    data, *_ = abort_with_proposals(rig).values()
    digest = sha256_digest(data)
    assert digest in sweep(rig, APPEAL_S)
    for client in (rig.admin, rig.coordinator):
        assert client.put(f"/v1/artifacts/{digest}", content=data).status_code == 201
        assert sweep(rig, 1) == {digest}
    report = {"inputs_digest": sha256_digest(b""), "digest": digest}
    assert rig.coordinator.put(f"{ROUNDS}/2/aggregate", json=report).status_code == 204
    assert rig.coordinator.put(f"/v1/artifacts/{digest}", content=data).status_code == 201
    assert sweep(rig, 1) == set()


def test_a_report_is_kept_even_if_it_was_named_as_a_proposal(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A proposer that sends its own transactions is not subject to the hub's check of its file.
    monkeypatch.setattr("orchestrator.rounds.messages.service.check_stored_adapter", lambda *_: None)
    for node in rig.round_in("training")["proposers"]:
        propose(rig, 1, node, REPORT)
    rig.round_in("committing")
    pause(rig, 1)
    assert sweep(rig, APPEAL_S) == set()
    rig.execute_action(Unpause(task=1))
    assert {upload_as(rig, node, 2, REPORT) for node in rig.round_in("training", 2)["proposers"]} == {200}


def test_a_bucket_loses_only_the_refused_proposal(rig: Rig, s3: S3Server, tmp_path: Path) -> None:
    rig.propose_all()
    digest = play_refusing_first(rig, 1)["adapter_digest"]
    pause(rig, 2)
    bucket = s3.store(url := s3.new_bucket(), Space(tmp_path / "staging", 1 << 20))
    for each in (stored := set(rig.artifacts.list_unused_since(1 << 40))):
        bucket.put(each, rig.artifacts.chunks(each))
    before = read_bundle(rig, bucket)
    rig.chain.mine(RULES.confirmations)
    # The bucket's timestamps come from the real clock.
    rig.chain.mine(seconds=max(0, int(time.time()) - rig.clock.unix_s) + APPEAL_S)
    rig.step()
    assert RetentionService(rig.database, bucket, rig.clock, 0).sweep() == [digest]
    assert set(bucket.list_unused_since(1 << 40)) == stored - {digest}
    assert not any(digest in key for key in s3.keys(url))
    assert read_bundle(rig, bucket) == before - {artifact_name(digest)} != before


def read_bundle(rig: Rig, store: ArtifactStore) -> set[str]:
    data = b"".join(EvidenceService(rig.database, store, DEPLOYMENT).bundle(1))
    with zipfile.ZipFile(io.BytesIO(data)) as bundle:
        return set(bundle.namelist())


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
