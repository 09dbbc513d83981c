"""The projection's immutable values: council, nodes, groups, tasks, rounds and results.

All are derived from contract events alone. ``changed_block`` is the block of the last event that changed a
value, and the value is final when that block is. Addresses are checksummed, digests are 0x-prefixed hex,
amounts are in the token's base units, points are in the contract's units, and times are block timestamps.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from contracts.api.lifecycle import PauseCause
from contracts.api.tasks import ChainStatus
from contracts.protocol.improvement import RoundImprovement
from contracts.protocol.messages import BROKEN_SCORE, UNAVAILABLE_SCORE
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, Standing
from contracts.protocol.terms import MAX_IDLE_S, Terms


@dataclass(frozen=True)
class Projected:
    """Base class of the values that the projection stores as documents."""

    changed_block: int = field(default=0, kw_only=True)


@dataclass(frozen=True)
class CouncilState(Projected):
    """The council's members, its signature threshold, and the helper that may request rounds."""

    members: tuple[str, ...] = ()
    threshold: int = 0
    helper: str | None = None
    pay_weights_percent: Mapping[int, int] = field(default_factory=dict)
    """By group, for those that the council has given one."""


@dataclass(frozen=True)
class ExecutedAction(Projected):
    """A governance action that the Council contract executed, whoever sent the transaction."""

    digest: str
    signers: tuple[str, ...]


@dataclass(frozen=True)
class NodeState(Projected):
    """A network's node. The nonces are those that its next messages to each contract must use."""

    node: str
    signer: str
    group: int
    admitted: bool = True
    admitted_unix_s: int = 0
    tasks_nonce: int = 0
    registry_nonce: int = 0


@dataclass(frozen=True)
class GroupState(Projected):
    """A group: the node that owns it, and the account that receives its pay."""

    group: int
    owner: str
    payee: str


@dataclass(frozen=True)
class ConsentState(Projected):
    """A group owner's latest consent to the admission of ``member`` with the signing key ``signer``."""

    owner: str
    member: str
    signer: str
    expiry_unix_s: int
    is_used: bool = False

    def allows(self, signer: str, now_unix_s: int) -> bool:
        """Return whether this permission for a node to join an owner's group of nodes can be used now.

        It must be unused, unexpired, and issued for the signing key ``signer``.
        """
        return not self.is_used and signer == self.signer and now_unix_s <= self.expiry_unix_s


@dataclass(frozen=True)
class TreasuryState:
    """A task's funds in the treasury; all zero for an unfunded task."""

    funded: int = 0
    refunded: int = 0
    waived: int = 0
    rounds_booked: int = 0
    funders: Mapping[str, int] = field(default_factory=dict)
    """The contribution of each of the first ``MAX_FUNDERS`` funders, until it is refunded."""
    collateral: Mapping[str, int] = field(default_factory=dict)
    """Collateral currently held, by node."""
    claimed: Mapping[int, int] = field(default_factory=dict)
    """Amount paid out for points, by group."""


