"""Tests for the node: what it rejects, what it signs, and how it replays stored replies."""

from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import collegium
from collegium.common.hub_errors import HubUnavailableError
from contracts.digests import sha256_digest
from contracts.job import CANCEL_FILE, Job, JobFiles
from contracts.protocol.messages import BROKEN_SCORE, UNAVAILABLE_SCORE
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import sort_addresses
from contracts.protocol.signatures import recover_signer
from contracts.protocol.views import RoundView
from contracts.task import TaskSpec
from contracts.versions import NODE_MESSAGES
from tests.support import global_sim
from tests.support.global_sim import GRANT, INITIAL_ADAPTER, PHASE_S, SPEC, Sim, SimNode, make_adapter
from tests.support.memory_consortium import DOMAIN, POLICY_DIGEST
from tests.support.waiting import until
from tier_global.errors import ChainUnavailableError, InnerJobRefusedError, InnerJobTimeoutError
from tier_global.keys import SigningKey
from tier_global.node.database import NodeDatabase
from tier_global.node.inner import TrainingResult
from tier_global.rounds.exchange import (
    AttestReply,
    AttestRequest,
    CommitReply,
    CommitRequest,
    IdentifyReply,
    IdentifyRequest,
    OpenReply,
    OpenRequest,
    RefusalReply,
    RevealReply,
    RevealRequest,
    RoundReply,
    RoundRequest,
    TrainReply,
    TrainRequest,
)

PARENT = sha256_digest(INITIAL_ADAPTER)
COMMIT = CommitRequest(task=1, round=1, grant=GRANT)
ATTEST = AttestRequest(task=1, round=1, grant=GRANT)


@pytest.fixture
def sim(tmp_path: Path) -> Sim:
    return Sim(tmp_path, phase=Phase.TRAINING)


def first_proposer(sim: Sim) -> SimNode:
    return sim.nodes[sim.proposers[0]]


def send(sim: Sim, request: RoundRequest, node: SimNode | None = None) -> RoundReply:
    return (node or first_proposer(sim)).handle(request, sim)


def train_request(**changes: Any) -> TrainRequest:
    return TrainRequest(**({"task": 1, "round": 1, "grant": GRANT} | changes))


def refusal_code(reply: RoundReply) -> str:
    assert isinstance(reply, RefusalReply)
    return reply.code


def propose_others(sim: Sim, adapters: dict[str, bytes]) -> None:
    """Put these adapters on chain as proposals and advance to voting."""
    sim.artifacts |= {sha256_digest(data): data for data in adapters.values()}
    sim.propose(adapters, {node: sha256_digest(data) for node, data in adapters.items()})
    sim.open()
    sim.advance()


def propose_two(sim: Sim, level: float = 0.0) -> None:
    """Advance to voting on the adapters 1 and 2, from the first two proposers."""
    propose_others(sim, {sim.proposers[0]: make_adapter(1, level), sim.proposers[1]: make_adapter(2, level)})


# Identity


def test_a_node_signs_the_challenge(sim: Sim) -> None:
    reply = send(sim, IdentifyRequest(task=1, round=1, challenge="0x" + "42" * 32))

    assert isinstance(reply, IdentifyReply)
    assert reply.node == first_proposer(sim).address
    other = send(sim, IdentifyRequest(task=1, round=1, challenge="0x" + "43" * 32))
    assert isinstance(other, IdentifyReply)
    assert other.signature != reply.signature


# Training


def test_inner_tier_gets_the_policy_digest_approved_on_chain(sim: Sim) -> None:
    send(sim, train_request())

    assert [job.policy_digest for job in first_proposer(sim).inner.received] == [POLICY_DIGEST]


