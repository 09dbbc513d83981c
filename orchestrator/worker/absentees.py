"""Ends a phase early if it waits only for networks that cannot work, and enough others remain."""

import logging
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

from collegium.common.system.clock import has_elapsed
from contracts.api.lifecycle import AbsenceCause, NetworkTask, lacks_hospitals
from contracts.protocol import settlement
from contracts.protocol.phase import Phase
from contracts.protocol.terms import Terms
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import is_retry_due
from orchestrator.chain.ports import AnnounceEarlyEnd, EndPhaseEarly
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import RoundState, TaskState
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.governance.members.tables import Contact
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.rounds.tables import AbsenceNote
from orchestrator.tasks.lifecycle import load_reports
from orchestrator.worker.reconciler.rules import PlannedCall
from orchestrator.worker.reconciler.service import queue_call
from orchestrator.worker.waits import HOSPITAL_PHASES, RoundPrerequisites

MIN_ABSENCE_S = 25
"""The minimum absence of a network before an early end is announced.

Noticing that a node is off takes up to 32 s more. Flower's heartbeats are up to 22.5 s apart. If the hub's
own link fails, all nodes thus go offline first. It also takes three of a node's reports in a row.
"""
RECOVERY_S = 60
"""Time for the nodes to reconnect and report again after an outage of the hub or the chain."""
MAX_REPORT_AGE_S = 600
"""A node repeats an unchanged report every five minutes."""
_INTERVAL_S = 1
_OUTAGE_S = 30
"""A longer gap between two checks means that the worker or the chain was down."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class _Absence:
    reason: AbsenceCause
    since_unix_s: int


@dataclass
class AbsenteeTracker:
    """Tracks which networks cannot work on a task, and queues the calls that let its rounds go on.

    An absence lasts across phases and rounds, so only the first of them waits for `MIN_ABSENCE_S`. A
    network that is slow, or whose job has failed and is being retried, is not absent.

    Args:
        database: Holds the projection, the networks' reports and the outbox.
        clock: Time source.
        get_readiness: Returns which nodes are online, or None while that has not been checked.
    """

    database: Database
    clock: WallClock
    get_readiness: Callable[[], RoundPrerequisites | None]
    _checked_unix_s: int = 0
    _outage_unix_s: int = 0
    _absences: dict[int, dict[str, _Absence]] = field(default_factory=dict)
    """By task and node."""

    def run_once(self) -> None:
        """Update the absences, and announce, then queue, the end of each phase that waits for nobody else."""
        now_unix_s, last, readiness = self.clock.now_unix_s(), self._checked_unix_s, self.get_readiness()
        if readiness is None or not has_elapsed(_INTERVAL_S, last, now_unix_s):
            return
        self._checked_unix_s = now_unix_s
        is_cut_off = not readiness.has_coordinator or (readiness.online is not None and not readiness.online)
        if is_cut_off or has_elapsed(_OUTAGE_S, last, now_unix_s):
            self._outage_unix_s = now_unix_s
        if not has_elapsed(RECOVERY_S, self._outage_unix_s, now_unix_s):
            self._absences.clear()
            return
        with self.database.read() as unit:
            stalled = list(self._find_stalled(unit, readiness, now_unix_s))
        for state in stalled:
            self._end_phase(state, now_unix_s)

    def _find_stalled(
        self, unit: UnitOfWork, readiness: RoundPrerequisites, now_unix_s: int
    ) -> Iterator[RoundState]:
        chain = unit[ProjectionRepository]
        for task in chain.tasks():
            state = chain.round(task.task, task.rounds_requested) if task.has_open_round else None
            if state is None or len(state.seats) <= task.terms.min_seats:
                continue
            known = self._absences.get(task.task, {})
            absences = self._absences[task.task] = {
                node: _Absence(reason, known[node].since_unix_s if node in known else now_unix_s)
                for node, reason in _find_absent(unit, task, state, readiness, now_unix_s)
            }
            if now_unix_s < state.earliest_end_unix_s:
                continue
            if _awaits_only_absent(state, absences, now_unix_s) and _should_go_on(unit, task, state):
                sent = unit[OutboxRepository].by_key(_plan(state).key)
                if sent is None or is_retry_due(sent, now_unix_s):
                    yield state

    def _end_phase(self, state: RoundState, now_unix_s: int) -> None:
        awaited = state.awaited
        with self.database.write() as unit:
            queue_call(unit, _plan(state), now_unix_s)
            # The phase may end before the coordinator's first report.
            for node in awaited:
                absence = self._absences[state.task][node]
                unit.merge(AbsenceNote(state.task, state.round, state.phase, node, **vars(absence)))
        logger.warning(
            "round %d of task %d %s phase %s without %s",
            *(state.round, state.task, "ends" if state.earliest_end_unix_s else "will end"),
            *(state.phase.label, ", ".join(awaited)),
        )


def _plan(state: RoundState) -> PlannedCall:
    name, call = ("end_early", EndPhaseEarly) if state.earliest_end_unix_s else ("announce", AnnounceEarlyEnd)
    key = f"{name}:{state.task}:{state.round}:{state.context}:{state.phase.label}"
    return PlannedCall(key, call(state.task, state.round, state.phase), state.round)


def _find_absent(
    unit: UnitOfWork, task: TaskState, state: RoundState, readiness: RoundPrerequisites, now_unix_s: int
) -> Iterator[tuple[str, AbsenceCause]]:
    reports = load_reports(unit, task.terms.spec_digest, task.task)
    for node in state.seats:
        if not readiness.is_online(node):
            yield node, "not_connected"
        elif node not in task.approved:
            yield node, "not_approved"
        elif node in reports and lacks_hospitals(NetworkTask.model_validate(reports[node].report)):
            contact = unit.get(Contact, node)
            if contact is not None and now_unix_s < contact.last_contact_unix_s + MAX_REPORT_AGE_S:
                yield node, "hospitals_unavailable"


def _awaits_only_absent(state: RoundState, absences: Mapping[str, _Absence], now_unix_s: int) -> bool:
    absent = {
        node
        for node, each in absences.items()
        if has_elapsed(MIN_ABSENCE_S, each.since_unix_s, now_unix_s)
        # A connected node reveals its vote even without its hospitals, or after a revocation.
        if state.phase in HOSPITAL_PHASES or each.reason == "not_connected"
    }
    # The hub opens the proposals itself.
    awaited = () if state.phase is Phase.OPENING else state.awaited
    return bool(awaited) and absent.issuperset(awaited)


def _should_go_on(unit: UnitOfWork, task: TaskState, state: RoundState) -> bool:
    before = unit[ProjectionRepository].round(task.task, state.round - 1)
    # If the others could not decide a round, more attempts would use up their privacy budgets within minutes.
    if before and before.ended_early and before.phase is Phase.ABORTED and before.submitters(Phase.REVEALING):
        return False
    return task.task not in unit[AggregateRepository].forged_rounds and _can_end_early(state, task.terms)


def _can_end_early(state: RoundState, terms: Terms) -> bool:
    """Return whether the contract would agree: `min_seats` remain, and the round would not be aborted."""
    seats, proposers, voters = len(state.seats), len(state.proposers), len(state.voters)
    submitted = len(state.submitters(state.phase))
    absent = (proposers if state.phase is Phase.TRAINING else voters) - submitted
    if seats - absent < terms.min_seats:
        return False
    if state.phase is Phase.TRAINING:
        return submitted >= settlement.proposal_quorum(proposers, seats)
    if state.phase is Phase.ATTESTING:
        attested = [(each.aggregate_digest, each.score_micronats) for each in state.attestations]
        return settlement.decide_outcome(attested, voters)[0] is not Phase.ABORTED
    if state.phase is Phase.REVEALING:
        reveals = {each.node: each.scores_micronats for each in state.votes if each.scores_micronats}
        opened = state.submitters(Phase.OPENING)
        tallies = settlement.tally(opened, state.voters, reveals, terms.tolerance_micronats)
        if settlement.phase_after_tally(tallies, proposers, seats) is Phase.ABORTED:
            return False
    return settlement.is_majority(submitted, voters)
