"""Tests for the round coordinator with real nodes in a simulated round."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from flwr.app import ConfigRecord, RecordDict

from collegium.common.hub_errors import HubUnavailableError
from contracts.aggregation import Contribution
from contracts.digests import sha256_digest
from contracts.protocol.messages import Opening, Proposal, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.views import TaskView
from contracts.task.parent import Parent, next_parent, read_parent
from tests.support.global_sim import DOMAIN, INITIAL_ADAPTER, MANIFEST, PHASE_S, SPEC, Sim, SimMailbox
from tests.support.task_specs import changed
from tier_global.coordinator.coordinator import REPLY_WAIT_S, WORK_WAIT_S
from tier_global.coordinator.mailbox import RequestOutcome
from tier_global.errors import InnerJobError, InnerJobRefusedError, RoundOverdueError
from tier_global.flower.superlink.flower_mailbox import _to_delivery
from tier_global.keys import SigningKey
from tier_global.rounds.exchange import (
    CommitReply,
    Reply,
    Request,
    RevealReply,
    TrainReply,
    TrainRequest,
)


@pytest.fixture
def sim(tmp_path: Path) -> Sim:
    return Sim(tmp_path)


def test_an_honest_round_becomes_final(sim: Sim) -> None:
    assert sim.coordinate() is Phase.FINAL

    assert sim.chain.proposals.keys() == set(sim.chain.proposers)
    assert sim.chain.reveals.keys() == set(sim.chain.voters)
    contributions = [
        Contribution(
            node, proposal.adapter_digest, MANIFEST.decode(sim.chain.artifacts[proposal.adapter_digest])
        )
        for node, proposal in sim.chain.openings.items()
    ]
    aggregate = next_parent(
        SPEC, read_parent(SPEC, sha256_digest(INITIAL_ADAPTER), INITIAL_ADAPTER), contributions
    )
    assert {attestation.aggregate_digest for attestation in sim.chain.attestations.values()} == {
        aggregate.digest
    }
    assert sim.chain.artifacts[aggregate.digest] == aggregate.data


def test_each_node_trains_and_evaluates_once(sim: Sim) -> None:
    sim.coordinate()

    for address, node in sim.nodes.items():
        assert node.inner.jobs["train"] == int(address in sim.chain.proposers)
        # All proposals were accepted, so attesting needs no extra evaluation.
        assert node.inner.jobs["evaluate"] == 1


def test_rejected_proposal_costs_one_more_evaluation(sim: Sim) -> None:
    sim.chain.refused = frozenset({sim.chain.proposers[0]})

    assert sim.coordinate() is Phase.FINAL
    jobs = {address: node.inner.jobs["evaluate"] for address, node in sim.nodes.items()}
    assert jobs == dict.fromkeys(sim.nodes, 2)


def test_journal_records_the_time_of_each_training(sim: Sim) -> None:
    sim.coordinate()

    trained = [entry for entry in sim.journal.entries if entry.stage == "train"]
    assert {entry.node for entry in trained} == set(sim.chain.proposers)
    assert all("train" in entry.node_seconds for entry in trained)


def test_file_is_sent_to_a_node_once_and_never_to_its_author(sim: Sim) -> None:
    sim.coordinate()

    for address, node in sim.nodes.items():
        others = [each.adapter_digest for each in sim.chain.openings.values() if each.node != address]
        assert sorted(node.fetched) == sorted([SPEC.digest, sim.chain.parent_digest, *others])


def test_expired_grant_is_replaced(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    """A hub restored from a backup does not know the grants issued since."""
    advance = sim.chain.advance

    def advance_and_forget() -> None:
        before = sim.chain.phase
        advance()
        if before is not sim.chain.phase is Phase.COMMITTING:
            sim.hub.grants.clear()

    monkeypatch.setattr(sim.chain, "advance", advance_and_forget)

    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.reveals.keys() == set(sim.chain.voters)


def test_round_continues_without_an_absent_node(sim: Sim) -> None:
    absent = sim.chain.proposers[0]
    sim.connections = {connection: node for connection, node in sim.connections.items() if node != absent}

    assert sim.coordinate() is Phase.FINAL
    assert sim.hub.absences[Phase.TRAINING] == {absent: "not_connected"}
    assert absent not in sim.chain.proposals
    assert absent not in sim.chain.attestations


def test_failing_inner_job_affects_only_its_node(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    failing = sim.nodes[sim.chain.proposers[1]]
    monkeypatch.setattr(failing.inner, "train", _fail)

    assert sim.coordinate() is Phase.FINAL
    assert sim.hub.absences[Phase.TRAINING] == {failing.address: "inner_failed"}
    assert sim.chain.proposals.keys() == set(sim.chain.proposers) - {failing.address}


def _fail(*_: object) -> None:
    raise InnerJobError("the inner train job ended with exit code 1")


@pytest.mark.parametrize("failure", [InnerJobError("exit code 1"), InnerJobRefusedError("hours")])
def test_failed_job_is_retried_until_the_phase_ends(
    sim: Sim, monkeypatch: pytest.MonkeyPatch, failure: InnerJobError
) -> None:
    """So is a policy refusal, because the hospital may have corrected its policy."""
    inner = sim.nodes[sim.chain.proposers[1]].inner
    until_unix_s = sim.clock.now_unix_s() + PHASE_S / 2
    for name, works in (("train", inner.train), ("evaluate", inner.evaluate)):

        def fail_at_first(*job: Any, works: Callable[..., Any] = works) -> Any:
            if sim.clock.now_unix_s() < until_unix_s:
                raise failure
            return works(*job)

        monkeypatch.setattr(inner, name, fail_at_first)

    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.proposals.keys() == set(sim.chain.proposers)
    requests = [asked for _, asked in sim.mailbox.sent if isinstance(asked, TrainRequest)]
    assert len(requests) <= len(sim.chain.proposers) + 4  # with backoff


@pytest.mark.parametrize("lost_in", [Phase.TRAINING, Phase.COMMITTING, Phase.ATTESTING])
def test_chain_reorganisation_drops_no_node_from_the_round(
    sim: Sim, monkeypatch: pytest.MonkeyPatch, lost_in: Phase
) -> None:
    """Messages signed for the previous context are invalid."""
    context, advance, forks = type(sim.chain).context.fget, sim.chain.advance, list[Phase]()

    def fork_context(chain: object) -> str:
        return str(context(chain))[: -len(forks) or None] + "f" * len(forks)

    def reorganise() -> None:
        came = {
            Phase.TRAINING: sim.chain.proposals,
            Phase.COMMITTING: sim.chain.commits,
            Phase.ATTESTING: sim.chain.attestations,
        }.get(sim.chain.phase)
        if not forks and sim.chain.phase is lost_in and came:
            came.clear()
            forks.append(lost_in)
        advance()

    monkeypatch.setattr(type(sim.chain), "context", property(fork_context))
    monkeypatch.setattr(sim.chain, "advance", reorganise)

    assert sim.coordinate() is Phase.FINAL
    assert forks
    assert sim.chain.proposals.keys() == set(sim.chain.proposers)
    assert sim.chain.reveals.keys() == sim.chain.attestations.keys() == set(sim.chain.voters)


def test_reply_that_the_hub_defers_is_retried_without_blocking_others(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = sim.chain.proposers[0]
    came_unix_s: dict[str, float] = {}
    attempts: list[str] = []
    propose = sim.hub.propose

    def busy(proposal: Proposal, signature: str, opening: Opening) -> None:
        attempts.append(proposal.node)
        if proposal.node == first and attempts.count(first) < 3:
            raise HubUnavailableError("the hub responded with 503")
        propose(proposal, signature, opening)
        came_unix_s[proposal.node] = sim.clock.now_unix_s()

    monkeypatch.setattr(sim.hub, "propose", busy)

    assert sim.coordinate() is Phase.FINAL
    assert came_unix_s.keys() == set(sim.chain.proposers)
    assert max(came_unix_s, key=lambda node: came_unix_s[node]) == first
    assert attempts.count(first) == 3


def test_node_with_a_lagging_endpoint_is_retried(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    """Behind a load balancer, a later response can show older state: here, no approvals yet."""
    task, until_unix_s = sim.chain.task, sim.clock.now_unix_s() + 10

    def lagging(number: int) -> TaskView:
        is_old = sim.clock.now_unix_s() < until_unix_s
        return replace(task(number), approved=()) if is_old else task(number)

    monkeypatch.setattr(sim.chain, "task", lagging)
    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.proposals.keys() == set(sim.chain.proposers)


def test_stalled_round_raises_overdue_error(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sim.chain, "advance", lambda: None)

    with pytest.raises(RoundOverdueError):
        sim.coordinate()


def test_voter_that_lost_its_files_refetches_them_to_attest(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    forgetful = sim.nodes[sim.chain.voters[3]]
    advance = sim.chain.advance

    def advance_and_lose() -> None:
        before = sim.chain.phase
        advance()
        if before is not sim.chain.phase and sim.chain.phase is Phase.ATTESTING:
            for file in (forgetful.folder / "rounds" / "1-1" / "files").iterdir():
                file.unlink()

    monkeypatch.setattr(sim.chain, "advance", advance_and_lose)

    assert sim.coordinate() is Phase.FINAL
    assert forgetful.address in sim.chain.attestations


# Seals


def test_hub_normally_opens_the_seals(sim: Sim) -> None:
    assert sim.coordinate() is Phase.FINAL
    assert "open" not in {entry.stage for entry in sim.journal.entries}
    assert not any(isinstance(message, Opening) for message in sim.hub.submitted)


@pytest.mark.parametrize(("is_killed", "is_lost"), [(False, False), (True, False), (False, True)])
def test_coordinator_opens_a_seal_that_the_hub_cannot(
    sim: Sim, monkeypatch: pytest.MonkeyPatch, is_killed: bool, is_lost: bool
) -> None:
    """The node must open it if the coordinator also lacks the opening, or the hub lacks the adapter."""
    node, advance = sim.chain.proposers[0], sim.chain.advance

    def advance_and_lose() -> None:
        advance()
        if sim.chain.phase is Phase.OPENING and node in sim.hub.held:
            opening = sim.hub.held.pop(node)
            if is_lost:
                del sim.chain.artifacts[opening.adapter_digest]
            sim.kill_coordinator_at = {sim.ticks + 1} if is_killed else set()

    monkeypatch.setattr(sim.chain, "advance", advance_and_lose)

    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.tallies[node].accepted
    assert [entry.node for entry in sim.journal.entries if entry.stage == "open"] == [node] * (
        is_killed or is_lost
    )
    assert sim.nodes[node].inner.jobs["train"] == 1


# Cached connections


def test_cached_connections_are_not_identified_again(sim: Sim) -> None:
    sim.node_id_cache.write(sim.connections)

    assert sim.coordinate() is Phase.FINAL
    assert "identify" not in {request.stage for _, request in sim.mailbox.sent}


def test_reconnected_node_is_identified_again(sim: Sim) -> None:
    sim.node_id_cache.write(sim.connections)
    sim.reconnect(1)

    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.attestations.keys() == set(sim.nodes)
    assert sim.node_id_cache.read().keys() == sim.connections.keys()


def test_wrong_cache_entry_is_recovered_from(sim: Sim) -> None:
    one, other, *rest = sim.connections.values()
    sim.node_id_cache.write(dict(enumerate((other, one, *rest), start=1)))

    assert sim.coordinate() is Phase.FINAL
    # The two nodes were mixed up during training, and identified themselves afterwards.
    assert sim.chain.attestations.keys() == set(sim.nodes)


# Registered Flower keys


@pytest.fixture
def registered(sim: Sim) -> Sim:
    """Each connection's Flower key is registered for its node."""
    sim.registered_only = True
    sim.registered = dict(sim.connections)
    return sim


