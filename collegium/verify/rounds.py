"""Replays one round from its nodes' messages and computes the view that the Lens contract must report."""

import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace

from collegium.verify.adapters import AcceptedAdapter, ArtifactChecks
from collegium.verify.comparison import Comparison, MismatchError, build_mismatch
from collegium.verify.event_log import EventLog
from collegium.verify.facts import TaskFacts
from collegium.verify.seeds import expected_seed, is_seed_missed
from collegium.verify.signed import SignatureChecks
from collegium.verify.verdict import EarlyEnd, Suspect
from contracts.digests import ZERO_DIGEST
from contracts.errors import InvalidMessageError
from contracts.protocol import settlement
from contracts.protocol.events import (
    Attested,
    Committed,
    DeadlineKept,
    Drawn,
    EarlyEndAnnounced,
    Opened,
    PhaseChanged,
    PhaseEndedEarly,
    Proposed,
    Revealed,
    RoundClosed,
    RoundRequested,
    Settled,
    Tallied,
)
from contracts.protocol.messages import SCORE_LIMIT_MICRONATS, Opening, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import ProposalTally, Standing
from contracts.protocol.terms import Terms
from contracts.protocol.views import AttestationView, ProposalView, RoundView, SealView, VoteView

MessageEvent = Proposed | Opened | Committed | Revealed | Attested
_MESSAGES: Mapping[Phase, tuple[type[MessageEvent], str]] = {
    Phase.TRAINING: (Proposed, "proposal"),
    Phase.OPENING: (Opened, "opening"),
    Phase.COMMITTING: (Committed, "commit"),
    Phase.REVEALING: (Revealed, "reveal"),
    Phase.ATTESTING: (Attested, "attestation"),
}


