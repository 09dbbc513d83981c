"""The projection's reducer: a pure state machine from contract events to new state versions.

It reads no clock; time comes from each event's block. An event at or before the last applied one is ignored,
so replaying a log is harmless. A round's phase never moves backwards.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, Protocol, TypeVar

from contracts.api.lifecycle import PauseCause
from contracts.protocol import events
from contracts.protocol.improvement import compute_improvement
from contracts.protocol.phase import Phase
from orchestrator.chain.ports import IndexedEvent
from orchestrator.chain.projection.state import (
    ApprovalState,
    AttestationState,
    ConsentState,
    CouncilState,
    ExecutedAction,
    Fine,
    GroupState,
    NodeState,
    PhaseStart,
    Projected,
    ProposalState,
    ResultState,
    RoundState,
    TaskState,
    TreasuryState,
    VoteState,
    build_key,
    build_state_key,
)

MAX_FUNDERS = 64
"""How many funders per task the hub tracks and refunds; anyone can fund a task with any amount."""

State = TypeVar("State", bound=Projected)
Entry = TypeVar("Entry", ProposalState, VoteState, AttestationState, ResultState)
Key = TypeVar("Key")


class StateLoader(Protocol):
    """Loads stored values as they were before the first applied event."""

    def __call__(self, kind: type[State], keys: Iterable[str], /) -> list[State]:
        """Return the values that exist for these keys."""


class ImpossibleEventError(ValueError):
    """An event refers to something that no earlier event created."""


class Ledger:
    """Applies contract events in memory on top of the stored projection.

    Args:
        stored: Loads the stored values; by default the projection is empty.

    Attributes:
        versions: All new versions produced so far, oldest first.
    """

    def __init__(self, stored: StateLoader = lambda *_: []) -> None:
        self.versions: list[Projected] = []
        self._stored = stored
        self._current: dict[tuple[type, str], Any] = {}
        self._block, self._log_index = -1, -1
        self._previous: IndexedEvent | None = None

    def find(self, kind: type[State], *key: int | str) -> State | None:
        """Return an on-chain object's state after the events applied so far, or None if it does not exist.

        For example, ``find(TaskState, 1)`` looks up task 1.
        """
        self._load(kind, [build_key(*key)])
        return self._current.get((kind, build_key(*key)))

    def get(self, kind: type[State], *key: int | str) -> State:
        """Return an on-chain object's state after the events applied so far: ``get(TaskState, 1)``.

        Raises:
            ImpossibleEventError: No event has created it.
        """
        state = self.find(kind, *key)
        if state is None:
            raise ImpossibleEventError(f"no event created the {kind.__name__} {build_key(*key)}")
        return state

    def apply(self, indexed: IndexedEvent, now_unix_s: int) -> None:
        """Update the hub's copy of on-chain state with one contract event, unless it was already applied.

        Args:
            indexed: The event and its position on the chain.
            now_unix_s: The timestamp of its block.

        Raises:
            ImpossibleEventError: The event refers to something that does not exist.
        """
        if (indexed.block_number, indexed.log_index) <= (self._block, self._log_index):
            return
        self._block, self._log_index = indexed.block_number, indexed.log_index
        event = indexed.event
        if isinstance(event, events.TasksEvent):
            self._apply_task_event(event, indexed.transaction_hash, now_unix_s)
        elif isinstance(event, events.RoundsEvent):
            self._apply_round_event(event, now_unix_s)
        elif isinstance(event, events.GroupEvent):
            self._apply_group_message(event)
        elif isinstance(event, events.TreasuryEvent):
            self._apply_treasury_event(event)
        else:
            self._apply_membership_event(event)
        self._previous = indexed

    def _load(self, kind: type[State], keys: Iterable[str]) -> None:
        if missing := [key for key in keys if (kind, key) not in self._current]:
            self._current |= {(kind, build_state_key(state)): state for state in self._stored(kind, missing)}

    def _put(self, state: State, **changes: Any) -> State:
        state = replace(state, **changes, changed_block=self._block)
        self._current[type(state), build_state_key(state)] = state
        self.versions.append(state)
        return state

    def _apply_membership_event(self, event: events.CouncilEvent | events.RegistryEvent) -> None:
        match event:
            case events.CouncilChanged(members, threshold):
                self._put(self.find(CouncilState) or CouncilState(), members=members, threshold=threshold)
            case events.HelperNamed(helper):
                self._put(self.find(CouncilState) or CouncilState(), helper=helper)
            case events.PayWeightSet():
                council = self.get(CouncilState)
                self._put(
                    council,
                    pay_weights_percent={**council.pay_weights_percent, event.group: event.weight_percent},
                )
            case events.ActionExecuted():
                self._put(ExecutedAction(event.digest, event.signers))
            case events.NodeAdmitted():
                node = self.find(NodeState, event.node) or NodeState(event.node, event.signer, event.group)
                self._put(node, admitted=True, admitted_unix_s=event.admitted_unix_s)
                if (group := self.find(GroupState, event.group)) is None:
                    self._put(GroupState(event.group, owner=event.node, payee=event.node))
                elif group.owner != event.node and (
                    consent := self.find(ConsentState, group.owner, event.node)
                ):
                    self._put(consent, is_used=True)
            case events.NodeDismissed():
                self._put(self.get(NodeState, event.node), admitted=False)
            case events.SignerRotated():
                node = self.get(NodeState, event.node)
                self._put(node, signer=event.signer, registry_nonce=node.registry_nonce + 1)

    def _apply_group_message(self, event: events.GroupEvent) -> None:
        node, group = self.get(NodeState, event.node), self.get(GroupState, event.group)
        self._put(node, registry_nonce=node.registry_nonce + 1)
        match event:
            case events.ConsentGiven():
                self._put(ConsentState(event.node, event.member, event.signer, event.expiry_unix_s))
            case events.PayeeChanged():
                self._put(group, payee=event.payee)
            case events.OwnerChanged():
                self._put(group, owner=event.owner, payee=event.owner)

    def _apply_task_event(self, event: events.TasksEvent, transaction_hash: str, now_unix_s: int) -> None:
        if isinstance(event, events.TaskCreated):
            self._put(
                TaskState(event.task, event.terms, event.terms.initial_adapter_digest, event.created_unix_s)
            )
            return
        task = self.get(TaskState, event.task)
        match event:
            case events.Approved() | events.Revoked():
                node, approved = self.get(NodeState, event.node), set(task.approved) - {event.node}
                if isinstance(event, events.Approved):
                    approved.add(event.node)
                    approval = ApprovalState(event.task, event.node, event.policy_digest, transaction_hash)
                    self._put(approval, approved_unix_s=now_unix_s)
                self._put(task, approved=tuple(sorted(approved, key=str.lower)))
                self._put(node, tasks_nonce=node.tasks_nonce + 1)
            case events.TaskPauseChanged():
                cause = self._explain_pause(event.task, transaction_hash) if event.is_paused else None
                self._put(task, pause_cause=cause)
            case events.TaskCancelled():
                self._put(task, is_cancelled=True)
            case events.TaskStoppedEarly():
                self._put(task, is_stopped_early=True)
            case events.TaskEnded():
                self._put(task, ended_unix_s=event.ended_unix_s)

    def _explain_pause(self, task: int, transaction_hash: str) -> PauseCause:
        """Return a new pause's cause. The contract pauses after it closes a round, and the council before."""
        previous = self._previous
        closed = previous.event if previous and previous.transaction_hash == transaction_hash else None
        if not isinstance(closed, events.RoundClosed) or closed.task != task:
            return "paused"
        was_drawn = self.get(RoundState, task, closed.round).last_open_phase is not Phase.REQUESTED
        return "too_many_aborts" if was_drawn else "not_drawn"

    def _apply_round_event(self, event: events.RoundsEvent, now_unix_s: int) -> None:
        if isinstance(event, events.RelaySkipped):
            return
        if isinstance(event, events.PointsWithheld):
            task = self.get(TaskState, event.task)
            others = {group: reason for group, reason in task.withheld.items() if group != event.group}
            self._put(task, withheld=others | ({event.group: event.reason} if event.is_withheld else {}))
            return
        if isinstance(event, events.RoundRequested):
            began = (PhaseStart(Phase.REQUESTED, now_unix_s),)
            new = RoundState(
                event.task, event.round, Phase.REQUESTED, event.parent_digest, event.seats, began
            )
            self._put(self.get(TaskState, event.task), rounds_requested=event.round, seats=event.seats)
            self._put(new, deadline_unix_s=event.deadline_unix_s)
            return
        state = self.get(RoundState, event.task, event.round)
        match event:
            case events.Settled():
                self._settle(state, event)
            case events.RoundClosed():
                self._close(state, event, now_unix_s)
            case events.RoundVoided():
                self._void(state)
            case _:
                self._put(_round_after(state, event, now_unix_s))

    def _settle(self, state: RoundState, event: events.Settled) -> None:
        # Load all nodes in one query.
        self._load(NodeState, map(build_key, event.nodes))
        results = tuple(
            self._put(
                ResultState(event.task, event.round, node, self.get(NodeState, node).group, points, fault)
            )
            for node, points, fault in zip(event.nodes, event.points, event.faults, strict=True)
        )
        self._credit(self._put(state, results=results), sign=1)

    def _void(self, state: RoundState) -> None:
        voided = tuple(self._put(result, is_voided=True) for result in state.results)
        self._credit(self._put(state, is_voided=True, results=voided), sign=-1)
        task = self.get(TaskState, state.task)
        improvements = tuple(each for each in task.improvements if each.round != state.round)
        self._put(task, parent_digest=state.parent_digest, improvements=improvements)

    def _credit(self, state: RoundState, *, sign: int) -> None:
        task = self.get(TaskState, state.task)
        points = task.points
        for result in state.results:
            points = _plus(points, result.group, sign * result.points)
        self._put(task, points=points)

    def _close(self, state: RoundState, event: events.RoundClosed, now_unix_s: int) -> None:
        task = self.get(TaskState, event.task)
        if event.phase is not Phase.ABORTED:
            attested = [(each.aggregate_digest, each.score_micronats) for each in state.attestations]
            improvements = (*task.improvements, compute_improvement(event.round, attested, len(state.voters)))
            task = replace(
                task,
                rounds_played=task.rounds_played + 1,
                last_played_unix_s=now_unix_s,
                improvements=improvements,
            )
        self._put(task, rounds_closed=event.round, parent_digest=event.parent_digest)
        if event.phase is Phase.FINAL:
            self._put(state, aggregate_digest=event.parent_digest)

    def _apply_treasury_event(self, event: events.TreasuryEvent) -> None:
        task = self.get(TaskState, event.task)
        self._put(task, treasury=_treasury_after(task.treasury, event))
        if isinstance(event, events.Fined | events.Waived):
            state = self.get(RoundState, event.task, event.round)
            result = self.get(ResultState, event.task, event.round, event.node)
            if isinstance(event, events.Fined):
                result = self._put(result, fine=Fine(event.amount, event.appeal_until_unix_s))
            elif result.fine is not None:
                result = self._put(result, fine=replace(result.fine, is_waived=True))
            self._put(state, results=_upsert(state.results, result))