def test_registered_nodes_are_accepted(registered: Sim) -> None:
    assert registered.coordinate() is Phase.FINAL
    assert registered.chain.attestations.keys() == set(registered.nodes)


def test_key_registered_for_another_node_is_ignored(
    registered: Sim, caplog: pytest.LogCaptureFixture
) -> None:
    victim, thief = list(registered.connections.values())[:2]
    # The thief holds the victim's account key, and not its Flower key.
    registered.connections[2] = victim

    assert registered.coordinate() is Phase.FINAL

    asked = {request.stage for connection, request in registered.mailbox.sent if connection == 2}
    assert asked == {"identify"}
    assert re.search(f"{victim}.*Flower key.*{thief}", caplog.text)
    assert registered.chain.attestations.keys() == set(registered.nodes) - {thief}


def test_unregistered_connection_is_ignored(registered: Sim) -> None:
    unregistered = registered.connections[3]
    del registered.registered[3]

    assert registered.coordinate() is Phase.FINAL
    assert registered.chain.attestations.keys() == set(registered.nodes) - {unregistered}


def test_registration_overrides_a_wrong_cache_entry(registered: Sim) -> None:
    one, other, *rest = registered.connections.values()
    registered.node_id_cache.write(dict(enumerate((other, one, *rest), start=1)))

    assert registered.coordinate() is Phase.FINAL
    assert registered.chain.attestations.keys() == set(registered.nodes)


