"""Property tests for the hub's projection, reconciler and outbox under arbitrary event histories."""

from dataclasses import replace
from itertools import groupby, pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from contracts.api.ledger import IntentStatus
from contracts.protocol import events
from contracts.protocol.events import ContractEvent
from contracts.protocol.governance_actions import Pause
from contracts.protocol.messages import (
    Approval,
    Attestation,
    Commit,
    Opening,
    Proposal,
    Reveal,
    Revocation,
    Rotation,
)
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from orchestrator.chain import ports as chain
from orchestrator.chain.outbox.rules import (
    Intent,
    call_kind,
    decode_call,
    encode_call,
    get_call_subject,
    is_retry_due,
    message_key,
    retry_delay_s,
)
from orchestrator.chain.ports import Call, IndexedEvent
from orchestrator.chain.projection.rules import MAX_FUNDERS, ImpossibleEventError, Ledger
from orchestrator.chain.projection.state import (
    PhaseStart,
    Projected,
    ResultState,
    RoundState,
    TaskState,
    TreasuryState,
    build_state_key,
)
from orchestrator.rounds.flower.coordinators import needs_coordinator
from orchestrator.rounds.flower.tables import FlowerRunRecord
from orchestrator.worker.reconciler.rules import may_request_round, plan_payments
from tests.support.orchestrator_rig import signed_action, task_terms

NODES = tuple("0x" + f"{number:040d}" for number in range(1, 6))
FUNDER = "0x" + "f" * 40
DIGEST = "0x" + "ab" * 32
CONTEXT = "0x" + "cd" * 16
BLOCK_S = 3
TERMS = task_terms(rounds=3)

digests = st.integers(min_value=1, max_value=(1 << 256) - 1).map(lambda number: f"0x{number:064x}")
nodes = st.sampled_from(NODES)
scores = st.integers(min_value=-8_000_000, max_value=8_000_000)