@dataclass(frozen=True)
class TaskState(Projected):
    """A task. Its next round starts from ``parent_digest``; ``rounds_played`` excludes aborted rounds."""

    task: int
    terms: Terms
    parent_digest: str
    created_unix_s: int = 0
    ended_unix_s: int | None = None
    last_played_unix_s: int = 0
    rounds_requested: int = 0
    rounds_closed: int = 0
    rounds_played: int = 0
    pause_cause: PauseCause | None = None
    is_cancelled: bool = False
    is_stopped_early: bool = False
    approved: tuple[str, ...] = ()
    seats: tuple[str, ...] = ()
    """Those of the latest round."""
    points: Mapping[int, int] = field(default_factory=dict)
    """Point balances by group, including withheld ones."""
    withheld: Mapping[int, str] = field(default_factory=dict)
    """The council's reason for each group whose points it withholds."""
    treasury: TreasuryState = TreasuryState()
    improvements: tuple[RoundImprovement, ...] = ()
    """One entry per played round that is not voided, in order, so that the learning curve loads no rounds."""

    @property
    def is_over(self) -> bool:
        """Whether the task has ended: completed, stopped early, cancelled or expired."""
        return self.ended_unix_s is not None

    @property
    def is_paused(self) -> bool:
        """Whether the council must unpause the task before its next round."""
        return self.pause_cause is not None

    @property
    def status(self) -> ChainStatus:
        """The task's status in the API."""
        if self.is_over:
            return "cancelled" if self.is_cancelled else "finished"
        if self.is_cancelled:
            return "ending"
        return "paused" if self.is_paused else "active"

    @property
    def payable_points(self) -> dict[int, int]:
        """The groups' balances, or 0 where they are withheld."""
        return {group: 0 if group in self.withheld else each for group, each in self.points.items()}

    @property
    def paid_rounds(self) -> int:
        """The number of rounds that share the pool."""
        return self.rounds_played if self.is_stopped_early else self.terms.rounds

    @property
    def expiry_unix_s(self) -> int:
        """The time after which anyone can end the task, unless it plays a round before."""
        idle_since_unix_s = max(self.created_unix_s, self.terms.not_before_unix_s, self.last_played_unix_s)
        return idle_since_unix_s + MAX_IDLE_S + self.terms.longest_round_s

    def is_in_notice_period(self, admitted_unix_s: int, now_unix_s: int) -> bool:
        """Return whether a node that was admitted after the task's creation must still wait to take part."""
        return admitted_unix_s > max(self.created_unix_s, now_unix_s - self.terms.notice_s)

    @property
    def has_open_round(self) -> bool:
        """Whether the last requested round is still open."""
        return self.rounds_requested > self.rounds_closed

    @property
    def may_open_rounds(self) -> bool:
        """Whether the task is active, meaning not paused, cancelled or ended."""
        return not (self.is_paused or self.is_cancelled or self.is_over)


@dataclass(frozen=True)
class ApprovalState(Projected):
    """A node's latest approval of a task. It is in force only if ``TaskState.approved`` lists the node."""

    task: int
    node: str
    policy_digest: str
    transaction_hash: str
    approved_unix_s: int = 0


@dataclass(frozen=True)
class PhaseStart:
    """The block time at which a phase began, and its deadline if nodes submit messages in it."""

    phase: Phase
    started_unix_s: int
    deadline_unix_s: int = 0


@dataclass(frozen=True)
class ProposalState:
    """An opened proposal; before the tally its standing is NONE and its effect None."""

    node: str
    adapter_digest: str
    report_digest: str
    standing: Standing = Standing.NONE
    effect_micronats: int | None = None


@dataclass(frozen=True)
class VoteState:
    """One voter's commitment, and its scores once revealed, in the order of the proposals."""

    node: str
    commitment: str
    scores_micronats: tuple[int, ...] | None = None


@dataclass(frozen=True)
class AttestationState:
    """One voter's attestation: the aggregate's digest and its score."""

    node: str
    aggregate_digest: str
    score_micronats: int


@dataclass(frozen=True)
class Fine:
    """Collateral withheld for a fault. The council may waive it before ``appeal_until_unix_s``."""

    amount: int
    appeal_until_unix_s: int
    is_waived: bool = False


@dataclass(frozen=True)
class ResultState(Projected):
    """A node's outcome in a closed round: points for its group, a fault, or both.

    ``fine`` is None for an unfunded task, and until the round is booked in the treasury.
    """

    task: int
    round: int
    node: str
    group: int
    points: int
    fault: Fault
    fine: Fine | None = None
    is_voided: bool = False