# Invalid replies. Each is rejected before it reaches the chain, and the round continues.


def with_broken_adapter(sim: Sim, reply: TrainReply) -> TrainReply:
    data = b"no safetensors at all"
    sim.chain.artifacts[sha256_digest(data)] = data
    return signed(sim, reply, adapter_digest=sha256_digest(data))


def with_wrong_parent(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, parent_digest="0x" + "22" * 32)


def with_the_parent_itself(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, adapter_digest=sim.chain.parent_digest)


def with_wrong_context(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, context="0x" + "00" * 16)


def with_wrong_round(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, round=2)


def with_no_report(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, report_digest="0x" + "77" * 32)


def with_another_signature(sim: Sim, reply: TrainReply) -> TrainReply:
    other = sim.nodes[sim.chain.voters[3]]
    return reply.model_copy(update={"signature": reply.proposal.sign(DOMAIN, other.key.reveal())})


def with_another_node(sim: Sim, reply: TrainReply) -> TrainReply:
    other = sim.chain.proposers[1]
    return signed(sim, reply, node=other)


def with_no_adapter(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, adapter_digest="0x" + "77" * 32)


def signed(sim: Sim, reply: TrainReply, parent_digest: str = "", **changes: object) -> TrainReply:
    opening = reply.opening.model_copy(update=changes)
    proposal = opening.proposal(parent_digest or sim.chain.parent_digest)
    signature = proposal.sign(DOMAIN, sim.nodes[reply.proposal.node].key.reveal())
    return reply.model_copy(update={"proposal": proposal, "signature": signature, "opening": opening})