class RoundChecks:
    """One round's state during the replay. Methods raise ``MismatchError`` at a wrong fact.

    Args:
        request: The event that opened the round.
        terms: The task's terms.
        facts: The on-chain data.
        log: The cursor over the events.
        artifacts: Checks adapters and recomputes the aggregate.
        signatures: Checks the nodes' signatures.
        compare: Collects the compared facts.
        get_weight: Returns a node's current pay weight, in percent.
    """

    def __init__(
        self,
        request: RoundRequested,
        terms: Terms,
        facts: TaskFacts,
        log: EventLog,
        artifacts: ArtifactChecks,
        signatures: SignatureChecks,
        compare: Comparison,
        get_weight: Callable[[str], int],
    ) -> None:
        self._task, self._number = request.task, request.round
        self._terms = terms
        self._facts = facts
        self._log = log
        self._artifacts = artifacts
        self._signatures = signatures
        self._compare = compare
        self._proven: dict[Phase, set[str]] = {phase: set() for phase in _MESSAGES}
        self._has_unproven = False
        self._get_weight = get_weight
        self._earliest_ends_unix_s: dict[Phase, int] = {}
        self.early_ends: dict[Phase, EarlyEnd] = {}
        self.depends_on_missing_attestations = False
        """Whether missing or unverified attestations could have changed the round's model."""
        self.view = RoundView(
            phase=Phase.REQUESTED,
            parent_digest=request.parent_digest,
            aggregate_digest=ZERO_DIGEST,
            seed_block=request.seed_block,
            seed=ZERO_DIGEST,
            context=settlement.NO_CONTEXT,
            deadline_unix_s=request.deadline_unix_s,
            closed_unix_s=0,
            is_voided=False,
            seats=request.seats,
            proposers=(),
            voters=(),
            seals=(),
            proposals=(),
            votes=(),
            attestations=(),
            results=(),
        )

    @property
    def confirms_parent(self) -> bool:
        """Whether a majority of the round's voters provably agree on the adapter that it started from.

        The proof is a verified signature on a message of this round, because the signed data covers that
        adapter's digest.
        """
        voters = {node for nodes in self._proven.values() for node in nodes} & {*self.view.voters}
        return settlement.is_majority(len(voters), len(self.view.voters))

    @property
    def is_stagnant(self) -> bool:
        """Whether the round, once it is final or rejected, counts towards early stopping."""
        attested = [(a.aggregate_digest, a.score_micronats) for a in self.view.attestations if a.attested]
        return settlement.is_stagnant(attested, len(self.view.voters), self._terms.min_improvement_micronats)

    # Messages from nodes

    def apply_message(self, event: MessageEvent, signer: str) -> None:
        """Check one message that a node sent in this round, and add it to the recomputed state in ``view``.

        The message is a hash of a trained adapter or of a vote, the later disclosure of either, or a voter's
        signature on the aggregated adapter.

        Args:
            event: The next event on chain.
            signer: The address of the node's signing key.

        Raises:
            MismatchError: The message is late, not expected from this node in this round and phase, wrongly
                signed, or does not match the hash that the node submitted earlier.
        """
        self._log.take()
        view, node = self.view, event.node
        phase, name = next((phase, name) for phase, (kind, name) in _MESSAGES.items() if kind is type(event))
        self._assert_equal(f"the round of the {name}", self._number, event.round, node)
        self._assert_equal(f"the phase of the {name}", view.phase, phase, node)
        is_awaited = node in self.view.awaited and self._log.now_unix_s <= view.deadline_unix_s
        self._assert_equal(f"whether the round waits for the {name}", True, is_awaited, node)
        if not isinstance(event, Opened | Revealed):
            if self._signatures.check_message(event, signer, context=view.context):
                self._proven[phase].add(node)
            else:
                self._has_unproven = True
        match event:
            case Proposed():
                seals = sorted((*view.seals, SealView(node, event.seal)), key=_by_node)
                self.view = replace(view, seals=tuple(seals))
            case Opened():
                self._open(event)
            case Committed():
                self._set_vote(VoteView(node, True, event.commitment, False, ()))
            case Revealed():
                self._reveal(event)
            case Attested():
                new = AttestationView(node, True, event.aggregate_digest, event.score_micronats)
                attestations = tuple(new if each.node == node else each for each in view.attestations)
                self.view = replace(view, attestations=attestations)

    def _open(self, event: Opened) -> None:
        view, node = self.view, event.node
        (seal,) = (each.seal for each in view.seals if each.node == node)
        opening = Opening(**vars(event), context=view.context)
        self._assert_equal("the seal of the opened proposal", seal, opening.seal(view.parent_digest), node)
        self._artifacts.check_report(self._number, node, event.report_digest)
        proposals = (*view.proposals, ProposalView(node, event.adapter_digest, Standing.NONE, 0))
        self.view = replace(
            view,
            seals=tuple(each for each in view.seals if each.node != node),
            proposals=tuple(sorted(proposals, key=_by_node)),
        )

    def _reveal(self, event: Revealed) -> None:
        view, node = self.view, event.node
        try:
            reveal = Reveal.parse(vars(event) | {"context": view.context})
        except InvalidMessageError as error:
            fact, found = "the revealed scores", f"broken: {error}"
            raise build_mismatch(
                fact, expected="in range", found=found, round_number=self._number, node=node
            ) from error
        commitment = view.votes[view.voters.index(node)].commitment
        self._assert_equal("the revealed scores' commitment", commitment, reveal.commitment, node)
        self._assert_equal(
            "the number of revealed scores", len(view.proposals), len(event.scores_micronats), node
        )
        self._set_vote(VoteView(node, True, ZERO_DIGEST, True, event.scores_micronats))

    def _set_vote(self, new: VoteView) -> None:
        votes = tuple(new if each.node == new.node else each for each in self.view.votes)
        self.view = replace(self.view, votes=votes)

    # Phase transitions

    def announce(self) -> None:
        """Replay the announcement of an early end of the current phase."""
        view, now_unix_s = self.view, self._log.now_unix_s
        is_open = view.phase in _MESSAGES and now_unix_s <= view.deadline_unix_s
        is_first = view.phase not in self._earliest_ends_unix_s
        self._compare.require("an early end may be announced", is_open and is_first, self._number)
        end_unix_s = self._earliest_ends_unix_s[view.phase] = now_unix_s + settlement.GRACE_PERIOD_S
        self._log.expect(EarlyEndAnnounced(self._task, self._number, view.phase, end_unix_s))

    def keep_deadline(self, node: str) -> None:
        """Replay a node's cancellation of an announced early end."""
        view, after_deadline_unix_s = self.view, self.view.deadline_unix_s + 1
        is_announced = self._earliest_ends_unix_s.get(view.phase, math.inf) <= view.deadline_unix_s
        may_keep = is_announced and node in view.awaited and self._log.now_unix_s <= view.deadline_unix_s
        self._compare.require("the node may keep its deadline", may_keep, self._number)
        self._earliest_ends_unix_s[view.phase] = after_deadline_unix_s
        self._log.expect(DeadlineKept(self._task, self._number, view.phase, node))

    def advance(self) -> None:
        """Replay the end of the current phase: move ``view`` to the next phase, or close the round.

        Depending on the phase, this recomputes the draw, the vote's result, the aggregate, or points and
        faults, and consumes the events that report them.

        Raises:
            MismatchError: The phase ended too early, or an event or artifact differs from the recomputed
                result.
        """
        view, terms = self.view, self._terms
        is_late = self._log.now_unix_s > view.deadline_unix_s
        if view.phase is Phase.REQUESTED:
            event = self._log.peek()
            if is_seed_missed(self._facts, view.seed_block, self._log.block, event, is_late=is_late):
                self.abort(view.parent_digest)
            else:
                self._draw()
            return
        if isinstance(self._log.peek(), PhaseEndedEarly):
            self._check_early_end(is_late=is_late)
        elif not is_late:
            fact = f"the nodes whose {_MESSAGES[view.phase][1]} is missing when the phase ends early"
            self._assert_equal(fact, (), self.view.awaited)
        if view.phase is Phase.ATTESTING:
            self._end_attesting()
        elif not self._has_quorum():
            self._settle(Phase.ABORTED)
        elif view.phase is Phase.TRAINING:
            self._enter(Phase.OPENING, view.context, terms.revealing_s)
        elif view.phase is Phase.OPENING:
            opened = {each.node: each.adapter_digest for each in view.proposals}
            self._enter(
                Phase.COMMITTING, settlement.committing_context(view.context, opened), terms.committing_s
            )
        elif view.phase is Phase.COMMITTING:
            self._enter(Phase.REVEALING, view.context, terms.revealing_s)
        else:
            self._tally()

    def abort(self, next_parent_digest: str) -> None:
        """Replay an abort of the round, for which no node is at fault, and check its on-chain events.

        Args:
            next_parent_digest: The task's model. It is the round's own parent, unless that was just voided.
        """
        self._close(Phase.ABORTED, (), next_parent_digest)

    def _check_early_end(self, *, is_late: bool) -> None:
        view = self.view
        self._log.expect(PhaseEndedEarly(self._task, self._number, view.phase))
        drawn = view.proposers if view.phase <= Phase.OPENING else view.voters
        remaining = len(view.seats) - len(drawn) + len(self.view.list_senders(view.phase))
        self._compare.require("enough seats remain", remaining >= self._terms.min_seats, self._number)
        self._compare.require("an early end precedes the deadline", not is_late, self._number)
        now_unix_s = self._log.now_unix_s
        is_announced = self._earliest_ends_unix_s.get(view.phase, math.inf) <= now_unix_s
        self._compare.require("an early end follows its grace period", is_announced, self._number)
        self.early_ends[view.phase] = EarlyEnd(
            round=self._number,
            phase=view.phase.label,
            seconds_left=view.deadline_unix_s - now_unix_s,
            absent=self.view.awaited,
        )

    def _has_quorum(self) -> bool:
        view, count = self.view, len(self.view.list_senders(self.view.phase))
        if view.phase >= Phase.COMMITTING:
            return settlement.is_majority(count, len(view.voters))
        return count >= settlement.proposal_quorum(len(view.proposers), len(view.seats))

    def _draw(self) -> None:
        view, terms, deployment = self.view, self._terms, self._facts.deployment
        seed = expected_seed(
            self._facts, self._compare, self._number, view.seed_block, self._log.block, self._log.peek()
        )
        proposers, voters = settlement.draw(seed, view.seats, terms.proposers, terms.voters)
        self._log.expect(Drawn(self._task, self._number, seed, proposers, voters))
        self.view = replace(
            view,
            seed=seed,
            proposers=proposers,
            voters=voters,
            votes=tuple(VoteView(node, False, ZERO_DIGEST, False, ()) for node in voters),
            attestations=tuple(AttestationView(node, False, ZERO_DIGEST, 0) for node in voters),
        )
        context = settlement.training_context(
            chain_id=deployment.chain_id,
            rounds_contract=deployment.rounds,
            task=self._task,
            round_number=self._number,
            parent_digest=view.parent_digest,
            seed=seed,
            proposers=proposers,
            voters=voters,
        )
        self._enter(Phase.TRAINING, context, terms.training_s)

    def _tally(self) -> None:
        view, nodes = self.view, tuple(self.view.list_senders(Phase.OPENING))
        tallies = settlement.tally(nodes, view.voters, self._reveals(), self._terms.tolerance_micronats)
        standings = tuple(each.standing for each in tallies)
        effects = tuple(each.effect_micronats for each in tallies)
        self._log.expect(Tallied(self._task, self._number, nodes, standings, effects))
        digests = (each.adapter_digest for each in view.proposals)
        self.view = replace(view, proposals=tuple(map(ProposalView, nodes, digests, standings, effects)))
        with self._excuse_if_discarded():
            self._check_accepted()
            # The endpoint's word on how the round ends is compared later.
            if (shown := self._facts.rounds[self._number]).phase.closed and not shown.is_voided:
                self._artifacts.compare_updates(self._number, view.parent_digest, self._accepted())
        phase = settlement.phase_after_tally(tallies, len(view.proposers), len(view.seats))
        if phase.closed:
            self._settle(phase)
        else:
            self._enter(phase, settlement.attesting_context(view.context, tallies), self._terms.attesting_s)

    @contextmanager
    def _excuse_if_discarded(self) -> Iterator[None]:
        """Turn a wrong model into a note if the council has voided it, or the model that it was built on.

        Otherwise a task could never pass again after a forgery. The endpoint's word that a round is voided is
        compared with the council's signed actions at the end of the replay.
        """
        try:
            yield
        except MismatchError as found:
            rounds = self._facts.rounds
            voided = {each.aggregate_digest for each in rounds.values() if each.is_voided}
            shown = rounds[self._number]
            if not (
                shown.is_voided or (shown.phase is not Phase.FINAL and self.view.parent_digest in voided)
            ):
                raise
            self._compare.note_unchecked(f"work that the council has voided: {found.wrong.message}")

    def _check_accepted(self) -> None:
        try:
            for each in self.view.proposals:
                if each.accepted:
                    self._artifacts.check_accepted(
                        self._number, self.view.parent_digest, each.node, each.adapter_digest
                    )
        except MismatchError as found:
            if found.wrong.suspect is not Suspect.NODE or not self._has_unproven:
                raise
            # Do not blame nodes for messages that the endpoint may have forged.
            raise MismatchError(found.wrong.model_copy(update={"suspect": Suspect.SIGNERS})) from found

    def _end_attesting(self) -> None:
        view, voters = self.view, len(self.view.voters)
        reported = {a.node: (a.aggregate_digest, a.score_micronats) for a in view.attestations if a.attested}
        # Without pinned keys, ECDSA signatures depend on the endpoint just as much as those of wallets.
        proven = [
            reported[n]
            for n in reported
            if n in self._proven[Phase.ATTESTING] or not self._signatures.pinned.pins
        ]
        counts = Counter(digest for digest, _ in proven)
        phase, aggregate_digest = settlement.decide_outcome(reported.values(), voters)
        if aggregate_digest is not None and not settlement.is_majority(counts[aggregate_digest], voters):
            raise build_mismatch(
                "the number of proven attestations of the model",
                expected=f"more than half of {voters}",
                found=counts[aggregate_digest],
                round_number=self._number,
                suspect=Suspect.SIGNERS,
            )
        self.depends_on_missing_attestations = _possible_models(proven, voters) != {aggregate_digest}
        with self._excuse_if_discarded():
            if digest := next((d for d in counts if settlement.is_majority(counts[d], voters)), None):
                self._compare.assert_equal(
                    "the aggregate that the quorum attested",
                    expected=self._artifacts.aggregate_digest(
                        self._number, view.parent_digest, self._accepted()
                    ),
                    found=digest,
                    round_number=self._number,
                    suspect=Suspect.NODE,
                )
            if aggregate_digest is not None:
                self._artifacts.check_aggregate(self._number, aggregate_digest)
        if aggregate_digest is not None:
            self.view = replace(view, aggregate_digest=aggregate_digest)
        self._settle(phase)

    def _accepted(self) -> list[AcceptedAdapter]:
        return [AcceptedAdapter(p.node, p.adapter_digest) for p in self.view.proposals if p.accepted]

    def _settle(self, phase: Phase) -> None:
        view, opened = self.view, self.view.list_senders(Phase.OPENING)
        if view.phase in self.early_ends:
            self._compare.require("an early end avoids an abort", phase is not Phase.ABORTED, self._number)
        votes = settlement.Votes(
            view.proposers,
            view.voters,
            opened,
            self._reveals(),
            self._terms.tolerance_micronats,
            {each.node: each.aggregate_digest for each in view.attestations if each.attested},
            {node: self._get_weight(node) for node in view.seats},
        )
        points = {} if phase is Phase.ABORTED else settlement.compute_points(votes)
        faults = settlement.find_faults(
            last_phase=view.phase,
            proposers=view.proposers,
            voters=view.voters,
            sealed=self.view.list_senders(Phase.TRAINING),
            opened=opened,
            committed=self.view.list_senders(Phase.COMMITTING),
            revealed=self.view.list_senders(Phase.REVEALING),
            attested=votes.attested,
            tallies=(ProposalTally(p.node, p.standing, p.effect_micronats) for p in view.proposals),
            ended_early=self.early_ends,
        )
        model = view.aggregate_digest if phase is Phase.FINAL else view.parent_digest
        self._close(phase, settlement.build_results(points, faults), model)

    def _close(self, phase: Phase, results: tuple[settlement.Result, ...], next_parent_digest: str) -> None:
        self._enter(phase, self.view.context, None)
        view = self.view = replace(self.view, results=results, closed_unix_s=self._log.now_unix_s)
        nodes, points = tuple(each.node for each in results), tuple(each.points for each in results)
        self._log.expect(Settled(self._task, self._number, nodes, points, tuple(r.fault for r in results)))
        self._log.expect(RoundClosed(self._task, self._number, phase, next_parent_digest, view.closed_unix_s))

    def _enter(self, phase: Phase, context: str, length_s: int | None) -> None:
        deadline_unix_s = 0 if length_s is None else self._log.now_unix_s + length_s
        self.view = replace(self.view, phase=phase, context=context, deadline_unix_s=deadline_unix_s)
        self._log.expect(PhaseChanged(self._task, self._number, phase, context, deadline_unix_s))

    def finish(self) -> RoundView:
        """Compare the replayed round with the state that the chain reports, and return it.

        Also checks the digests of the adapters that were not accepted. Call it after the round's last event.

        Raises:
            MismatchError: The state or a digest differs.
        """
        now_unix_s = self._facts.blocks[self._facts.block].time_unix_s
        has_expired = self.view.phase.closed and now_unix_s >= self.view.closed_unix_s + self._terms.appeal_s
        for each in self.view.proposals:
            if not each.accepted:
                self._artifacts.check_unaccepted(
                    self._number, each.node, each.adapter_digest, has_expired=has_expired
                )
        # A round is voided by a later event, so that flag is compared at the end of the task.
        shown = replace(self._facts.rounds[self._number], is_voided=False)
        self._compare.assert_fields_equal("Lens.roundOf", self.view, shown, self._number)
        return self.view

    def _reveals(self) -> settlement.Reveals:
        return {each.node: each.scores_micronats for each in self.view.votes if each.revealed}

    def _assert_equal(self, fact: str, expected: object, found: object, node: str | None = None) -> None:
        self._compare.assert_equal(fact, expected=expected, found=found, round_number=self._number, node=node)


def _possible_models(attestations: list[tuple[str, int]], voters: int) -> set[str | None]:
    """Return the models that could be final if the other voters attested too. None stands for no model."""
    return {
        settlement.decide_outcome(attestations + [(digest, score)] * (voters - len(attestations)), voters)[1]
        for digest in {ZERO_DIGEST, *(digest for digest, _ in attestations)}
        for score in (-SCORE_LIMIT_MICRONATS, SCORE_LIMIT_MICRONATS)
    }


def _by_node(part: SealView | ProposalView) -> int:
    return int(part.node, 16)