@dataclass(frozen=True)
class RoundState(Projected):
    """One round. Proposers and voters are in draw order; all other lists are sorted by node."""

    task: int
    round: int
    phase: Phase
    parent_digest: str
    seats: tuple[str, ...]
    phases: tuple[PhaseStart, ...]
    context: str = "0x" + "00" * 16
    deadline_unix_s: int = 0
    aggregate_digest: str | None = None
    is_voided: bool = False
    proposers: tuple[str, ...] = ()
    voters: tuple[str, ...] = ()
    seals: Mapping[str, str] = field(default_factory=dict)
    """The seal of each proposer, opened or not."""
    proposals: tuple[ProposalState, ...] = ()
    votes: tuple[VoteState, ...] = ()
    attestations: tuple[AttestationState, ...] = ()
    results: tuple[ResultState, ...] = ()
    work_seconds: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    """Time from the start of a phase to a node's seal, commitment or attestation, by phase label and node."""
    earliest_end_unix_s: int = 0
    """When the hub may end the current phase: 0 unless announced; past the deadline if a node kept it."""
    ended_early: tuple[Phase, ...] = ()
    """The phases that the hub ended without the absent nodes' messages."""

    @property
    def drawn(self) -> tuple[str, ...]:
        """The addresses of the nodes picked to train or vote in this round, without duplicates."""
        return tuple(dict.fromkeys((*self.proposers, *self.voters)))

    @property
    def accepted(self) -> list[ProposalState]:
        """The proposals that go into the aggregate."""
        return [proposal for proposal in self.proposals if proposal.standing is Standing.ACCEPTED]

    @property
    def awaited(self) -> tuple[str, ...]:
        """The nodes whose message the current phase still needs."""
        return self.missing(self.phase)

    @property
    def last_open_phase(self) -> Phase:
        """The current phase, or for a closed round the phase before it closed."""
        return max((start.phase for start in self.phases if not start.phase.closed), default=Phase.REQUESTED)

    @property
    def closed_unix_s(self) -> int | None:
        """When the round closed, or None while it is open."""
        return self.phases[-1].started_unix_s if self.phase.closed else None

    def get_vote(self, node: str) -> VoteState | None:
        """Return the node's vote in this round, or None if it has not submitted the vote's hash."""
        return next((vote for vote in self.votes if vote.node == node), None)

    def get_measured_effect(self, proposal: ProposalState) -> int | None:
        """Return the loss reduction that the other voters measured, in micronats, or None if there is none.

        The effect on chain is 0 by definition if only one voter judges a proposal. This returns its score.
        """
        judges = [voter for voter in self.voters if voter != proposal.node]
        if proposal.effect_micronats is None or len(judges) != 1:
            return proposal.effect_micronats
        if (vote := self.get_vote(judges[0])) is None or vote.scores_micronats is None:
            return None
        score = vote.scores_micronats[self.proposals.index(proposal)]
        return None if score in (BROKEN_SCORE, UNAVAILABLE_SCORE) else score

    def submitters(self, phase: Phase) -> set[str]:
        """Return the nodes whose message for the given phase is on chain."""
        match phase:
            case Phase.TRAINING:
                return set(self.seals)
            case Phase.OPENING:
                return {proposal.node for proposal in self.proposals}
            case Phase.COMMITTING:
                return {vote.node for vote in self.votes}
            case Phase.REVEALING:
                return {vote.node for vote in self.votes if vote.scores_micronats is not None}
            case _:
                return {attestation.node for attestation in self.attestations}

    def missing(self, phase: Phase) -> tuple[str, ...]:
        """Return the nodes whose expected message for a phase is not on chain, in order of selection."""
        return phase.list_awaited(self.proposers, self.voters, self.submitters)

    def has_ended(self, phase: Phase) -> bool:
        """Return whether a phase that has begun is over. One that an abort cut short does not count."""
        if phase < self.last_open_phase or phase in self.ended_early:
            return True
        return self.phase.closed and self.phases[-1].started_unix_s > self.phases[-2].deadline_unix_s

    def phase_seconds(self, now_unix_s: int) -> dict[str, int]:
        """Return each phase's duration in seconds by label, counting the current one up to now."""
        ends = [start.started_unix_s for start in self.phases[1:]] + [now_unix_s]
        return {
            start.phase.label: max(0, end_unix_s - start.started_unix_s)
            for start, end_unix_s in zip(self.phases, ends, strict=True)
            if not start.phase.closed
        }


_KEY_FIELDS: dict[type[Projected], tuple[str, ...]] = {
    CouncilState: (),
    ExecutedAction: ("digest",),
    NodeState: ("node",),
    GroupState: ("group",),
    ConsentState: ("owner", "member"),
    TaskState: ("task",),
    ApprovalState: ("node", "task"),
    RoundState: ("task", "round"),
    ResultState: ("task", "round", "node"),
}


def build_key(*parts: int | str) -> str:
    """Join numbers and addresses into a document key that sorts in the same order as its parts."""
    return "/".join(f"{part:010}" if isinstance(part, int) else part.lower() for part in parts)


def build_state_key(state: Projected) -> str:
    """Return the database key of an on-chain object, such as a task or round; unique within its type."""
    return build_key(*(getattr(state, name) for name in _KEY_FIELDS[type(state)]))