@pytest.mark.parametrize(
    "spoil",
    [
        with_broken_adapter,
        with_wrong_parent,
        with_the_parent_itself,
        with_wrong_context,
        with_wrong_round,
        with_no_report,
        with_another_signature,
        with_another_node,
        with_no_adapter,
    ],
)
def test_a_bad_proposal_is_not_relayed(sim: Sim, monkeypatch: pytest.MonkeyPatch, spoil: object) -> None:
    bad = sim.chain.proposers[0]
    run = sim.run

    def tamper(connection: int, request: Request) -> Reply | None:
        reply = run(connection, request)
        if isinstance(reply, TrainReply) and reply.proposal.node == bad:
            return spoil(sim, reply)  # type: ignore[operator]
        return reply

    monkeypatch.setattr(sim, "run", tamper)

    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.proposals.keys() == set(sim.chain.proposers) - {bad}
    assert bad not in {message.node for message in sim.hub.submitted if isinstance(message, Proposal)}


def test_a_commit_by_another_key_is_not_relayed(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    bad = sim.chain.voters[0]
    run = sim.run

    def tamper(connection: int, request: Request) -> Reply | None:
        reply = run(connection, request)
        if isinstance(reply, CommitReply) and reply.commit.node == bad:
            other = sim.nodes[sim.chain.voters[1]].key
            return reply.model_copy(update={"signature": reply.commit.sign(DOMAIN, other.reveal())})
        return reply

    monkeypatch.setattr(sim, "run", tamper)

    assert sim.coordinate() is Phase.FINAL
    assert bad not in sim.chain.commits


def test_key_rotation_during_the_round_takes_effect_immediately(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    rotating = sim.nodes[sim.chain.proposers[0]]
    run = sim.run

    def with_rotation(connection: int, request: Request) -> Reply | None:
        asked = sim.connections[connection]
        if isinstance(request, TrainRequest) and asked == rotating.address:
            # The coordinator has already read the old key, when it identified the node.
            rotating.key = SigningKey("0x" + "77" * 32)
            sim.chain.nodes[rotating.address] = rotating.key.address
        return run(connection, request)

    monkeypatch.setattr(sim, "run", with_rotation)

    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.proposals.keys() == set(sim.chain.proposers)
    assert sim.chain.attestations.keys() == set(sim.chain.voters)


def test_contract_wallet_can_be_the_signer(sim: Sim) -> None:
    wallet = "0x" + "77" * 20
    node = sim.nodes[sim.chain.proposers[0]]
    sim.chain.wallets[wallet] = node.key.address
    sim.chain.nodes[node.address] = wallet
    node.key = SigningKey(node.key.reveal(), wallet)

    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.proposals.keys() == set(sim.chain.proposers)
    assert sim.chain.attestations.keys() == set(sim.chain.voters)


def test_signature_rejected_by_the_wallet_is_not_relayed(sim: Sim) -> None:
    wallet = "0x" + "77" * 20
    node = sim.nodes[sim.chain.proposers[0]]
    sim.chain.wallets[wallet] = "0x" + "78" * 20
    sim.chain.nodes[node.address] = wallet
    node.key = SigningKey(node.key.reveal(), wallet)

    sim.coordinate()
    assert node.address not in sim.chain.proposals


def test_impostor_gets_no_work(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    impostor = sim.chain.voters[3]
    victim = sim.chain.proposers[0]
    run = sim.run

    def impersonate(connection: int, request: Request) -> Reply | None:
        reply = run(connection, request)
        if request.stage == "identify" and sim.connections.get(connection) == impostor:
            assert reply is not None
            return reply.model_copy(update={"node": victim})
        return reply

    monkeypatch.setattr(sim, "run", impersonate)

    sim.coordinate()
    impostors_connection = next(number for number, node in sim.connections.items() if node == impostor)
    stages = {request.stage for connection, request in sim.mailbox.sent if connection == impostors_connection}
    assert stages == {"identify"}


def test_reply_to_another_request_is_dropped(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    confused = sim.chain.proposers[0]
    run = sim.run

    def swap_reply(connection: int, request: Request) -> Reply | None:
        reply = run(connection, request)
        if isinstance(reply, TrainReply) and reply.proposal.node == confused:
            reveal = Reveal(
                node=confused,
                task=1,
                round=1,
                context="0x" + "0" * 32,
                scores_micronats=(),
                salt="0x" + "0" * 64,
            )
            return RevealReply(task=1, round=1, reveal=reveal)
        return reply

    monkeypatch.setattr(sim, "run", swap_reply)

    assert sim.coordinate() is Phase.FINAL
    assert confused not in sim.chain.proposals


def test_malformed_reply_affects_only_its_sender(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    bad = sim.chain.proposers[0]
    records = RecordDict({"message": ConfigRecord({"json": "[" * 10_000})})
    collect = type(sim.mailbox).collect

    def collect_from_flower(mailbox: object) -> list[RequestOutcome]:
        return [
            _to_delivery(delivery.message_id, FlowerReply(records))  # type: ignore[arg-type]
            if isinstance(delivery.reply, TrainReply) and delivery.reply.proposal.node == bad
            else delivery
            for delivery in collect(mailbox)  # type: ignore[arg-type]
        ]

    monkeypatch.setattr(type(sim.mailbox), "collect", collect_from_flower)

    assert sim.coordinate() is Phase.FINAL
    assert sim.chain.proposals.keys() == set(sim.chain.proposers) - {bad}


@dataclass
class FlowerReply:
    """Stub for Flower's Message, which only Flower's own processes can construct."""

    content: RecordDict

    def has_error(self) -> bool:
        return False


def test_failed_message_is_retried_with_backoff(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    failing = sim.chain.proposers[0]
    request_times_unix_s: list[float] = []
    collect = type(sim.mailbox).collect

    def failing_collect(mailbox: object) -> list[RequestOutcome]:
        deliveries = []
        for delivery in collect(mailbox):  # type: ignore[arg-type]
            if isinstance(delivery.reply, TrainReply) and delivery.reply.proposal.node == failing:
                request_times_unix_s.append(sim.clock.now_unix_s())
                deliveries.append(RequestOutcome(delivery.message_id, None, "the process failed"))
            else:
                deliveries.append(delivery)
        return deliveries

    monkeypatch.setattr(type(sim.mailbox), "collect", failing_collect)

    assert sim.coordinate() is Phase.FINAL
    delays_s = [later - earlier for earlier, later in pairwise(request_times_unix_s)]
    assert 5 <= delays_s[0] < delays_s[1]
    # The last retry is shortly before the deadline.
    assert delays_s[-1] < delays_s[1]
    assert sim.nodes[failing].inner.jobs["train"] == 1


def test_a_weighted_round_yields_the_next_parent(tmp_path: Path) -> None:
    spec = changed(SPEC, aggregation={"rule": "weighted_mean"})
    first = Sim(tmp_path / "first", spec=spec)
    for node in first.nodes.values():
        node.inner.records = 109
    liar = first.chain.proposers[0]
    first.nodes[liar].inner.records = 10**9
    # Only two digits are stated, so the others have 256 · √100. The second round's nodes state no size.
    others = len(first.chain.proposers) - 1
    weights = dict.fromkeys(first.chain.proposers, 2560) | {liar: min(2 * 2560, others * 2560 - 1)}
    assert first.coordinate() is Phase.FINAL

    def make_artifact(sim: Sim, parent_data: bytes) -> Parent:
        contributions = [
            Contribution(
                node,
                digest,
                MANIFEST.decode(sim.chain.artifacts[digest][8:]),
                weights[node] if sim is first else 1,
            )
            for node, digest in ((node, p.adapter_digest) for node, p in sim.chain.openings.items())
        ]
        return next_parent(spec, read_parent(spec, sim.chain.parent_digest, parent_data), contributions)

    second_parent = make_artifact(first, INITIAL_ADAPTER)
    assert {a.aggregate_digest for a in first.chain.attestations.values()} == {second_parent.digest}
    assert first.chain.artifacts[second_parent.digest] == second_parent.data

    # Every node accepts that artifact as the next round's parent.
    second = Sim(tmp_path / "second", spec=spec, parent_digest=second_parent.digest)
    second.chain.artifacts[second_parent.digest] = second_parent.data
    assert second.coordinate() is Phase.FINAL
    third_parent = make_artifact(second, second_parent.data)
    assert {a.aggregate_digest for a in second.chain.attestations.values()} == {third_parent.digest}


def test_a_missing_vote_does_not_abort_a_weighted_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sim = Sim(tmp_path, spec=changed(SPEC, aggregation={"rule": "weighted_mean"}))
    absent = sim.nodes[sim.chain.voters[-1]]

    def fail(*_: object) -> None:
        raise InnerJobError("no hospital is connected")

    monkeypatch.setattr(absent.inner, "evaluate", fail)
    assert sim.coordinate() is Phase.FINAL
    assert all(each.accepted for each in sim.chain.tallies.values())
    assert absent.address not in sim.chain.reveals


@pytest.mark.parametrize(("is_one_off", "longest_s"), [(False, WORK_WAIT_S), (True, REPLY_WAIT_S)])
def test_polls_are_long_only_while_all_nodes_work_and_the_deadline_is_far(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_one_off: bool, longest_s: int
) -> None:
    monkeypatch.setattr("tests.support.global_sim.PHASE_S", 200)
    sim, timeouts_s = Sim(tmp_path), []
    handle = sim.run

    def train_forever(connection: int, request: Request) -> Reply | None:
        return None if isinstance(request, TrainRequest) else handle(connection, request)

    monkeypatch.setattr(sim, "run", train_forever)
    monkeypatch.setattr(SimMailbox, "wait", lambda _, timeout_s: timeouts_s.append(timeout_s))
    if is_one_off:
        del sim.connections[1]

    assert sim.coordinate() is Phase.ABORTED
    assert (max(timeouts_s), timeouts_s[-1]) == (longest_s, REPLY_WAIT_S)