class History(RuleBasedStateMachine):
    """State machine that generates valid event histories; each block is one transaction of two events."""

    def __init__(self) -> None:
        super().__init__()
        self.ledger = Ledger()
        self.log: list[tuple[IndexedEvent, int]] = []

    # --- rules

    def emit(self, event: ContractEvent) -> None:
        """Append an event to the log, and to the ledger."""
        block, index = divmod(len(self.log), 2)
        self.log.append((IndexedEvent(event, block, DIGEST, f"0x{block:064x}", index), block * BLOCK_S))
        self.ledger.apply(*self.log[-1])

    @property
    def task(self) -> TaskState:
        return self.ledger.get(TaskState, 1)

    @property
    def rounds(self) -> list[RoundState]:
        return [self.ledger.get(RoundState, 1, number + 1) for number in range(self.task.rounds_requested)]

    @property
    def open_round(self) -> RoundState | None:
        return self.rounds[-1] if self.task.has_open_round else None

    def open_in(self, phase: Phase) -> bool:
        return self.open_round is not None and self.open_round.phase is phase

    @initialize()
    def begin(self) -> None:
        for group, node in enumerate(NODES):
            self.emit(events.NodeAdmitted(node, node, group, 0))
        self.emit(events.TaskCreated(1, DIGEST, TERMS, 0))

    @rule(node=nodes, admits=st.booleans())
    def dismiss_or_admit(self, node: str, admits: bool) -> None:
        self.emit(
            events.NodeAdmitted(node, node, NODES.index(node), 1) if admits else events.NodeDismissed(node)
        )

    @rule()
    def void(self) -> None:
        for state in self.rounds[-1:]:
            if state.phase is Phase.FINAL and not state.is_voided:
                self.emit(events.RoundVoided(1, state.round))

    @rule(node=nodes)
    def approve_or_revoke(self, node: str) -> None:
        approves = node in self.task.approved
        self.emit(
            events.Revoked(1, node, 0, 0, "0x") if approves else events.Approved(1, node, DIGEST, 0, 0, "0x")
        )

    @precondition(lambda self: not self.task.is_over)
    @rule()
    def pause_or_unpause(self) -> None:
        is_paused = not self.task.is_paused
        self.emit(events.TaskPauseChanged(1, is_paused))
        if is_paused and self.task.has_open_round:
            self.end(Phase.ABORTED, DIGEST, {})

    @precondition(lambda self: not self.task.is_over and not self.task.is_cancelled)
    @rule()
    def cancel(self) -> None:
        self.emit(events.TaskCancelled(1))
        if not self.task.has_open_round:
            self.emit(events.TaskEnded(1, 9))

    @precondition(lambda self: self.task.may_open_rounds and not self.task.has_open_round)
    @rule()
    def request(self) -> None:
        number = self.task.rounds_requested + 1
        self.emit(events.RoundRequested(1, number, self.task.parent_digest, 9, 1_000, NODES))

    @precondition(lambda self: self.open_in(Phase.REQUESTED))
    @rule(order=st.permutations(NODES))
    def draw(self, order: list[str]) -> None:
        number = self.number
        self.emit(events.Drawn(1, number, DIGEST, tuple(order[:2]), tuple(order[1:4])))
        self.emit(events.PhaseChanged(1, number, Phase.TRAINING, CONTEXT, 1_000))

    @precondition(lambda self: self.open_in(Phase.TRAINING))
    @rule(node=nodes, digest=digests)
    def propose(self, node: str, digest: str) -> None:
        self.emit(events.Proposed(1, self.number, node, digest, "0x"))

    @precondition(lambda self: self.open_in(Phase.OPENING))
    @rule(node=nodes, digest=digests)
    def open(self, node: str, digest: str) -> None:
        if all(proposal.node != node for proposal in self.present.proposals):
            self.emit(events.Opened(1, self.number, node, digest, DIGEST))

    @precondition(lambda self: self.open_in(Phase.COMMITTING))
    @rule(node=nodes, digest=digests)
    def commit(self, node: str, digest: str) -> None:
        if self.present.get_vote(node) is None:
            self.emit(events.Committed(1, self.number, node, digest, "0x"))

    @precondition(lambda self: self.open_in(Phase.REVEALING))
    @rule(node=nodes, data=st.data())
    def reveal(self, node: str, data: st.DataObject) -> None:
        vote = self.present.get_vote(node)
        if vote is not None and vote.scores_micronats is None:
            count = len(self.present.proposals)
            given = tuple(data.draw(st.lists(scores, min_size=count, max_size=count)))
            self.emit(events.Revealed(1, self.number, node, given, DIGEST))

    @precondition(lambda self: self.open_in(Phase.ATTESTING))
    @rule(node=nodes, digest=digests, score=scores)
    def attest(self, node: str, digest: str, score: int) -> None:
        if all(attestation.node != node for attestation in self.present.attestations):
            self.emit(events.Attested(1, self.number, node, digest, score, "0x"))

    @precondition(lambda self: self.open_round and Phase.TRAINING <= self.open_round.phase < Phase.ATTESTING)
    @rule(data=st.data())
    def advance(self, data: st.DataObject) -> None:
        if self.present.phase is Phase.REVEALING:
            proposers = tuple(proposal.node for proposal in self.present.proposals)
            size = len(proposers)
            verdicts = st.sampled_from([Standing.UNSCORED, Standing.REFUSED, Standing.ACCEPTED])
            standings = tuple(data.draw(st.lists(verdicts, min_size=size, max_size=size)))
            values = tuple(data.draw(st.lists(scores, min_size=size, max_size=size)))
            self.emit(events.Tallied(1, self.number, proposers, standings, values))
        following = Phase(self.present.phase + 1)
        self.emit(events.PhaseChanged(1, self.number, following, CONTEXT, 1_000))

    @precondition(lambda self: self.open_round is not None)
    @rule(
        outcome=st.sampled_from([Phase.FINAL, Phase.REJECTED, Phase.ABORTED]),
        digest=digests,
        points=st.dictionaries(nodes, st.integers(min_value=-600_000, max_value=600_000)),
    )
    def end(self, outcome: Phase, digest: str, points: dict[str, int]) -> None:
        number, settled = self.number, tuple(sorted(points))
        parent = digest if outcome is Phase.FINAL else self.task.parent_digest
        units, faults = tuple(points[node] for node in settled), (Fault.SILENT,) * len(settled)
        self.emit(events.PhaseChanged(1, number, outcome, CONTEXT, 0))
        self.emit(events.Settled(1, number, settled, units, faults))
        self.emit(events.RoundClosed(1, number, outcome, parent, 9))
        if self.task.rounds_played == TERMS.rounds or self.task.is_cancelled:
            self.emit(events.TaskEnded(1, 9))

    @property
    def present(self) -> RoundState:
        assert self.open_round is not None
        return self.open_round

    @property
    def number(self) -> int:
        return self.present.round

    # --- invariants

    @invariant()
    def replaying_any_part_changes_nothing(self) -> None:
        before = len(self.ledger.versions)
        for entry in self.log[-4:]:
            self.ledger.apply(*entry)
        assert len(self.ledger.versions) == before

    @invariant()
    def phases_never_move_back(self) -> None:
        for state in self.rounds:
            phases = [start.phase for start in state.phases]
            assert phases == sorted(set(phases))
            assert phases[-1] is state.phase
            times = [start.started_unix_s for start in state.phases]
            assert times == sorted(times)

    @invariant()
    def lists_are_sorted_with_one_entry_per_node(self) -> None:
        for state in self.rounds:
            for entries in (state.proposals, state.votes, state.attestations):
                order = [int(entry.node, 16) for entry in entries]
                assert order == sorted(set(order))

    @invariant()
    def rounds_are_counted_and_at_most_one_is_open(self) -> None:
        assert 0 <= self.task.rounds_requested - self.task.rounds_closed <= 1
        assert self.task.rounds_played == sum(
            each.phase in (Phase.FINAL, Phase.REJECTED) for each in self.rounds
        )

    @invariant()
    def balances_exclude_voided_rounds(self) -> None:
        results = [result for state in self.rounds for result in state.results]
        assert results == [self.ledger.get(ResultState, 1, each.round, each.node) for each in results]
        for group, node in enumerate(NODES):
            counted = (each.points for each in results if each.node == node and not each.is_voided)
            assert self.task.points.get(group, 0) == sum(counted)

    @invariant()
    def phase_durations_add_up(self) -> None:
        for state in self.rounds:
            end_unix_s = state.phases[-1].started_unix_s + (0 if state.phase.closed else 7)
            assert (
                sum(state.phase_seconds(end_unix_s).values()) == end_unix_s - state.phases[0].started_unix_s
            )

    def teardown(self) -> None:
        """Check that reloading the ledger before each block, as the indexer may, gives the same versions."""
        versions: list[Projected] = []
        for _, entries in groupby(self.log, lambda entry: entry[0].block_number):
            ledger = make_ledger(*versions)
            for entry in entries:
                ledger.apply(*entry)
            versions += ledger.versions
        assert versions == self.ledger.versions