def _round_after(state: RoundState, event: events.RoundsEvent, now_unix_s: int) -> RoundState:
    """Return a round's state after an event that affects only this round."""
    if isinstance(event, events.Proposed | events.Committed | events.Attested):
        label, elapsed_s = state.phase.label, now_unix_s - state.phases[-1].started_unix_s
        by_node = {**state.work_seconds.get(label, {}), event.node: elapsed_s}
        state = replace(state, work_seconds={**state.work_seconds, label: by_node})
    match event:
        case events.PhaseChanged(_, _, phase, context, deadline_unix_s) if phase > state.phase:
            phases = (*state.phases, PhaseStart(phase, now_unix_s, deadline_unix_s))
            return replace(
                state,
                phase=phase,
                phases=phases,
                context=context,
                deadline_unix_s=deadline_unix_s,
                earliest_end_unix_s=0,
            )
        case events.EarlyEndAnnounced():
            return replace(state, earliest_end_unix_s=event.earliest_end_unix_s)
        case events.DeadlineKept():
            return replace(state, earliest_end_unix_s=state.deadline_unix_s + 1)
        case events.PhaseEndedEarly():
            return replace(state, ended_early=(*state.ended_early, event.phase))
        case events.Drawn():
            return replace(state, proposers=event.proposers, voters=event.voters)
        case events.Proposed():
            return replace(state, seals={**state.seals, event.node: event.seal})
        case events.Opened():
            proposal = ProposalState(event.node, event.adapter_digest, event.report_digest)
            return replace(state, proposals=_upsert(state.proposals, proposal))
        case events.Committed():
            return replace(state, votes=_upsert(state.votes, VoteState(event.node, event.commitment)))
        case events.Revealed() if vote := state.get_vote(event.node):
            revealed = replace(vote, scores_micronats=event.scores_micronats)
            return replace(state, votes=_upsert(state.votes, revealed))
        case events.Tallied():
            tallies = zip(state.proposals, event.standings, event.effects_micronats, strict=True)
            proposals = (
                replace(proposal, standing=standing, effect_micronats=effect)
                for proposal, standing, effect in tallies
            )
            return replace(state, proposals=tuple(proposals))
        case events.Attested():
            attestation = AttestationState(event.node, event.aggregate_digest, event.score_micronats)
            return replace(state, attestations=_upsert(state.attestations, attestation))
    return state


