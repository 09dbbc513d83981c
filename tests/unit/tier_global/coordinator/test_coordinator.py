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
from contracts.protocol.settlement import Standing
from contracts.protocol.views import TaskView
from contracts.task.parent import next_parent, read_parent
from tests.chain.evm import YES_WALLET
from tests.support.global_sim import INITIAL_ADAPTER, MANIFEST, PHASE_S, SPEC, Sim, SimMailbox
from tests.support.memory_consortium import DOMAIN
from tests.support.task_specs import changed
from tier_global.coordinator.coordinator import REPLY_WAIT_S, WORK_WAIT_S
from tier_global.coordinator.mailbox import RequestOutcome
from tier_global.errors import InnerJobError, InnerJobRefusedError, RoundOverdueError
from tier_global.flower.superlink.flower_mailbox import _to_delivery
from tier_global.keys import SigningKey
from tier_global.rounds.exchange import (
    CommitReply,
    RevealReply,
    RoundReply,
    RoundRequest,
    TrainReply,
    TrainRequest,
)


@pytest.fixture
def sim(tmp_path: Path) -> Sim:
    return Sim(tmp_path)


def test_an_honest_round_becomes_final(sim: Sim) -> None:
    assert sim.coordinate() is Phase.FINAL

    assert sim.round.seals.keys() == set(sim.proposers)
    assert sim.round.reveals.keys() == set(sim.voters)
    contributions = [
        Contribution(node, digest, MANIFEST.decode(sim.artifacts[digest]))
        for node, digest in sim.round.opened.items()
    ]
    aggregate = next_parent(
        SPEC, read_parent(SPEC, sha256_digest(INITIAL_ADAPTER), INITIAL_ADAPTER), contributions
    )
    assert sim.attested == {aggregate.digest}
    assert sim.artifacts[aggregate.digest] == aggregate.data


def test_each_node_trains_and_evaluates_once(sim: Sim) -> None:
    sim.coordinate()

    for address, node in sim.nodes.items():
        assert node.inner.jobs["train"] == int(address in sim.proposers)
        # All proposals were accepted, so attesting needs no extra evaluation.
        assert node.inner.jobs["evaluate"] == 1


def test_rejected_proposal_costs_one_more_evaluation(sim: Sim) -> None:
    sim.nodes[sim.proposers[0]].inner.step = -1.0

    assert sim.coordinate() is Phase.FINAL
    assert sim.standings[sim.proposers[0]] is Standing.REFUSED
    jobs = {address: node.inner.jobs["evaluate"] for address, node in sim.nodes.items()}
    assert jobs == dict.fromkeys(sim.nodes, 2)


def test_journal_records_the_time_of_each_training(sim: Sim) -> None:
    sim.coordinate()

    trained = [entry for entry in sim.journal.entries if entry.stage == "train"]
    assert {entry.node for entry in trained} == set(sim.proposers)
    assert all("train" in entry.node_seconds for entry in trained)


def test_file_is_sent_to_a_node_once_and_never_to_its_author(sim: Sim) -> None:
    sim.coordinate()

    for address, node in sim.nodes.items():
        others = [digest for author, digest in sim.round.opened.items() if author != address]
        assert sorted(node.fetched) == sorted([SPEC.digest, sim.round.parent_digest, *others])


