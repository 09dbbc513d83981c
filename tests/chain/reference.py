"""A Python reference implementation of the contracts, using ``contracts.protocol.settlement``.

Each method is named after the contract function. It raises the contract's error before changing any state,
and records the events. From the chain it reads only the clock, block hashes and addresses.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace

from contracts.digests import ZERO_DIGEST
from contracts.errors import InvalidMessageError
from contracts.protocol import events, messages, settlement, views
from contracts.protocol.governance_actions import MAX_VALIDITY_S, GovernanceAction
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE, ZERO_ADDRESS
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, ProposalTally, Result, Standing, sort_addresses
from contracts.protocol.signatures import recover_signer
from contracts.protocol.terms import MAX_IDLE_S, InvalidTermsError, Terms
from tests.chain.evm import FUNDERS, HELPER, MIN_PHASE_S, MINTED, YES_WALLET, EvmChain, RevertError

RoundMessage = messages.Proposal | messages.Opening | messages.Commit | messages.Reveal | messages.Attestation
GroupMessage = messages.GroupConsent | messages.PayeeChange | messages.OwnerChange
NodeMessage = messages.Approval | messages.Revocation | messages.Rotation | GroupMessage


def require(condition: object, error: str) -> None:
    if not condition:
        raise RevertError(error)


def require_signed(account: str, digest: bytes, signature: str) -> None:
    require(len(signature) <= 2 + 2 * 1024, "WrongSignature")
    try:
        require(account == YES_WALLET or recover_signer(digest, signature) == account, "WrongSignature")
    except InvalidMessageError as error:
        raise RevertError("WrongSignature") from error


@dataclass
class Round:
    phase: Phase = Phase.NONE
    parent_digest: str = ZERO_DIGEST
    seed_block: int = 0
    deadline_unix_s: int = 0
    seats: tuple[str, ...] = ()
    aggregate_digest: str | None = None
    seed: str = ZERO_DIGEST
    context: str = settlement.NO_CONTEXT
    closed_unix_s: int = 0
    is_voided: bool = False
    proposers: tuple[str, ...] = ()
    voters: tuple[str, ...] = ()
    seals: dict[str, str] = field(default_factory=dict)
    opened: dict[str, str] = field(default_factory=dict)
    commitments: dict[str, str] = field(default_factory=dict)
    reveals: dict[str, tuple[int, ...]] = field(default_factory=dict)
    attestations: dict[str, tuple[str, int]] = field(default_factory=dict)
    tallies: tuple[ProposalTally, ...] = ()
    results: tuple[Result, ...] = ()
    earliest_ends_unix_s: dict[Phase, int] = field(default_factory=dict)
    ended_early: tuple[Phase, ...] = ()

    @property
    def is_open(self) -> bool:
        return Phase.NONE < self.phase < Phase.FINAL

    def expected_and_received(self) -> tuple[Collection[str], Collection[str]]:
        return {
            Phase.TRAINING: (self.proposers, self.seals),
            Phase.OPENING: (self.seals, self.opened),
            Phase.COMMITTING: (self.voters, self.commitments),
            Phase.REVEALING: (self.commitments, self.reveals),
            Phase.ATTESTING: (self.voters, self.attestations),
        }.get(self.phase, ((), ()))

    def view(self) -> views.RoundView:
        tallies = self.tallies or [
            ProposalTally(node, Standing.NONE, 0) for node in sort_addresses(self.opened)
        ]
        return views.RoundView(
            self.phase,
            self.parent_digest,
            self.aggregate_digest or ZERO_DIGEST,
            self.seed_block,
            self.seed,
            self.context,
            self.deadline_unix_s,
            self.closed_unix_s,
            self.is_voided,
            self.seats,
            self.proposers,
            self.voters,
            tuple(
                views.SealView(node, self.seals[node])
                for node in sort_addresses(self.seals.keys() - self.opened)
            ),
            tuple(
                views.ProposalView(each.node, self.opened[each.node], each.standing, each.effect_micronats)
                for each in tallies
            ),
            tuple(self._vote(node) for node in self.voters),
            tuple(
                views.AttestationView(
                    node, node in self.attestations, *self.attestations.get(node, (ZERO_DIGEST, 0))
                )
                for node in self.voters
            ),
            self.results,
        )

    def _vote(self, node: str) -> views.VoteView:
        if node in self.reveals:
            return views.VoteView(node, True, ZERO_DIGEST, True, self.reveals[node])
        return views.VoteView(
            node, node in self.commitments, self.commitments.get(node, ZERO_DIGEST), False, ()
        )


@dataclass
class Task:
    number: int
    terms: Terms
    created_unix_s: int
    parent_digest: str
    ended_unix_s: int = 0
    is_paused: bool = False
    is_cancelled: bool = False
    aborts: int = 0
    stagnant_rounds: int = 0
    has_stopped_early: bool = False
    withheld: set[int] = field(default_factory=set)
    approved: set[str] = field(default_factory=set)
    rounds: list[Round] = field(default_factory=list)
    points: Counter[int] = field(default_factory=Counter)
    funded: Counter[str] = field(default_factory=Counter)
    held: Counter[str] = field(default_factory=Counter)
    booked: int = 0
    fines: dict[tuple[int, str], events.Fined] = field(default_factory=dict)
    paid: set[int | str] = field(default_factory=set)
    """The groups and funders that have been paid."""

    @property
    def latest(self) -> Round:
        return self.rounds[-1] if self.rounds else Round()

    @property
    def place(self) -> tuple[int, int]:
        """The numbers of the task and of its latest round."""
        return self.number, len(self.rounds)

    @property
    def closed(self) -> int:
        return len(self.rounds) - self.latest.is_open

    @property
    def played(self) -> list[Round]:
        return [each for each in self.rounds if each.phase in (Phase.FINAL, Phase.REJECTED)]

    def get_points(self, group: int) -> int:
        return 0 if group in self.withheld else self.points[group]

    @property
    def paid_rounds(self) -> int:
        return len(self.played) if self.has_stopped_early else self.terms.rounds

    @property
    def earned(self) -> int:
        return sum(max(0, self.get_points(group)) for group in self.points)

    @property
    def lives_until_unix_s(self) -> int:
        closes = [each.closed_unix_s for each in self.played]
        return (
            max(self.created_unix_s, self.terms.not_before_unix_s, *closes)
            + MAX_IDLE_S
            + self.terms.longest_round_s
        )

    def view(self) -> views.TaskView:
        return views.TaskView(
            self.terms,
            self.created_unix_s,
            self.ended_unix_s,
            len(self.rounds),
            self.closed,
            len(self.played),
            self.stagnant_rounds,
            self.is_paused,
            self.is_cancelled,
            self.parent_digest,
            sort_addresses(self.approved),
        )


class Reference:
    """The state of one consortium. Set ``sender`` before a call, and read ``events`` after it."""

    def __init__(self, chain: EvmChain, members: Collection[str], threshold: int, collateral: int) -> None:
        self._chain, self._at = chain, chain.deployment
        self.members, self.threshold, self.collateral = sort_addresses(members), threshold, collateral
        self.sender = self.helper = HELPER
        self.events: list[events.ContractEvent] = []
        self.executed: set[str] = set()
        self.nodes: dict[str, views.NodeView] = {}
        self.owners: dict[int, str] = {}
        self.payees: dict[int, str] = {}
        self.weights_percent: dict[int, int] = {}
        self.consents: dict[tuple[str, str], messages.GroupConsent] = {}
        self.nonces: Counter[tuple[messages.Domain, str]] = Counter()
        self.tasks: dict[int, Task] = {}
        self.tokens = Counter(dict.fromkeys(FUNDERS, MINTED))

    @property
    def now(self) -> int:
        return self._chain.now_unix_s

    # Council

    def execute(
        self, action: GovernanceAction, signers: tuple[str, ...], signatures: tuple[str, ...]
    ) -> None:
        digest, call = action.digest, action.call
        require(digest not in self.executed, "ActionAlreadyExecuted")
        require(self.now <= action.expiry_unix_s, "Expired")
        require(action.expiry_unix_s <= self.now + MAX_VALIDITY_S, "ExpiryTooFar")
        require(len(signers) >= self.threshold, "NotEnoughSignatures")
        for before, signer, signature in zip((ZERO_ADDRESS, *signers), signers, signatures, strict=False):
            require(int(before, 16) < int(signer, 16), "SignersNotAscending")
            require(signer in self.members, "NotMember")
            require_signed(signer, bytes.fromhex(digest[2:]), signature)
        calldata = "0x" + call.calldata.hex()
        self.events.append(
            events.ActionExecuted(
                digest, action.target, calldata, action.salt, action.expiry_unix_s, signers, signatures
            )
        )
        getattr(self, call.kind)(*(value for name, value in call if name != "kind"))
        self.executed.add(digest)

    def set_member(self, member: str, is_member: bool, threshold: int) -> None:
        members = {*self.members, member} if is_member else {*self.members} - {member}
        require(threshold <= len(members), "InvalidThreshold")
        self.members, self.threshold = sort_addresses(members), threshold
        self.events.append(events.CouncilChanged(self.members, threshold))

    # Registry

    def admit(self, node: str, signer: str, group: int) -> None:
        require(ZERO_ADDRESS not in (node, signer), "ZeroAddress")
        known = self.nodes.get(node)
        require(
            not known or (known.admitted, known.signer, known.group) == (False, signer, group), "NodeKnown"
        )
        if (owner := self.owners.get(group, node)) != node:
            given = self.consents.get((owner, node))
            require(given and given.signer == signer and self.now <= given.expiry_unix_s, "NoConsent")
            del self.consents[owner, node]
        self.nodes[node] = views.NodeView(node, signer, group, True, self.now)
        self.payees.setdefault(group, node)
        self.owners.setdefault(group, node)
        self.events.append(events.NodeAdmitted(node, signer, group, self.now))

    def dismiss(self, node: str) -> None:
        require(self._node(node).admitted, "NotAdmitted")
        self.nodes[node] = replace(self.nodes[node], admitted=False)
        self.events.append(events.NodeDismissed(node))

    def set_pay_weight(self, group: int, weight_percent: int) -> None:
        require(group in self.owners, "GroupUnknown")
        require(1 <= weight_percent <= settlement.MAX_WEIGHT_PERCENT, "InvalidWeight")
        self.weights_percent[group] = weight_percent
        self.events.append(events.PayWeightSet(group, weight_percent))

    def name_helper(self, helper: str) -> None:
        self.helper = helper
        self.events.append(events.HelperNamed(helper))

    def rotate(self, message: messages.Rotation, signature: str) -> None:
        require(message.signer != ZERO_ADDRESS, "ZeroAddress")
        known = self._node(message.node)
        self._require_fresh(message, signature, message.node, self._at.registry_domain)
        self.nonces[self._at.registry_domain, message.node] += 1
        self.nodes[message.node] = replace(known, signer=message.signer)
        self.events.append(
            events.SignerRotated(
                message.node, message.signer, message.nonce, message.expiry_unix_s, signature
            )
        )

    def consent(self, message: messages.GroupConsent, signature: str) -> None:
        require(ZERO_ADDRESS not in (message.member, message.signer), "ZeroAddress")
        require(self.owners.get(message.group) == message.node, "NotOwner")
        self._use_group_message(message, signature)
        self.consents[message.node, message.member] = message
        self.events.append(events.ConsentGiven(**dict(message), signature=signature))

    def change_payee(self, message: messages.PayeeChange, signature: str) -> None:
        require(message.payee != ZERO_ADDRESS, "ZeroAddress")
        require(self.owners.get(message.group) == message.node, "NotOwner")
        self._use_group_message(message, signature)
        self.payees[message.group] = message.payee
        self.events.append(events.PayeeChanged(**dict(message), signature=signature))

    def change_owner(self, message: messages.OwnerChange, signature: str) -> None:
        require(self.owners.get(message.group) == message.node, "NotOwner")
        successor = self.nodes.get(message.owner)
        require(successor and successor.admitted and successor.group == message.group, "NotInGroup")
        self._use_group_message(message, signature)
        self.owners[message.group] = self.payees[message.group] = message.owner
        self.events.append(events.OwnerChanged(**dict(message), signature=signature))

    def is_pay_held(self, group: int) -> bool:
        accounts = (self.owners[group], self.payees[group])
        return any(each in self.nodes and not self.nodes[each].admitted for each in accounts)

    def _use_group_message(self, message: GroupMessage, signature: str) -> None:
        self._require_fresh(message, signature, message.node, self._at.registry_domain)
        self.nonces[self._at.registry_domain, message.node] += 1

    def _node(self, node: str) -> views.NodeView:
        require(node in self.nodes, "NodeUnknown")
        return self.nodes[node]

    def _require_fresh(
        self, message: NodeMessage, signature: str, speaker: str, domain: messages.Domain
    ) -> None:
        require(self.now <= message.expiry_unix_s, "Expired")
        require(message.nonce == self.nonces[domain, message.node], "InvalidAccountNonce")
        require_signed(speaker, message.digest(domain), signature)

    # Tasks

    def create_task(self, terms: Terms) -> None:
        try:
            Terms.parse(dict(terms)).require_creatable(min_phase_s=MIN_PHASE_S, now_unix_s=self.now)
        except InvalidTermsError as error:
            raise RevertError("InvalidTerms") from error
        number = len(self.tasks) + 1
        self.tasks[number] = Task(number, terms, self.now, terms.initial_adapter_digest)
        self.events.append(events.TaskCreated(number, terms.spec_digest, terms, self.now))

    def pause(self, number: int) -> None:
        task = self._running(number)
        require(not task.is_paused, "TaskPaused")
        self._set_paused(task, True)
        if task.latest.is_open:
            self._close(task, Phase.ABORTED, {})
        if task.is_cancelled:
            self._end(task)

    def unpause(self, number: int) -> None:
        task = self._running(number)
        require(task.is_paused, "TaskNotPaused")
        task.aborts = 0
        self._set_paused(task, False)

    def cancel(self, number: int) -> None:
        task = self._running(number)
        require(not task.is_cancelled, "TaskOver")
        task.is_cancelled = True
        self.events.append(events.TaskCancelled(number))
        if not task.latest.is_open:
            self._end(task)

    def expire(self, number: int) -> None:
        task = self._running(number)
        require(self.now > task.lives_until_unix_s, "TooEarly")
        if task.latest.is_open:
            self._close(task, Phase.ABORTED, {})
        self._end(task)

    def approve(self, message: messages.Approval, signature: str) -> None:
        task, node = self._task(message.task), message.node
        require(message.terms_digest == task.terms.digest, "WrongTermsDigest")
        require(self._node(node).admitted, "NotAdmitted")
        self._require_fresh(message, signature, self.nodes[node].signer, self._at.tasks_domain)
        self.nonces[self._at.tasks_domain, node] += 1
        task.approved.add(node)
        self.events.append(
            events.Approved(
                task.number, node, message.policy_digest, message.nonce, message.expiry_unix_s, signature
            )
        )

    def revoke(self, message: messages.Revocation, signature: str) -> None:
        task, node = self._task(message.task), message.node
        self._require_fresh(message, signature, self._node(node).signer, self._at.tasks_domain)
        require(node in task.approved, "NotApproved")
        self.nonces[self._at.tasks_domain, node] += 1
        task.approved.remove(node)
        self.events.append(events.Revoked(task.number, node, message.nonce, message.expiry_unix_s, signature))

    def _task(self, number: int) -> Task:
        require(number in self.tasks, "TaskUnknown")
        return self.tasks[number]

    def _running(self, number: int) -> Task:
        require(not self._task(number).ended_unix_s, "TaskOver")
        return self.tasks[number]

    def _set_paused(self, task: Task, is_paused: bool) -> None:
        task.is_paused = is_paused
        self.events.append(events.TaskPauseChanged(task.number, is_paused))

    def _end(self, task: Task) -> None:
        task.ended_unix_s = self.now
        self.events.append(events.TaskEnded(task.number, self.now))

    # Rounds

    def next_seats(self, task: Task) -> tuple[str, ...]:
        return settlement.assign_seats(
            {each.node: each.group for each in self._eligible(task)}, len(task.rounds) + 1
        )

    def _eligible(self, task: Task) -> list[views.NodeView]:
        return [
            each
            for node, each in self.nodes.items()
            if each.admitted and node in task.approved
            if each.admitted_unix_s <= max(task.created_unix_s, self.now - task.terms.notice_s)
            if not task.terms.has_money or 2 * task.held[node] >= self.collateral
        ]

    def request_round(self, number: int) -> None:
        task = self._running(number)
        require(not task.is_paused, "TaskPaused")
        require(not task.latest.is_open, "RoundOpen")
        require(self.now >= task.terms.not_before_unix_s, "TooEarly")
        is_eligible = any(self.sender in (each.node, each.signer) for each in self._eligible(task))
        require(is_eligible or self.sender == self.helper, "MayNotRequest")
        is_enrolling = not task.rounds and self.now < task.created_unix_s + task.terms.enrolment_s
        require(self.sender == self.helper or not is_enrolling, "TooEarly")
        seats = self.next_seats(task)
        require(len(seats) >= task.terms.min_seats, "NotEnoughSeats")
        head = (task.parent_digest, self._chain.block + 1, self.now + task.terms.training_s)
        task.rounds.append(Round(Phase.REQUESTED, *head, seats))
        self.events.append(events.RoundRequested(*task.place, *head, seats))

    def is_due(self, state: Round) -> bool:
        expected, received = state.expected_and_received()
        is_complete = len(expected) == len(received) and self._chain.block > state.seed_block
        return state.is_open and (is_complete or self.now > state.deadline_unix_s)

    def advance(self, number: int) -> None:
        require(number in self.tasks and self.tasks[number].latest.is_open, "NoOpenRound")
        require(self.is_due(self.tasks[number].latest), "NotDue")
        self._advance(self.tasks[number])

    def _require_open_phase(self, number: int, round_number: int, phase: Phase) -> Round:
        state = self.round(number, round_number)
        require(state.phase is phase and Phase.TRAINING <= phase <= Phase.ATTESTING, "WrongPhase")
        require(self.now <= state.deadline_unix_s, "DeadlinePassed")
        return state

    def announce_early_end(self, number: int, round_number: int, phase: Phase) -> None:
        require(self.sender == self.helper, "OnlyHelper")
        ends = self._require_open_phase(number, round_number, phase).earliest_ends_unix_s
        require(phase not in ends, "AlreadyAnnounced")
        ends[phase] = self.now + settlement.GRACE_PERIOD_S
        self.events.append(events.EarlyEndAnnounced(number, round_number, phase, ends[phase]))

    def keep_deadline(self, number: int, round_number: int, phase: Phase, node: str) -> None:
        require(self.sender in (node, node in self.nodes and self.nodes[node].signer), "OnlyNode")
        state = self._require_open_phase(number, round_number, phase)
        require(0 < state.earliest_ends_unix_s.get(phase, 0) <= state.deadline_unix_s, "NotAnnounced")
        expected, received = state.expected_and_received()
        require(node in expected and node not in received, "NotAwaited")
        state.earliest_ends_unix_s[phase] = state.deadline_unix_s + 1
        self.events.append(events.DeadlineKept(number, round_number, phase, node))

    def end_phase_early(self, number: int, round_number: int, phase: Phase) -> None:
        require(self.sender == self.helper, "OnlyHelper")
        state = self._require_open_phase(number, round_number, phase)
        require(phase in state.earliest_ends_unix_s, "NotAnnounced")
        require(self.now >= state.earliest_ends_unix_s[phase], "TooEarly")
        task, drawn = self.tasks[number], state.proposers if phase <= Phase.OPENING else state.voters
        absent = {*drawn} - {*state.expected_and_received()[1]}
        require(len(state.seats) - len(absent) >= task.terms.min_seats, "NotEnoughSeats")
        # On a copy, because a call that reverts changes nothing.
        require(
            self._end_phase(task, replace(state, ended_early=(phase,))) is not Phase.ABORTED, "WouldAbort"
        )
        state.ended_early += (phase,)
        self.events = [events.PhaseEndedEarly(number, round_number, phase)]
        self._advance(task)

    def _advance(self, task: Task) -> None:
        state, terms = task.latest, task.terms
        phase = self._end_phase(task, state)
        if not phase.closed:
            seconds = terms.revealing_s if phase is Phase.OPENING else getattr(terms, f"{phase.label}_s")
            self._enter(task, phase, self.now + seconds)
            return
        faults = settlement.find_faults(
            last_phase=state.phase,
            proposers=state.proposers,
            voters=state.voters,
            sealed=state.seals,
            opened=state.opened,
            committed=state.commitments,
            revealed=state.reveals,
            attested={node: digest for node, (digest, _) in state.attestations.items()},
            tallies=state.tallies,
            ended_early=state.ended_early,
        )
        has_no_seed = state.phase is Phase.REQUESTED
        self._close(task, phase, faults)
        task.aborts = task.aborts + 1 if phase is Phase.ABORTED else 0
        if phase is not Phase.ABORTED:
            is_stagnant = settlement.is_stagnant(
                state.attestations.values(), len(state.voters), terms.min_improvement_micronats
            )
            task.stagnant_rounds = task.stagnant_rounds + 1 if is_stagnant else 0
        if task.is_cancelled or len(task.played) == terms.rounds:
            self._end(task)
        elif terms.stops_early(task.stagnant_rounds):
            task.has_stopped_early = True
            self.events.append(events.TaskStoppedEarly(task.number))
            self._end(task)
        elif has_no_seed or task.aborts == settlement.ABORTS_UNTIL_PAUSE:
            self._set_paused(task, True)

    def _end_phase(self, task: Task, state: Round) -> Phase:
        quorum = settlement.proposal_quorum(len(state.proposers), len(state.seats))
        match state.phase:
            case Phase.REQUESTED if state.seed_block < self._chain.block <= state.seed_block + 256:
                return self._draw(task, state)
            case Phase.TRAINING if len(state.seals) >= quorum:
                return Phase.OPENING
            case Phase.OPENING if len(state.opened) >= quorum:
                state.context = settlement.committing_context(state.context, state.opened)
                return Phase.COMMITTING
            case Phase.COMMITTING if settlement.is_majority(len(state.commitments), len(state.voters)):
                return Phase.REVEALING
            case Phase.REVEALING if settlement.is_majority(len(state.reveals), len(state.voters)):
                return self._tally(task, state)
            case Phase.ATTESTING:
                phase, state.aggregate_digest = settlement.decide_outcome(
                    state.attestations.values(), len(state.voters)
                )
                return phase
        return Phase.ABORTED

    def _draw(self, task: Task, state: Round) -> Phase:
        state.seed = self._chain.block_hash(state.seed_block)
        state.proposers, state.voters = settlement.draw(
            state.seed, state.seats, task.terms.proposers, task.terms.voters
        )
        state.context = settlement.training_context(
            chain_id=self._at.chain_id,
            rounds_contract=self._at.rounds,
            task=task.number,
            round_number=len(task.rounds),
            parent_digest=state.parent_digest,
            seed=state.seed,
            proposers=state.proposers,
            voters=state.voters,
        )
        self.events.append(events.Drawn(*task.place, state.seed, state.proposers, state.voters))
        return Phase.TRAINING

    def _tally(self, task: Task, state: Round) -> Phase:
        state.tallies = settlement.tally(
            state.opened, state.voters, state.reveals, task.terms.tolerance_micronats
        )
        self.events.append(
            events.Tallied(*task.place, *_columns(state.tallies, "node", "standing", "effect_micronats"))
        )
        phase = settlement.phase_after_tally(state.tallies, len(state.proposers), len(state.seats))
        if phase is Phase.ATTESTING:
            state.context = settlement.attesting_context(state.context, state.tallies)
        return phase

    def _enter(self, task: Task, phase: Phase, deadline_unix_s: int) -> None:
        task.latest.phase, task.latest.deadline_unix_s = phase, deadline_unix_s
        self.events.append(events.PhaseChanged(*task.place, phase, task.latest.context, deadline_unix_s))

    def _close(self, task: Task, phase: Phase, faults: dict[str, Fault]) -> None:
        state = task.latest
        self._enter(task, phase, 0)
        attested = {node: digest for node, (digest, _) in state.attestations.items()}
        weights = {node: self.weights_percent.get(self.nodes[node].group, 100) for node in state.seats}
        votes = settlement.Votes(
            state.proposers,
            state.voters,
            state.opened,
            state.reveals,
            task.terms.tolerance_micronats,
            attested,
            weights,
        )
        earned = {} if phase is Phase.ABORTED else settlement.compute_points(votes)
        state.results, state.closed_unix_s = settlement.build_results(earned, faults), self.now
        task.points.update(self._by_group(state))
        task.parent_digest = state.aggregate_digest or task.parent_digest
        self.events.append(events.Settled(*task.place, *_columns(state.results, "node", "points", "fault")))
        self.events.append(events.RoundClosed(*task.place, phase, task.parent_digest, self.now))

    def _by_group(self, state: Round) -> dict[int, int]:
        return {self.nodes[each.node].group: each.points for each in state.results}

    def void_round(self, number: int, round_number: int) -> None:
        state = self.round(number, round_number)
        require(state.phase in (Phase.FINAL, Phase.REJECTED), "WrongPhase")
        require(not state.is_voided, "AlreadyVoided")
        require(self.now < state.closed_unix_s + self.tasks[number].terms.appeal_s, "AppealOver")
        task = self.tasks[number]
        task.parent_digest, task.stagnant_rounds = state.parent_digest, 0
        for later in range(task.closed, round_number - 1, -1):
            state = self.round(number, later)
            if state.phase is not Phase.ABORTED and not state.is_voided:
                state.is_voided = True
                task.points.subtract(self._by_group(state))
                self.events.append(events.RoundVoided(number, later))
        if task.latest.is_open:
            self._close(task, Phase.ABORTED, {})
            if task.is_cancelled:
                self._end(task)

    def withhold_points(self, number: int, group: int, is_withheld: bool, reason: str) -> None:
        task = self._task(number)
        require(not task.ended_unix_s or self.now < task.ended_unix_s + task.terms.appeal_s, "AppealOver")
        require(reason, "InvalidReason")
        (task.withheld.add if is_withheld else task.withheld.discard)(group)
        self.events.append(events.PointsWithheld(number, group, is_withheld, reason))

    def round(self, number: int, round_number: int) -> Round:
        rounds = self.tasks[number].rounds if number in self.tasks else []
        return rounds[round_number - 1] if 0 < round_number <= len(rounds) else Round()

    # Messages of rounds

    def propose(self, message: messages.Proposal, signature: str) -> None:
        state = self._round_in(Phase.TRAINING, message)
        require(message.seal != ZERO_DIGEST, "ZeroDigest")
        self._require_expected_sender(state, message, signature)
        state.seals[message.node] = message.seal
        self._announce(events.Proposed, message, message.seal, signature)

    def open(self, message: messages.Opening) -> None:
        state = self._round_in(Phase.OPENING, message)
        require(message.node in state.seals, "NotSealed")
        require(message.node not in state.opened, "AlreadySent")
        require(message.seal(state.parent_digest) == state.seals[message.node], "WrongSeal")
        require(message.adapter_digest != ZERO_DIGEST, "ZeroDigest")
        require(message.adapter_digest != state.parent_digest, "RepeatsParent")
        state.opened[message.node] = message.adapter_digest
        self._announce(events.Opened, message, message.adapter_digest, message.report_digest)

    def commit(self, message: messages.Commit, signature: str) -> None:
        state = self._round_in(Phase.COMMITTING, message)
        require(message.commitment != ZERO_DIGEST, "ZeroDigest")
        self._require_expected_sender(state, message, signature)
        state.commitments[message.node] = message.commitment
        self._announce(events.Committed, message, message.commitment, signature)

    def reveal(self, message: messages.Reveal) -> None:
        state, scores = self._round_in(Phase.REVEALING, message), message.scores_micronats
        require(message.node in state.voters, "NotDrawn")
        require(message.node in state.commitments, "NotCommitted")
        require(message.node not in state.reveals, "AlreadySent")
        require(message.commitment == state.commitments[message.node], "WrongCommitment")
        require(len(scores) == len(state.opened), "WrongScoreCount")
        for score in set(scores) - {BROKEN_SCORE, UNAVAILABLE_SCORE}:
            require(abs(score) <= SCORE_LIMIT_MICRONATS, "ScoreOutOfRange")
        state.reveals[message.node] = scores
        self._announce(events.Revealed, message, scores, message.salt)

    def attest(self, message: messages.Attestation, signature: str) -> None:
        state = self._round_in(Phase.ATTESTING, message)
        require(message.aggregate_digest != ZERO_DIGEST, "ZeroDigest")
        require(abs(message.score_micronats) <= SCORE_LIMIT_MICRONATS, "ScoreOutOfRange")
        self._require_expected_sender(state, message, signature)
        state.attestations[message.node] = (message.aggregate_digest, message.score_micronats)
        self._announce(events.Attested, message, message.aggregate_digest, message.score_micronats, signature)

    def _round_in(self, phase: Phase, message: RoundMessage) -> Round:
        state = self.round(message.task, message.round)
        require(state.phase is phase, "WrongPhase")
        require(self.now <= state.deadline_unix_s, "DeadlinePassed")
        require(state.context == message.context, "WrongContext")
        return state

    def _require_expected_sender(self, state: Round, message: RoundMessage, signature: str) -> None:
        expected, received = state.expected_and_received()
        require(message.node in expected, "NotDrawn")
        require(message.node not in received, "AlreadySent")
        require_signed(self.nodes[message.node].signer, message.digest(self._at.rounds_domain), signature)

    def _announce(self, event: type[events.ContractEvent], message: RoundMessage, *values: object) -> None:
        self.events.append(event(message.task, message.round, message.node, *values))

    # Treasury

    def fund(self, number: int, amount: int) -> None:
        task = self._with_money(number)
        require(amount, "ZeroAmount")
        require(not self._running(number).rounds, "FundingClosed")
        task.funded[self.sender] += amount
        self._pay(self.sender, -amount, events.Funded(number, self.sender, amount))

    def deposit(self, number: int, node: str) -> None:
        task = self._with_money(number)
        require(node in self._running(number).approved, "NotApproved")
        amount = self.collateral - task.held[node]
        require(amount > 0, "NothingToDeposit")
        task.held[node] += amount
        self._pay(self.sender, -amount, events.Deposited(number, node, amount))

    def book(self, number: int) -> None:
        task = self._with_money(number)
        require(task.booked < task.closed, "NothingToBook")
        task.booked += 1
        for each in task.rounds[task.booked - 1].results:
            if each.fault:
                amount = settlement.compute_fine(each.fault, self.collateral, task.held[each.node])
                fined = events.Fined(
                    number, task.booked, each.node, each.fault, amount, self.now + task.terms.appeal_s
                )
                task.held[each.node] -= amount
                task.fines[task.booked, each.node] = fined
                self.events.append(fined)
        self.events.append(events.RoundBooked(number, task.booked))

    def waive(self, number: int, round_number: int, node: str) -> None:
        task = self._with_money(number)
        require((round_number, node) in task.fines, "NothingToWaive")
        require(self.now < task.fines[round_number, node].appeal_until_unix_s, "AppealOver")
        amount = task.fines.pop((round_number, node)).amount
        task.held[node] += amount
        self.events.append(events.Waived(number, round_number, node, amount))

    def withdraw(self, number: int, node: str) -> None:
        task = self._with_money(number)
        require(task.ended_unix_s or node not in task.approved, "StillApproved")
        require(not (task.latest.is_open and node in task.latest.seats), "StillSeated")
        require(task.booked == task.closed, "RoundsNotBooked")
        require(task.held[node], "NothingToWithdraw")
        amount = task.held.pop(node)
        self._pay(node, amount, events.Withdrawn(number, node, amount))

    def claim(self, number: int, group: int) -> None:
        task = self._with_money(number)
        require(amount := self.claimable(task, group), "NothingToClaim")
        require(not self.is_pay_held(group), "PayHeld")
        task.paid.add(group)
        self._pay(self.payees[group], amount, events.Claimed(number, group, self.payees[group], amount))

    def refund(self, number: int, funder: str) -> None:
        task = self._with_money(number)
        require(amount := self.refundable(task, funder), "NothingToRefund")
        task.paid.add(funder)
        self._pay(funder, amount, events.Refunded(number, funder, amount))

    def claimable(self, task: Task, group: int) -> int:
        amount = settlement.compute_payout(task.funded.total(), task.paid_rounds, task.get_points(group))
        return amount if self._is_owed(task, group) else 0

    def refundable(self, task: Task, funder: str) -> int:
        amount = settlement.compute_refund(
            task.funded.total(), task.paid_rounds, task.earned, task.funded[funder]
        )
        return amount if self._is_owed(task, funder) else 0

    def total_owed(self) -> int:
        fines = sum(fine.amount for task in self.tasks.values() for fine in task.fines.values())
        return self.tokens[self._at.treasury] - fines

    def _is_owed(self, task: Task, whom: int | str) -> bool:
        return whom not in task.paid and 0 < task.ended_unix_s <= self.now - task.terms.appeal_s

    def _with_money(self, number: int) -> Task:
        require(self._task(number).terms.has_money, "WrongTreasury")
        return self.tasks[number]

    def _pay(self, account: str, amount: int, event: events.ContractEvent) -> None:
        self.tokens.update({account: amount, self._at.treasury: -amount})
        self.events.append(event)


def _columns(rows: Sequence[object], *names: str) -> list[tuple[object, ...]]:
    return [tuple(getattr(row, name) for row in rows) for name in names]