def _treasury_after(money: TreasuryState, event: events.TreasuryEvent) -> TreasuryState:
    match event:
        case events.Funded():
            funders = _plus(money.funders, event.funder, event.amount)
            kept = funders if len(funders) <= MAX_FUNDERS else money.funders
            return replace(money, funded=money.funded + event.amount, funders=kept)
        case events.Refunded():
            funders = {funder: part for funder, part in money.funders.items() if funder != event.funder}
            return replace(money, refunded=money.refunded + event.amount, funders=funders)
        case events.Deposited():
            return replace(money, collateral=_plus(money.collateral, event.node, event.amount))
        case events.Withdrawn() | events.Fined():
            return replace(money, collateral=_plus(money.collateral, event.node, -event.amount))
        case events.Waived():
            collateral = _plus(money.collateral, event.node, event.amount)
            return replace(money, collateral=collateral, waived=money.waived + event.amount)
        case events.RoundBooked():
            return replace(money, rounds_booked=event.round)
        case events.Claimed():
            return replace(money, claimed=_plus(money.claimed, event.group, event.amount))


def _upsert(entries: tuple[Entry, ...], entry: Entry) -> tuple[Entry, ...]:
    """Insert or replace a node's entry, keeping the entries sorted by node."""
    by_node = {each.node.lower(): each for each in entries} | {entry.node.lower(): entry}
    return tuple(by_node[node] for node in sorted(by_node))


def _plus(amounts: Mapping[Key, int], key: Key, amount: int) -> Mapping[Key, int]:
    return {**amounts, key: amounts.get(key, 0) + amount}
