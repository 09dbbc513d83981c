"""Replays one task: approvals, round requests, points, pauses and its end."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import cache

from collegium.verify.adapters import ArtifactChecks
from collegium.verify.comparison import Comparison, build_mismatch
from collegium.verify.event_log import EventLog
from collegium.verify.facts import TaskFacts, ViewCall
from collegium.verify.registry import RegistryChecks
from collegium.verify.rounds import MessageEvent, RoundChecks
from collegium.verify.seeds import expected_seed_block
from collegium.verify.signed import SignatureChecks
from collegium.verify.verdict import EarlyEnd
from contracts.protocol import settlement
from contracts.protocol.events import (
    Approved,
    DeadlineKept,
    EarlyEndAnnounced,
    PointsWithheld,
    Revoked,
    RoundRequested,
    RoundVoided,
    Settled,
    TaskCancelled,
    TaskEnded,
    TaskPauseChanged,
    TaskStoppedEarly,
)
from contracts.protocol.governance_actions import Cancel, Pause, Unpause, WithholdPoints
from contracts.protocol.phase import Phase
from contracts.protocol.terms import MAX_IDLE_S, Terms
from contracts.protocol.views import RoundView, TaskView


class TaskChecks:
    """The task's state during the replay. Methods raise ``MismatchError`` at a wrong fact.

    Args:
        terms: The task's terms.
        facts: The on-chain data.
        log: The cursor over the events.
        registry: The registry's state.
        read_spec: Loads and checks the task spec. Called once, when it is first needed.
        signatures: Checks the nodes' signatures.
        compare: Collects the compared facts.
    """

    def __init__(
        self,
        terms: Terms,
        facts: TaskFacts,
        log: EventLog,
        registry: RegistryChecks,
        read_spec: Callable[[], ArtifactChecks],
        signatures: SignatureChecks,
        compare: Comparison,
    ) -> None:
        self.view = TaskView(
            terms, log.now_unix_s, 0, 0, 0, 0, 0, False, False, terms.initial_adapter_digest, ()
        )
        self.rounds: list[RoundView] = []
        """The verified rounds, starting with the first."""
        self.open_round: RoundChecks | None = None
        self.unconfirmed_rounds: list[int] = []
        self.has_proven_approval = False
        self.early_ends: list[EarlyEnd] = []
        self.withheld: dict[int, str] = {}
        """The council's reason for each group whose points it withholds."""
        self.paid_rounds = terms.rounds
        """The number of rounds that share the pool."""
        self._balances: Counter[int] = Counter()
        self._number = facts.task
        self._facts = facts
        self._log = log
        self._registry = registry
        # Read the spec only after the approvals, which determine who is responsible if it is invalid.
        self._read_spec = cache(read_spec)
        self._signatures = signatures
        self._compare = compare
        self._aborts_in_a_row = 0
        self._idle_since_unix_s = max(log.now_unix_s, terms.not_before_unix_s)

    @property
    def points(self) -> Counter[int]:
        """Each group's balance by its number, unless it is withheld."""
        return Counter({group: each for group, each in self._balances.items() if group not in self.withheld})

    @property
    def earned(self) -> int:
        """The sum of the node owners' positive reward balances in the task, in thousandths of a point."""
        return sum(max(0, balance) for balance in self.points.values())

    # Messages from nodes

    def apply_approval(self, event: Approved | Revoked) -> None:
        """Replay a node's signed agreement to join the task, or its revocation; update ``view.approved``.

        Raises:
            MismatchError: The signature or nonce is wrong, the node is unknown, or a dismissed node approves.
        """
        node, view = self._registry.node(event.node), self.view
        self._log.take()
        is_proven = self._signatures.check_message(event, node.signer, terms_digest=view.terms.digest)
        approved = {*view.approved} - {node.node}
        if isinstance(event, Approved):
            self._compare.require("a node that approves is admitted", node.admitted)
            approved.add(node.node)
            self.has_proven_approval |= is_proven
        self.view = replace(view, approved=settlement.sort_addresses(approved))

    def request(self, is_eligible: Callable[[str], bool]) -> None:
        """Replay the start of the task's next round, and set ``open_round``.

        Recomputes which nodes can be drawn for it (its *seats*), and compares them with the chain's
        ``RoundRequested`` event.

        Args:
            is_eligible: Returns whether a node may take part, which in a paid task depends on its collateral.

        Raises:
            MismatchError: The task may not open a round now, there are too few seats, the event differs, or
                the task spec or initial adapter is invalid.
        """
        view, terms, log = self.view, self.view.terms, self._log
        number, now = view.rounds_requested + 1, log.now_unix_s
        is_barred = self.open_round or view.is_paused or view.is_over or now < terms.not_before_unix_s
        self._compare.require("the task may open a round", not is_barred, number)
        groups = {
            node.node: node.group
            for node in map(self._registry.node, view.approved)
            if node.admitted and is_eligible(node.node)
            if node.admitted_unix_s <= max(view.created_unix_s, now - terms.notice_s)
        }
        seats = settlement.assign_seats(groups, number)
        seed_block = expected_seed_block(self._facts, log.block, log.peek())
        request = RoundRequested(
            self._number, number, view.parent_digest, seed_block, now + terms.training_s, seats
        )
        log.expect(request)
        self._compare.require("the seats are enough", len(seats) >= terms.min_seats, number)
        self.open_round = RoundChecks(
            request,
            terms,
            self._facts,
            log,
            self._read_spec(),
            self._signatures,
            self._compare,
            self._registry.get_weight,
        )
        self.view = replace(view, rounds_requested=number)

    def apply_message(self, event: MessageEvent) -> None:
        """Check a node's on-chain message, such as a proposal or vote, and apply it to the open round."""
        checks = self._require_open(event.round)
        checks.apply_message(event, self._registry.node(event.node).signer)
        if self.unconfirmed_rounds and checks.confirms_parent:
            self.unconfirmed_rounds.clear()

    def apply_notice(self, event: EarlyEndAnnounced | DeadlineKept) -> None:
        """Check the announcement of an early end, or its cancellation, and apply it to the open round."""
        if isinstance(event, DeadlineKept):
            self._require_open(event.round).keep_deadline(event.node)
        else:
            self._require_open(event.round).announce()

    # Calls that anyone may make

    def advance(self, number: int) -> None:
        """Replay the end of the current phase of the open round ``number``.

        If the round closes, its points are credited, and the task may end. The task is paused after an abort
        without a draw, or after too many aborts in a row. An abort caused by the task's expiry ends the task.

        Raises:
            MismatchError: No round is open, or the chain's events differ from the recomputed ones.
        """
        checks = self._require_open(number)
        # There is no "expired" event. Expiry shows as an abort without faults, followed by the task's end.
        is_blameless = self._log.peek(1) == Settled(self._number, number, (), (), ())
        is_aborted = getattr(self._log.peek(), "phase", None) is Phase.ABORTED
        if self._is_idle() and is_aborted and is_blameless and isinstance(self._log.peek(3), TaskEnded):
            self.expire()
            return
        phase = checks.view.phase
        checks.advance()
        if phase in checks.early_ends:
            self.early_ends.append(checks.early_ends[phase])
        if checks.view.phase.closed:
            self._aborts_in_a_row += 1
            self._close(checks)
            has_no_draw = not checks.view.proposers
            must_pause = has_no_draw or self._aborts_in_a_row == settlement.ABORTS_UNTIL_PAUSE
            if must_pause and not self.view.is_over:
                self._set_paused(True)

    def expire(self) -> None:
        """Replay a task's expiry: check that it was idle for too long, abort any open round, and end it."""
        self._compare.require("a task that expires was idle", self._is_idle() and not self.view.is_over)
        self._abort()
        if not self.view.is_over:
            self._end()

    # Governance actions

    def apply_action(self, call: Pause | Unpause | Cancel) -> None:
        """Replay a governance action that pauses, unpauses or cancels the task, and check its events.

        A pause aborts the open round. A cancellation ends the task as soon as no round is open.

        Raises:
            MismatchError: The task is already over, or the chain's events differ from the expected ones.
        """
        self._compare.require("the task of a governance action is not over", not self.view.is_over)
        match call:
            case Pause():
                self._set_paused(True)
                self._abort()
            case Unpause():
                self._set_paused(False)
                self._aborts_in_a_row = 0
            case Cancel():
                self.view = replace(self.view, is_cancelled=True)
                self._log.expect(TaskCancelled(self._number))
                if self.open_round is None:
                    self._end()

    def void(self, number: int) -> None:
        """Replay the council's decision to void round ``number`` and all later rounds that were played.

        Their points are taken back, the round's parent is restored, and an open round is aborted.

        Raises:
            MismatchError: The round is aborted or already voided, its appeal period is over, or the chain's
                next event differs.
        """
        self._compare.require("a round that is voided is closed", number <= len(self.rounds), number)
        view = self.rounds[number - 1]
        is_in_time = self._log.now_unix_s < view.closed_unix_s + self.view.terms.appeal_s
        may_void = view.phase is not Phase.ABORTED and not view.is_voided and is_in_time
        self._compare.require("the round may be voided", may_void, number)
        self.view = replace(self.view, parent_digest=view.parent_digest, stagnant_rounds=0)
        for later in range(len(self.rounds), number - 1, -1):
            view = self.rounds[later - 1]
            if view.phase is not Phase.ABORTED and not view.is_voided:
                self.rounds[later - 1] = replace(view, is_voided=True)
                self._credit(view, -1)
                self._log.expect(RoundVoided(self._number, later))
        self._abort()

    def withhold(self, call: WithholdPoints) -> None:
        """Replay the council's decision to withhold a group's points, or to release them.

        Raises:
            MismatchError: The appeal period after the task is over, or the chain's next event differs.
        """
        is_late = (
            self.view.is_over and self._log.now_unix_s >= self.view.ended_unix_s + self.view.terms.appeal_s
        )
        self._compare.require("points are withheld or released before they are due", not is_late)
        self.withheld.pop(call.group, None)
        if call.is_withheld:
            self.withheld[call.group] = call.reason
        self._log.expect(PointsWithheld(self._number, call.group, call.is_withheld, call.reason))

    # Final checks

    def finish(self) -> None:
        """After the last event, compare the replayed task and its rounds with what the chain reports.

        Also appends a round that is still open to ``rounds``, and adds a "not checked" note for each round
        whose outcome would change if the endpoint hid attestations.

        Raises:
            MismatchError: The state differs, or the task spec or an artifact is invalid.
        """
        self._read_spec()
        if self.open_round is not None:
            self.rounds.append(self.open_round.finish())
        for number, view in enumerate(self.rounds, start=1):
            shown = self._facts.rounds[number]
            self._compare.assert_fields_equal(
                "Lens.roundOf.is_voided", view.is_voided, shown.is_voided, number
            )
        for number in self.unconfirmed_rounds:
            other = "rejected this model" if self.rounds[number - 1].phase is Phase.FINAL else "made it final"
            self._compare.note_unchecked(
                f"round {number}: whether the endpoint hides attestations: those that are missing or not "
                f"proven could have {other}. Do not rely on a single endpoint"
            )
        self._compare.assert_fields_equal("Lens.taskOf", self.view, self._facts.view)

    def expected_views(self) -> dict[ViewCall, object]:
        """Return the reward points that the Rounds contract must report: per group of nodes, and in total.

        Each key is a call of a read-only Solidity function (a *view*). Its value is the result that the call
        must have, as recomputed from the chain's events.
        """
        points = {
            ViewCall("Rounds", "pointsOf", (self._number, g)): self.points[g] for g in self._registry.owners
        }
        return {**points, ViewCall("Rounds", "earnedOf", (self._number,)): self.earned}

    # Steps

    def _require_open(self, number: int) -> RoundChecks:
        if self.open_round is None:
            raise build_mismatch("the request", expected="in the events", found=None, round_number=number)
        return self.open_round

    def _is_idle(self) -> bool:
        return self._log.now_unix_s > self._idle_since_unix_s + MAX_IDLE_S + self.view.terms.longest_round_s

    def _abort(self) -> None:
        if self.open_round is not None:
            self.open_round.abort(self.view.parent_digest)
            self._close(self.open_round)

    def _close(self, checks: RoundChecks) -> None:
        closed = checks.finish()
        self.open_round = None
        self.rounds.append(closed)
        if checks.depends_on_missing_attestations:
            self.unconfirmed_rounds.append(len(self.rounds))
        self._credit(closed, 1)
        self.view = replace(self.view, rounds_closed=len(self.rounds))
        if closed.phase is Phase.FINAL:
            self.view = replace(self.view, parent_digest=closed.aggregate_digest)
        if closed.phase is not Phase.ABORTED:
            self.view = replace(
                self.view,
                rounds_played=self.view.rounds_played + 1,
                stagnant_rounds=self.view.stagnant_rounds + 1 if checks.is_stagnant else 0,
            )
            self._aborts_in_a_row, self._idle_since_unix_s = 0, closed.closed_unix_s
        if self.view.is_cancelled or self.view.rounds_played == self.view.terms.rounds:
            self._end()
        elif self.view.terms.stops_early(self.view.stagnant_rounds):
            self.paid_rounds = self.view.rounds_played
            self._log.expect(TaskStoppedEarly(self._number))
            self._end()

    def _credit(self, view: RoundView, sign: int) -> None:
        for result in view.results:
            self._balances[self._registry.node(result.node).group] += sign * result.points

    def _set_paused(self, is_paused: bool) -> None:
        self.view = replace(self.view, is_paused=is_paused)
        self._log.expect(TaskPauseChanged(self._number, is_paused))

    def _end(self) -> None:
        self.view = replace(self.view, ended_unix_s=self._log.now_unix_s)
        self._log.expect(TaskEnded(self._number, self.view.ended_unix_s))