def test_expired_grant_is_replaced(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    """A hub restored from a backup does not know the grants issued since."""
    advance = sim.hub.work

    def advance_and_forget() -> None:
        before = sim.round.phase
        advance()
        if before is not sim.round.phase is Phase.COMMITTING:
            sim.hub.grants.clear()

    monkeypatch.setattr(sim.hub, "work", advance_and_forget)

    assert sim.coordinate() is Phase.FINAL
    assert sim.round.reveals.keys() == set(sim.voters)


def test_round_continues_without_an_absent_node(sim: Sim) -> None:
    absent = sim.proposers[0]
    sim.connections = {connection: node for connection, node in sim.connections.items() if node != absent}

    assert sim.coordinate() is Phase.FINAL
    assert sim.hub.absences[Phase.TRAINING] == {absent: "not_connected"}
    assert absent not in sim.round.seals
    assert absent not in sim.round.attestations


def test_failing_inner_job_affects_only_its_node(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    failing = sim.nodes[sim.proposers[1]]
    monkeypatch.setattr(failing.inner, "train", _fail)

    assert sim.coordinate() is Phase.FINAL
    assert sim.hub.absences[Phase.TRAINING] == {failing.address: "inner_failed"}
    assert sim.round.seals.keys() == set(sim.proposers) - {failing.address}


def _fail(*_: object) -> None:
    raise InnerJobError("the inner train job ended with exit code 1")


@pytest.mark.parametrize("failure", [InnerJobError("exit code 1"), InnerJobRefusedError("hours")])
def test_failed_job_is_retried_until_the_phase_ends(
    sim: Sim, monkeypatch: pytest.MonkeyPatch, failure: InnerJobError
) -> None:
    """So is a policy refusal, because the hospital may have corrected its policy."""
    inner = sim.nodes[sim.proposers[1]].inner
    until_unix_s = sim.now_unix_s() + PHASE_S / 2
    for name, works in (("train", inner.train), ("evaluate", inner.evaluate)):

        def fail_at_first(*job: Any, works: Callable[..., Any] = works) -> Any:
            if sim.now_unix_s() < until_unix_s:
                raise failure
            return works(*job)

        monkeypatch.setattr(inner, name, fail_at_first)

    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)
    requests = [asked for _, asked in sim.mailbox.sent if isinstance(asked, TrainRequest)]
    assert len(requests) <= len(sim.proposers) + 4  # with backoff


@pytest.mark.parametrize("lost_in", [Phase.TRAINING, Phase.COMMITTING, Phase.ATTESTING])
def test_chain_reorganisation_drops_no_node_from_the_round(
    sim: Sim, monkeypatch: pytest.MonkeyPatch, lost_in: Phase
) -> None:
    """Messages signed for the previous context are invalid."""
    advance, forks = sim.hub.work, list[Phase]()

    def reorganise() -> None:
        _, came = sim.round.expected_and_received()
        if not forks and sim.round.phase is lost_in and came:
            came.clear()
            sim.round.context = "0x" + "ff" * 16
            forks.append(lost_in)
        advance()

    monkeypatch.setattr(sim.hub, "work", reorganise)

    assert sim.coordinate() is Phase.FINAL
    assert forks
    assert sim.round.seals.keys() == set(sim.proposers)
    assert sim.round.reveals.keys() == sim.round.attestations.keys() == set(sim.voters)


def test_reply_that_the_hub_defers_is_retried_without_blocking_others(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = sim.proposers[0]
    came_unix_s: dict[str, float] = {}
    attempts: list[str] = []
    propose = sim.hub.propose

    def busy(proposal: Proposal, signature: str, opening: Opening) -> None:
        attempts.append(proposal.node)
        if proposal.node == first and attempts.count(first) < 3:
            raise HubUnavailableError("the hub responded with 503")
        propose(proposal, signature, opening)
        came_unix_s[proposal.node] = sim.now_unix_s()

    monkeypatch.setattr(sim.hub, "propose", busy)

    assert sim.coordinate() is Phase.FINAL
    assert came_unix_s.keys() == set(sim.proposers)
    assert max(came_unix_s, key=lambda node: came_unix_s[node]) == first
    assert attempts.count(first) == 3


def test_node_with_a_lagging_endpoint_is_retried(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    """Behind a load balancer, a later response can show older state: here, no approvals yet."""
    task, until_unix_s = sim.view.task, sim.now_unix_s() + 10

    def lagging(number: int) -> TaskView:
        is_old = sim.now_unix_s() < until_unix_s
        return replace(task(number), approved=()) if is_old else task(number)

    monkeypatch.setattr(sim.view, "task", lagging)
    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)


def test_stalled_round_raises_overdue_error(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sim.hub, "work", lambda: None)

    with pytest.raises(RoundOverdueError):
        sim.coordinate()


def test_voter_that_lost_its_files_refetches_them_to_attest(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    forgetful = sim.nodes[sim.voters[0]]
    advance = sim.hub.work

    def advance_and_lose() -> None:
        before = sim.round.phase
        advance()
        if before is not sim.round.phase and sim.round.phase is Phase.ATTESTING:
            for file in (forgetful.folder / "rounds" / "1-1" / "files").iterdir():
                file.unlink()

    monkeypatch.setattr(sim.hub, "work", advance_and_lose)

    assert sim.coordinate() is Phase.FINAL
    assert forgetful.address in sim.round.attestations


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
    node, advance = sim.proposers[0], sim.hub.work

    def advance_and_lose() -> None:
        advance()
        if sim.round.phase is Phase.OPENING and node in sim.hub.held:
            opening = sim.hub.held.pop(node)
            if is_lost:
                del sim.artifacts[opening.adapter_digest]
            sim.kill_coordinator_at = {sim.ticks + 1} if is_killed else set()

    monkeypatch.setattr(sim.hub, "work", advance_and_lose)

    assert sim.coordinate() is Phase.FINAL
    assert sim.standings[node] is Standing.ACCEPTED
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
    assert sim.round.attestations.keys() == set(sim.nodes)
    assert sim.node_id_cache.read().keys() == sim.connections.keys()


def test_wrong_cache_entry_is_recovered_from(sim: Sim) -> None:
    one, other, *rest = sim.connections.values()
    sim.node_id_cache.write(dict(enumerate((other, one, *rest), start=1)))

    assert sim.coordinate() is Phase.FINAL
    # The two nodes were mixed up during training, and identified themselves afterwards.
    assert sim.round.attestations.keys() == set(sim.nodes)


# Registered Flower keys


@pytest.fixture
def registered(sim: Sim) -> Sim:
    """Each connection's Flower key is registered for its node."""
    sim.registered_only = True
    sim.registered = dict(sim.connections)
    return sim


def test_registered_nodes_are_accepted(registered: Sim) -> None:
    assert registered.coordinate() is Phase.FINAL
    assert registered.round.attestations.keys() == set(registered.nodes)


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
    assert registered.round.attestations.keys() == set(registered.nodes) - {thief}


def test_unregistered_connection_is_ignored(registered: Sim) -> None:
    unregistered = registered.connections[3]
    del registered.registered[3]

    assert registered.coordinate() is Phase.FINAL
    assert registered.round.attestations.keys() == set(registered.nodes) - {unregistered}


def test_registration_overrides_a_wrong_cache_entry(registered: Sim) -> None:
    one, other, *rest = registered.connections.values()
    registered.node_id_cache.write(dict(enumerate((other, one, *rest), start=1)))

    assert registered.coordinate() is Phase.FINAL
    assert registered.round.attestations.keys() == set(registered.nodes)


# Invalid replies. Each is rejected before it reaches the chain, and the round continues.


def with_broken_adapter(sim: Sim, reply: TrainReply) -> TrainReply:
    data = b"no safetensors at all"
    sim.artifacts[sha256_digest(data)] = data
    return signed(sim, reply, adapter_digest=sha256_digest(data))


def with_wrong_parent(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, parent_digest="0x" + "22" * 32)


def with_the_parent_itself(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, adapter_digest=sim.round.parent_digest)


def with_wrong_context(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, context="0x" + "00" * 16)


def with_wrong_round(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, round=2)


def with_no_report(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, report_digest="0x" + "77" * 32)


def with_another_signature(sim: Sim, reply: TrainReply) -> TrainReply:
    other = sim.nodes[sim.voters[0]]
    return reply.model_copy(update={"signature": reply.proposal.sign(DOMAIN, other.key.reveal())})


def with_another_node(sim: Sim, reply: TrainReply) -> TrainReply:
    other = sim.proposers[1]
    return signed(sim, reply, node=other)


def with_no_adapter(sim: Sim, reply: TrainReply) -> TrainReply:
    return signed(sim, reply, adapter_digest="0x" + "77" * 32)


def signed(sim: Sim, reply: TrainReply, parent_digest: str = "", **changes: object) -> TrainReply:
    opening = reply.opening.model_copy(update=changes)
    proposal = opening.proposal(parent_digest or sim.round.parent_digest)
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
    bad = sim.proposers[0]
    run = sim.run

    def tamper(connection: int, request: RoundRequest) -> RoundReply | None:
        reply = run(connection, request)
        if isinstance(reply, TrainReply) and reply.proposal.node == bad:
            return spoil(sim, reply)  # type: ignore[operator]
        return reply

    monkeypatch.setattr(sim, "run", tamper)

    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers) - {bad}
    assert bad not in {message.node for message in sim.hub.submitted if isinstance(message, Proposal)}


def test_a_commit_by_another_key_is_not_relayed(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    bad = sim.proposers[0]
    run = sim.run

    def tamper(connection: int, request: RoundRequest) -> RoundReply | None:
        reply = run(connection, request)
        if isinstance(reply, CommitReply) and reply.commit.node == bad:
            other = sim.nodes[sim.proposers[1]].key
            return reply.model_copy(update={"signature": reply.commit.sign(DOMAIN, other.reveal())})
        return reply

    monkeypatch.setattr(sim, "run", tamper)

    assert sim.coordinate() is Phase.FINAL
    assert bad not in sim.round.commitments


def test_key_rotation_during_the_round_takes_effect_immediately(
    sim: Sim, monkeypatch: pytest.MonkeyPatch
) -> None:
    rotating = sim.nodes[sim.proposers[0]]
    run = sim.run

    def with_rotation(connection: int, request: RoundRequest) -> RoundReply | None:
        asked = sim.connections[connection]
        if isinstance(request, TrainRequest) and asked == rotating.address:
            # The coordinator has already read the old key, when it identified the node.
            rotating.key = SigningKey("0x" + "77" * 32)
            sim.rotate(rotating.address, rotating.key.address)
        return run(connection, request)

    monkeypatch.setattr(sim, "run", with_rotation)

    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)
    assert sim.round.attestations.keys() == set(sim.voters)


def test_contract_wallet_can_be_the_signer(sim: Sim) -> None:
    node = sim.nodes[sim.proposers[0]]
    sim.hub.wallets[YES_WALLET] = node.key.address
    sim.rotate(node.address, YES_WALLET)
    node.key = SigningKey(node.key.reveal(), YES_WALLET)

    assert sim.coordinate() is Phase.FINAL
    assert sim.round.seals.keys() == set(sim.proposers)
    assert sim.round.attestations.keys() == set(sim.voters)


def test_signature_rejected_by_the_wallet_is_not_relayed(sim: Sim) -> None:
    node = sim.nodes[sim.proposers[0]]
    sim.hub.wallets[YES_WALLET] = "0x" + "78" * 20
    sim.rotate(node.address, YES_WALLET)
    node.key = SigningKey(node.key.reveal(), YES_WALLET)

    sim.coordinate()
    assert node.address not in sim.round.seals


def test_impostor_gets_no_work(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    impostor = sim.voters[0]
    victim = sim.proposers[0]
    run = sim.run

    def impersonate(connection: int, request: RoundRequest) -> RoundReply | None:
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
    confused = sim.proposers[0]
    run = sim.run

    def swap_reply(connection: int, request: RoundRequest) -> RoundReply | None:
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
    assert confused not in sim.round.seals


def test_malformed_reply_affects_only_its_sender(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    bad = sim.proposers[0]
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
    assert sim.round.seals.keys() == set(sim.proposers) - {bad}


@dataclass
class FlowerReply:
    """Stub for Flower's Message, which only Flower's own processes can construct."""

    content: RecordDict

    def has_error(self) -> bool:
        return False


def test_failed_message_is_retried_with_backoff(sim: Sim, monkeypatch: pytest.MonkeyPatch) -> None:
    failing = sim.proposers[0]
    request_times_unix_s: list[float] = []
    collect = type(sim.mailbox).collect

    def failing_collect(mailbox: object) -> list[RequestOutcome]:
        deliveries = []
        for delivery in collect(mailbox):  # type: ignore[arg-type]
            if isinstance(delivery.reply, TrainReply) and delivery.reply.proposal.node == failing:
                request_times_unix_s.append(sim.now_unix_s())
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
    sim = Sim(tmp_path, spec=changed(SPEC, aggregation={"rule": "weighted_mean"}))

    def play(parent: bytes, weights: dict[str, int]) -> bytes:
        assert sim.coordinate() is Phase.FINAL
        contributions = [
            Contribution(node, digest, MANIFEST.decode(sim.artifacts[digest][8:]), weights[node])
            for node, digest in sim.round.opened.items()
        ]
        aggregate = next_parent(
            sim.spec, read_parent(sim.spec, sim.round.parent_digest, parent), contributions
        )
        assert sim.attested == {aggregate.digest}
        assert sim.artifacts[aggregate.digest] == aggregate.data
        return aggregate.data

    for node in sim.nodes.values():
        node.inner.records = 109
    liar, *others = sim.proposers
    sim.nodes[liar].inner.records = 10**9
    # Only two digits are stated, so the others have 256 · √100.
    weights = dict.fromkeys(others, 2560) | {liar: min(2 * 2560, len(others) * 2560 - 1)}
    second_parent = play(INITIAL_ADAPTER, weights)

    # Every node accepts that artifact as the next round's parent. This time the nodes state no size.
    for node in sim.nodes.values():
        node.inner.records = 0
    sim.request()
    play(second_parent, dict.fromkeys(sim.proposers, 1))


def test_a_missing_vote_does_not_abort_a_weighted_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sim = Sim(tmp_path, spec=changed(SPEC, aggregation={"rule": "weighted_mean"}))
    absent = sim.nodes[sim.voters[0]]

    def fail(*_: object) -> None:
        raise InnerJobError("no hospital is connected")

    monkeypatch.setattr(absent.inner, "evaluate", fail)
    assert sim.coordinate() is Phase.FINAL
    assert all(each.accepted for each in sim.round.tallies)
    assert absent.address not in sim.round.reveals


@pytest.mark.parametrize(("is_one_off", "longest_s"), [(False, WORK_WAIT_S), (True, REPLY_WAIT_S)])
def test_polls_are_long_only_while_all_nodes_work_and_the_deadline_is_far(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_one_off: bool, longest_s: int
) -> None:
    sim, timeouts_s = Sim(tmp_path, phase_s=200), []
    handle = sim.run

    def train_forever(connection: int, request: RoundRequest) -> RoundReply | None:
        return None if isinstance(request, TrainRequest) else handle(connection, request)

    monkeypatch.setattr(sim, "run", train_forever)
    monkeypatch.setattr(SimMailbox, "wait", lambda _, timeout_s: timeouts_s.append(timeout_s))
    if is_one_off:
        del sim.connections[1]

    assert sim.coordinate() is Phase.ABORTED
    assert (max(timeouts_s), timeouts_s[-1]) == (longest_s, REPLY_WAIT_S)