def make_ledger(*versions: Any) -> Ledger:
    return Ledger(
        lambda kind, keys: [each for each in versions if type(each) is kind and build_state_key(each) in keys]
    )


TestHistory = History.TestCase


@given(phase=st.sampled_from(list(Phase)), seen=st.sampled_from(list(Phase)[1:]))
def test_a_late_phase_event_never_moves_a_round_back(phase: Phase, seen: Phase) -> None:
    state = replace(open_round(), phase=seen, phases=(PhaseStart(seen, 0),))
    ledger = make_ledger(state)
    ledger.apply(IndexedEvent(events.PhaseChanged(1, 1, phase, CONTEXT, 5), 1, DIGEST, DIGEST, 0), 10)
    assert ledger.get(RoundState, 1, 1).phase == max(phase, seen)


def test_events_for_unknown_entities_are_rejected() -> None:
    for event in (
        events.NodeDismissed(NODES[0]),
        events.Funded(1, FUNDER, 1),
        events.Proposed(1, 1, NODES[0], DIGEST, "0x"),
        events.RoundClosed(1, 1, Phase.FINAL, DIGEST, 9),
    ):
        with pytest.raises(ImpossibleEventError):
            Ledger().apply(IndexedEvent(event, 1, DIGEST, DIGEST, 0), 10)


# --- the reconciler


def task(**changes: Any) -> TaskState:
    return replace(TaskState(1, TERMS, TERMS.initial_adapter_digest, approved=NODES), **changes)


def open_round() -> RoundState:
    return RoundState(1, 1, Phase.TRAINING, DIGEST, NODES, (PhaseStart(Phase.TRAINING, 0),), CONTEXT, 100)


def test_preconditions_for_requesting_a_round() -> None:
    assert may_request_round(
        task(terms=task_terms(not_before_unix_s=50), rounds_requested=9, rounds_closed=9), 50
    )
    for held in (
        task(terms=task_terms(not_before_unix_s=51)),
        task(approved=NODES[:3]),
        task(rounds_requested=1),
        task(pause_cause="paused"),
        task(is_cancelled=True),
        task(ended_unix_s=1),
    ):
        assert not may_request_round(held, 50)


@given(is_due=st.booleans(), now_unix_s=st.integers(min_value=90, max_value=110))
def test_round_gets_one_coordinator_unless_overdue_by_both_clocks(is_due: bool, now_unix_s: int) -> None:
    in_time = not is_due or now_unix_s <= 100
    failed = FlowerRunRecord(1, 1, 90, status="failed")
    assert needs_coordinator(open_round(), [], is_due, now_unix_s) == in_time
    assert needs_coordinator(open_round(), [failed] * 3, is_due, now_unix_s) == (in_time and now_unix_s >= 94)
    assert not needs_coordinator(
        open_round(), [failed, replace(failed, status="running")], is_due, now_unix_s
    )