def test_aborted_rounds_do_not_advance_the_schedule(sim: Sim) -> None:
    sim.play_until(Phase.ABORTED)
    for outcome in (Phase.REJECTED, Phase.REJECTED, Phase.ABORTED, Phase.REJECTED):
        sim.play_round(outcome=outcome)
    sim.request()
    sim.advance()

    assert isinstance(send(sim, train_request(round=6)), TrainReply)
    assert [job.round_number for job in first_proposer(sim).inner.received] == [4]


@pytest.mark.parametrize(("shares_noise", "jobs"), [(True, [1, 2]), (False, [1, 1, 1, 2])])
def test_a_result_with_shared_noise_is_proposed_again_after_an_abort(
    sim: Sim, monkeypatch: pytest.MonkeyPatch, shares_noise: bool, jobs: list[int]
) -> None:
    monkeypatch.setattr(TaskSpec, "shares_noise", shares_noise)
    for number, outcome in enumerate([Phase.ABORTED, Phase.ABORTED, Phase.REJECTED, Phase.REJECTED], 1):
        assert isinstance(send(sim, train_request(round=number)), TrainReply)
        sim.play_until(outcome)
        sim.request()
        sim.advance()

    assert [job.round_number for job in first_proposer(sim).inner.received] == jobs


def test_hospital_refusal_reports_only_the_rule_to_the_hub(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    detail = "site hospital-1: policy rule hours: the policy permits no work at this time"

    def refuse(job: Job, files: JobFiles, out: Path) -> TrainingResult:
        raise InnerJobRefusedError("hours", detail)

    with monkeypatch.context() as patch:
        patch.setattr(first_proposer(sim).inner, "train", refuse)
        reply = send(sim, train_request())

    assert isinstance(reply, RefusalReply)
    assert (reply.code, reply.reason) == ("policy_refused", "policy rule hours")
    with NodeDatabase(first_proposer(sim).folder / "node.sqlite") as record:
        (failure,) = record.failures()
        assert (failure.stage, failure.code, failure.reason) == ("train", "policy_refused", detail)
        # The policy now permits the work, so there is nothing left to report.
        assert isinstance(send(sim, train_request()), TrainReply)
        assert record.failures() == []


def test_invalid_request_is_not_a_node_failure(sim: Sim) -> None:
    assert refusal_code(send(sim, RevealRequest(task=1, round=1))) == "too_early"
    with NodeDatabase(first_proposer(sim).folder / "node.sqlite") as record:
        assert record.failures() == []


def test_a_proposal_is_signed_for_what_was_trained(sim: Sim) -> None:
    reply = send(sim, train_request())

    assert isinstance(reply, TrainReply)
    for digest in (reply.opening.adapter_digest, reply.opening.report_digest):
        assert sha256_digest(sim.artifacts[digest]) == digest
    assert (reply.proposal.context, reply.proposal.seal) == (sim.round.context, reply.opening.seal(PARENT))
    assert recover_signer(reply.proposal.digest(DOMAIN), reply.signature) == first_proposer(sim).address


def test_node_with_a_rotated_out_key_refuses_work(sim: Sim) -> None:
    node = first_proposer(sim)
    sim.rotate(node.address)

    assert refusal_code(send(sim, train_request())) == "wrong_key"
    assert node.inner.jobs["train"] == 0


def test_stored_reply_is_signed_again_with_a_new_key(sim: Sim) -> None:
    before = send(sim, train_request())
    node = first_proposer(sim)
    node.key = SigningKey("0x" + "77" * 32)
    sim.rotate(node.address, node.key.address)

    after = send(sim, train_request())

    assert isinstance(before, TrainReply)
    assert isinstance(after, TrainReply)
    assert after.proposal == before.proposal
    assert recover_signer(after.proposal.digest(DOMAIN), after.signature) == node.key.address
    assert node.inner.jobs["train"] == 1


def test_repeated_request_does_not_retrain(sim: Sim) -> None:
    reply = send(sim, train_request())
    assert isinstance(reply, TrainReply)
    # Not even if the hub has lost everything: the node uploads the proposal's files again.
    sim.artifacts.clear()

    assert send(sim, train_request()) == reply
    assert sim.artifacts.keys() == {reply.opening.adapter_digest, reply.opening.report_digest}
    assert first_proposer(sim).inner.jobs["train"] == 1


def test_failed_upload_does_not_cause_retraining(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    def unavailable(*_: object) -> None:
        raise HubUnavailableError("the hub responded with 507")

    with monkeypatch.context() as patch:
        patch.setattr(global_sim.SimStore, "upload", unavailable)
        assert refusal_code(send(sim, train_request())) == "hub_unavailable"

    assert isinstance(send(sim, train_request()), TrainReply)
    assert first_proposer(sim).inner.jobs["train"] == 1


@pytest.mark.parametrize("digest", [SPEC.digest, PARENT])
@pytest.mark.parametrize("given", [None, make_adapter(9)])
def test_artifact_that_does_not_match_the_on_chain_digest_is_rejected(
    sim: Sim, digest: str, given: bytes | None
) -> None:
    del sim.artifacts[digest]
    sim.artifacts |= {digest: given} if given else {}

    assert refusal_code(send(sim, train_request())) == "hub_unavailable"
    assert first_proposer(sim).inner.jobs["train"] == 0


def test_a_node_that_was_not_drawn_does_not_train(sim: Sim) -> None:
    not_drawn = sim.nodes[sim.voters[0]]

    assert refusal_code(send(sim, train_request(), not_drawn)) == "not_drawn"
    assert not_drawn.inner.jobs["train"] == 0


def test_a_task_that_the_node_has_not_approved_is_refused(sim: Sim) -> None:
    sim.revoke(sim.proposers[0])

    assert refusal_code(send(sim, train_request())) == "not_approved"


def test_a_parent_that_breaks_the_manifest_is_refused(sim: Sim) -> None:
    broken = b"a parent that is no adapter"
    sim.round.parent_digest = sha256_digest(broken)
    sim.artifacts[sha256_digest(broken)] = broken

    assert refusal_code(send(sim, train_request())) == "not_safetensors"


def test_after_the_deadline_there_is_no_training(sim: Sim) -> None:
    sim.sleep(PHASE_S + 1)

    assert refusal_code(send(sim, train_request())) == "too_late"


@pytest.mark.parametrize("phase", [Phase.COMMITTING, Phase.ATTESTING, Phase.FINAL, Phase.ABORTED, Phase.NONE])
def test_out_of_phase_there_is_no_training(tmp_path: Path, phase: Phase) -> None:
    assert refusal_code(send(Sim(tmp_path, phase=phase), train_request())) == "wrong_phase"


def test_an_early_request_is_held_until_the_phase_begins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sim = Sim(tmp_path)
    facts = sim.view.round

    def begins_after_five_seconds(task: int, round_number: int) -> RoundView:
        if sim.monotonic_s() > 5:
            sim.play_until(Phase.TRAINING)
        return facts(task, round_number)

    monkeypatch.setattr(sim.view, "round", begins_after_five_seconds)

    assert isinstance(send(sim, train_request()), TrainReply)


def test_early_request_is_held_for_a_limited_time(tmp_path: Path) -> None:
    sim = Sim(tmp_path)

    assert refusal_code(send(sim, train_request())) == "too_early"
    assert 15 < sim.monotonic_s() < 25


def test_a_request_two_phases_early_is_not_held(sim: Sim) -> None:
    before_unix_s = sim.now_unix_s()

    assert refusal_code(send(sim, RevealRequest(task=1, round=1))) == "too_early"
    assert sim.now_unix_s() == before_unix_s


def test_the_work_ends_before_the_deadline(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[float] = []

    def late(job: Job, files: JobFiles, out: Path) -> TrainingResult:
        seen.append(job.deadline_unix_s)
        raise InnerJobTimeoutError("the inner train job did not end before its deadline")

    monkeypatch.setattr(first_proposer(sim).inner, "train", late)

    assert refusal_code(send(sim, train_request())) == "too_late"
    assert sim.now_unix_s() < seen[0] < sim.round.deadline_unix_s


def test_own_adapter_is_validated_before_signing(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        first_proposer(sim).inner, "train", lambda *_: TrainingResult(adapter=b"rubbish", report=b"{}")
    )

    assert refusal_code(send(sim, train_request())) == "inner_failed"


def test_hub_may_differ_in_its_release_but_not_in_its_messages(sim: Sim) -> None:
    def send_as(version: str) -> Any:
        return send(sim, train_request().model_copy(update={"hub_version": version}))

    for other in (collegium.__version__, NODE_MESSAGES.label(collegium.__version__) + "0"):
        assert refusal_code(send_as(other)) == "incompatible_version"
    assert not isinstance(send_as(NODE_MESSAGES.label("99.0.0")), RefusalReply)


def test_unreachable_chain_is_reported(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    def down(task: int, round_number: int) -> RoundView:
        raise ChainUnavailableError("eth_call failed: http://node.internal:8545 refused")

    monkeypatch.setattr(sim.view, "round", down)

    reply = send(sim, train_request())
    assert isinstance(reply, RefusalReply)
    assert reply.code == "chain_unavailable"
    assert "internal" not in reply.reason


def test_seal_is_opened_from_the_database(sim: Sim) -> None:
    sealed, request = send(sim, train_request()), OpenRequest(task=1, round=1, grant=GRANT)
    assert refusal_code(send(sim, request)) == "too_early"
    sim.round.phase = Phase.OPENING

    opened = send(sim, request)

    assert isinstance(sealed, TrainReply)
    assert isinstance(opened, OpenReply)
    assert opened.opening == sealed.opening
    assert refusal_code(send(sim, request, sim.nodes[sim.proposers[1]])) == "not_sealed"


# Voting


def test_each_kind_of_proposal_gets_its_score(sim: Sim) -> None:
    broken = b"bytes with the promised digest"
    one, other, third = sim.proposers
    voter = sim.nodes[other]
    propose_others(sim, {one: make_adapter(1), other: make_adapter(2), third: broken})
    order = sorted((one, other, third), key=lambda node: int(node, 16))

    reply = send(sim, COMMIT, voter)

    assert isinstance(reply, CommitReply)
    scores = dict(zip(order, voter.stored_scores(), strict=True))
    assert scores[other] == 0  # its own
    assert scores[third] == BROKEN_SCORE
    assert abs(scores[one]) <= 8_000_000
    # Its own proposal is in the aggregate but is not scored; the broken one is not evaluated.
    assert voter.inner.evaluated == [f"step-{order.index(one)}", "all"]


def test_missing_or_substituted_adapters_are_scored_unavailable(sim: Sim) -> None:
    voter = sim.nodes[sim.voters[0]]
    one, other, third = sorted(sim.proposers, key=lambda node: int(node, 16))
    propose_others(sim, {one: make_adapter(1), other: make_adapter(2), third: make_adapter(3)})
    sim.artifacts[sha256_digest(make_adapter(2))] = make_adapter(8)
    del sim.artifacts[sha256_digest(make_adapter(3))]

    reply = send(sim, COMMIT, voter)

    assert isinstance(reply, CommitReply)
    assert voter.stored_scores()[1:] == (UNAVAILABLE_SCORE, UNAVAILABLE_SCORE)


@pytest.mark.parametrize(("withheld", "scored"), [(1, 2), (2, 1)])
def test_a_voter_scores_the_proposals_that_it_has(sim: Sim, withheld: int, scored: int) -> None:
    voter = sim.nodes[sim.voters[0]]
    adapters = [make_adapter(seed) for seed in (1, 2, 3)]
    propose_others(sim, dict(zip(sim.proposers, adapters, strict=True)))
    for adapter in adapters[:withheld]:
        del sim.artifacts[sha256_digest(adapter)]

    assert isinstance(send(sim, COMMIT, voter), CommitReply)
    assert sum(score != UNAVAILABLE_SCORE for score in voter.stored_scores()) == scored


def test_hub_denying_access_does_not_mark_proposals_unavailable(sim: Sim) -> None:
    """The voter has the spec and parent from training, and lacks only the proposals."""
    send(sim, train_request())
    propose_two(sim)

    assert refusal_code(send(sim, COMMIT.model_copy(update={"grant": "ended"}))) == "hub_unavailable"
    assert isinstance(send(sim, COMMIT), CommitReply)
    assert UNAVAILABLE_SCORE not in first_proposer(sim).stored_scores()


def test_a_vote_writes_no_aggregates(sim: Sim) -> None:
    adapters = dict(zip(sim.proposers, map(make_adapter, (1, 2, 3)), strict=True))
    propose_others(sim, adapters)
    send(sim, COMMIT)

    kept = {file.name for file in (first_proposer(sim).folder / "rounds/1-1/files").iterdir()}
    assert kept == {SPEC.digest, PARENT, *map(sha256_digest, adapters.values())}


def test_repeated_request_gets_the_same_commitment(sim: Sim) -> None:
    voter = sim.nodes[sim.voters[0]]
    propose_two(sim)

    reply = send(sim, COMMIT, voter)

    assert send(sim, COMMIT, voter) == reply
    assert voter.inner.jobs["evaluate"] == 1


def test_two_voters_never_share_a_salt(sim: Sim) -> None:
    propose_two(sim)
    for voter in sim.nodes.values():
        send(sim, COMMIT, voter)

    assert len({voter.stored_salt() for voter in sim.nodes.values()}) == len(sim.nodes)


def test_a_reveal_waits_for_the_chain(sim: Sim) -> None:
    voter = sim.nodes[sim.voters[0]]
    propose_two(sim)
    commit = send(sim, COMMIT, voter)
    assert isinstance(commit, CommitReply)

    # Whatever the coordinator claims, scores stay secret while others can still commit.
    assert refusal_code(send(sim, RevealRequest(task=1, round=1), voter)) == "too_early"

    sim.hub.submit(commit.commit, commit.signature, None)
    sim.play_until(Phase.REVEALING)
    reveal = send(sim, RevealRequest(task=1, round=1), voter)
    assert isinstance(reveal, RevealReply)
    assert reveal.reveal.commitment == commit.commit.commitment


def test_without_a_commitment_on_chain_there_is_no_reveal(sim: Sim) -> None:
    voter = sim.nodes[sim.voters[0]]
    propose_two(sim)
    send(sim, COMMIT, voter)
    sim.commit(sim.proposers)
    sim.advance()

    assert refusal_code(send(sim, RevealRequest(task=1, round=1), voter)) == "not_committed"


# Attesting


def attesting(sim: Sim, is_first_refused: bool = False) -> SimNode:
    """A voter that has scored two proposals, in a round that is being attested."""
    voter = sim.nodes[sim.voters[0]]
    propose_two(sim)
    assert isinstance(send(sim, COMMIT, voter), CommitReply)
    harmful = sim.proposers[0] if is_first_refused else None
    scores = tuple(-1_000_000 if node == harmful else 0 for node in sort_addresses(sim.round.opened))
    sim.play_until(Phase.ATTESTING, dict.fromkeys(sim.voters, scores))
    return voter


def test_attestation_reuses_the_evaluated_losses(sim: Sim) -> None:
    voter = attesting(sim)

    reply = send(sim, ATTEST, voter)

    assert isinstance(reply, AttestReply)
    assert voter.inner.jobs["evaluate"] == 1
    assert recover_signer(reply.attestation.digest(DOMAIN), reply.signature) == voter.address


def test_attestation_after_a_rejection_evaluates_the_accepted_proposals(sim: Sim) -> None:
    voter = attesting(sim, is_first_refused=True)

    reply = send(sim, ATTEST, voter)

    assert isinstance(reply, AttestReply)
    # One adapter is left; the mean of one is that adapter.
    assert reply.attestation.aggregate_digest == sha256_digest(make_adapter(2))
    assert voter.inner.jobs["evaluate"] == 2


def test_a_voter_that_did_not_score_fetches_what_it_attests(sim: Sim) -> None:
    attesting(sim)
    newcomer = sim.nodes[sim.proposers[2]]

    assert isinstance(send(sim, ATTEST, newcomer), AttestReply)
    assert newcomer.inner.evaluated == ["accepted"]


def test_substituted_adapters_are_not_attested(sim: Sim) -> None:
    attesting(sim)
    sim.artifacts[sha256_digest(make_adapter(2))] = make_adapter(8)

    assert refusal_code(send(sim, ATTEST, sim.nodes[sim.proposers[2]])) == "hub_unavailable"


def finalize(sim: Sim, digest: str) -> None:
    """End the round with this model, and start the next one."""
    sim.attest(aggregate=digest)
    sim.play_until(Phase.FINAL)
    sim.request()
    sim.advance()


def test_true_aggregate_of_a_forged_parent_is_not_used(sim: Sim) -> None:
    attested = send(sim, ATTEST, attesting(sim))
    assert isinstance(attested, AttestReply)
    sim.artifacts[forged := sha256_digest(make_adapter(99))] = make_adapter(99)
    finalize(sim, forged)
    # The same proposals give the same aggregate, because a mean does not depend on the parent.
    propose_two(sim)
    sim.play_until(Phase.ATTESTING)
    finalize(sim, attested.attestation.aggregate_digest)

    for phase, kind, drawn in (
        (Phase.TRAINING, TrainRequest, sim.proposers),
        (Phase.COMMITTING, CommitRequest, sim.voters),
        (Phase.ATTESTING, AttestRequest, sim.voters),
    ):
        sim.play_until(phase)
        for node in (sim.nodes[each] for each in drawn):
            assert refusal_code(send(sim, kind(task=1, round=3, grant=GRANT), node)) == "aggregate_mismatch"
            assert forged not in node.fetched


def test_what_a_voter_attested_is_its_parent_in_the_next_round(sim: Sim) -> None:
    voter = attesting(sim)
    attested = send(sim, ATTEST, voter)
    assert isinstance(attested, AttestReply)
    sim.networks = {voter.address: voter.network} | sim.networks
    finalize(sim, attested.attestation.aggregate_digest)
    voter.fetched.clear()

    assert isinstance(send(sim, train_request(round=2), voter), TrainReply)
    assert voter.fetched == []


def test_reorganised_round_is_a_new_request(sim: Sim) -> None:
    before = send(sim, train_request())
    sim.round.context = "0x" + "ee" * 16

    after = send(sim, train_request())

    assert isinstance(before, TrainReply)
    assert isinstance(after, TrainReply)
    assert after.proposal.context == "0x" + "ee" * 16
    assert after.signature != before.signature


def test_a_job_is_cancelled_once_its_phase_has_ended(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    def train(job: Job, files: JobFiles, out: Path) -> TrainingResult:
        out.mkdir(parents=True, exist_ok=True)
        with patch.object(sim.view, "round", wraps=sim.view.round) as read_round:
            until(lambda: read_round.call_count > 2)
        assert not (out / CANCEL_FILE).exists()
        sim.play_until(Phase.COMMITTING)
        until((out / CANCEL_FILE).exists)
        raise InnerJobTimeoutError("cancelled")

    monkeypatch.setattr("tier_global.node.node.PHASE_POLL_S", 0.01)
    monkeypatch.setattr(first_proposer(sim).inner, "train", train)

    assert refusal_code(send(sim, train_request())) == "too_late"