def test_collateral_is_withdrawn_once_the_node_has_left_and_owes_nothing() -> None:
    staying = task(treasury=TreasuryState(collateral={NODES[0]: 5}))
    left = replace(staying, approved=NODES[1:])
    assert [each.call for each in plan_payments(left, None, 0)] == [chain.Withdraw(1, NODES[0])]
    assert [each.call for each in plan_payments(replace(left, rounds_closed=1), None, 0)] == [
        chain.BookRound(1)
    ]
    assert [*plan_payments(staying, None, 0), *plan_payments(left, open_round(), 0)] == []


def test_number_of_refunds_is_limited_however_many_funders() -> None:
    ledger = make_ledger(task(ended_unix_s=0))
    for number in range(2 * MAX_FUNDERS):
        ledger.apply(IndexedEvent(events.Funded(1, f"0x{number:040}", 1), 1, DIGEST, DIGEST, number), 0)
    funded = ledger.get(TaskState, 1)
    assert funded.treasury.funded == 2 * MAX_FUNDERS
    assert list(plan_payments(funded, None, TERMS.appeal_s - 1)) == []
    assert len(list(plan_payments(funded, None, TERMS.appeal_s))) == MAX_FUNDERS


def test_payment_that_always_reverts_is_retried_once_a_day() -> None:
    refused = Intent(1, "key", chain.Claim(1, 1), IntentStatus.REFUSED, attempts=99, changed_unix_s=0)
    assert [is_retry_due(refused, now_unix_s) for now_unix_s in (86_399, 86_400)] == [False, True]


def test_retry_delays_are_monotonic_and_capped() -> None:
    delays = [retry_delay_s(attempts) for attempts in range(1, 2_000)]
    assert delays[0] == 1
    assert all(before <= after for before, after in pairwise(delays))
    assert max(delays) == 30


# --- the outbox


task_numbers = st.integers(min_value=1, max_value=(1 << 64) - 1)
round_fields = {
    "node": st.just(NODES[0]),
    "task": task_numbers,
    "round": st.integers(min_value=1, max_value=(1 << 32) - 1),
    "context": st.just(CONTEXT),
}
nonce_fields = {
    "node": st.just(NODES[0]),
    "nonce": st.integers(min_value=0, max_value=(1 << 64) - 1),
    "expiry_unix_s": st.integers(min_value=0, max_value=(1 << 64) - 1),
}
signatures = st.binary(min_size=65, max_size=65).map(lambda data: "0x" + data.hex())
messages = st.one_of(
    st.builds(
        chain.RelayProposal, st.builds(Proposal, **round_fields, seal=digests), signatures, digests, digests
    ),
    st.builds(
        chain.RelayOpening, st.builds(Opening, **round_fields, adapter_digest=digests, report_digest=digests)
    ),
    st.builds(chain.RelayCommit, st.builds(Commit, **round_fields, commitment=digests), signatures),
    st.builds(
        chain.RelayReveal,
        st.builds(
            Reveal,
            **round_fields,
            scores_micronats=st.lists(scores, max_size=16).map(tuple),
            salt=digests,
        ),
    ),
    st.builds(
        chain.RelayAttestation,
        st.builds(Attestation, **round_fields, aggregate_digest=digests, score_micronats=scores),
        signatures,
    ),
    st.builds(
        chain.RelayApproval,
        st.builds(Approval, **nonce_fields, task=task_numbers, terms_digest=digests, policy_digest=digests),
        signatures,
    ),
    st.builds(chain.RelayRevocation, st.builds(Revocation, **nonce_fields, task=task_numbers), signatures),
    st.builds(chain.RelayRotation, st.builds(Rotation, **nonce_fields, signer=nodes), signatures),
)
calls = messages | st.one_of(
    st.just(chain.ExecuteAction(signed_action(Pause(task=1)))),
    st.builds(chain.RequestRound, task_numbers),
    st.builds(chain.Advance, task_numbers),
    st.builds(chain.BookRound, task_numbers),
    st.builds(chain.Claim, task_numbers, task_numbers),
    st.builds(chain.Withdraw, task_numbers, nodes),
    st.builds(chain.Refund, task_numbers, nodes),
)


@given(call=calls)
def test_call_round_trips_through_the_outbox(call: Call) -> None:
    kind = call_kind(call)
    assert decode_call(kind, encode_call(call)) == call
    assert get_call_subject(call).kind == kind


@given(first=messages, second=messages)
def test_message_keys_are_equal_only_for_the_same_on_chain_slot(first: Any, second: Any) -> None:
    def slot(call: Any) -> tuple[object, ...]:
        message = call.message
        if isinstance(call, chain.NodeMessageCall):
            contract = "registry" if isinstance(call, chain.RelayRotation) else "tasks"
            return (contract, message.node, message.nonce)
        return (call_kind(call), message.task, message.node, message.round, message.context)

    assert (message_key(first) == message_key(second)) == (slot(first) == slot(second))
