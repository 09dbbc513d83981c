"""Finds what keeps each task from making progress, and stores since when.

Only the worker sees all causes: the projection, the networks' reports, the SuperLink and the chain's health.
"""

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field

from sqlalchemy import select

from collegium.common.system.clock import has_elapsed
from contracts.api.lifecycle import (
    AbsenceCause,
    NetworkTask,
    Party,
    TaskPart,
    WaitCause,
    find_own_cause,
    find_reported_cause,
)
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import NodeState, RoundState, TaskState
from orchestrator.chain.rpc_health.assessment import split_by_severity
from orchestrator.chain.rpc_health.tables import load_endpoint_health
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.rounds.absences import load_absence_notes
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.rounds.flower.tables import list_round_runs
from orchestrator.tasks.alerts import AlertRepository
from orchestrator.tasks.lifecycle import (
    build_wait,
    list_undecided,
    list_without_chain,
    load_parts,
    load_reports,
)
from orchestrator.tasks.tables import WaitRecord

INTERVAL_S = 2
OVERDUE_S = 45
"""Time limit for the next step of the hub or the chain."""
HOSPITAL_PHASES = (Phase.TRAINING, Phase.COMMITTING, Phase.ATTESTING)
"""The phases in which a node needs its hospitals."""

_REPORTED_CAUSES: dict[AbsenceCause, WaitCause | None] = {
    "no_reply": None,
    "not_connected": "not_connected",
    "hospitals_unavailable": "too_few_hospitals",
    "policy_refused": "policy_refused",
    "not_approved": "refused",
    "refused": "refused",
    "too_late": "overdue",
}
"""A task's waits reach other networks' hospitals, so they give only the general cause of an absence."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class RoundPrerequisites:
    """The hub's off-chain prerequisites for a round. `online` is None if every node counts as such."""

    has_gas: bool = True
    has_coordinator: bool = True
    online: Collection[str] | None = None

    def is_online(self, node: str) -> bool:
        """Return whether a node is connected to the hub."""
        return self.online is None or node in self.online


@dataclass(frozen=True)
class _Found:
    """A wait. Without `since_unix_s`, it dates from when the worker first saw it."""

    party: Party
    cause: WaitCause
    node: str = ""
    since_unix_s: int | None = None


@dataclass
class WaitTracker:
    """Keeps the stored waits current, and emits `task.waiting` and `task.stuck`.

    Args:
        database: Holds the projection, the reports and the waits.
        clock: Time source.
        stuck_after_s: Age at which a wait is announced as stuck.
        get_readiness: Returns the hub's readiness, or None while it has not been checked.
    """

    database: Database
    clock: WallClock
    stuck_after_s: int
    get_readiness: Callable[[], RoundPrerequisites | None] = RoundPrerequisites
    _checked_unix_s: int | None = None
    _idle: dict[int, tuple[int, int]] = field(default_factory=dict)
    """For each task whose next step is the hub's or the chain's: its last block, and since when."""

    def run_once(self, seats: Mapping[int, Collection[str]]) -> None:
        """Update the stored waits, at most every `INTERVAL_S`.

        Args:
            seats: For each task that could request a round, the nodes that the chain would accept.
        """
        now_unix_s, last = self.clock.now_unix_s(), self._checked_unix_s
        is_due = last is None or has_elapsed(INTERVAL_S, last, now_unix_s)
        if not is_due or (readiness := self.get_readiness()) is None:
            return
        self._checked_unix_s = now_unix_s
        with self.database.read() as unit:
            known = {each.key: each for each in unit.scalars(select(WaitRecord))}
            current = {each.key: each for each in self._find_all(unit, readiness, seats, known, now_unix_s)}
            if current.keys() == known.keys() and not self._list_stuck(known.values(), now_unix_s):
                return
        with self.database.write() as unit:
            stored = {each.key: each for each in unit.scalars(select(WaitRecord))}
            for key in stored.keys() - current.keys():
                unit.delete(stored[key])
            waits = [stored.get(key, each) for key, each in current.items()]
            unit.add_all(waits)
            for task in sorted({key[0] for key in stored.keys() ^ current.keys()}):
                facts = {"waits": sum(each.task == task for each in waits)}
                unit[StreamRepository].append(Announcement("task.waiting", task, facts=facts), now_unix_s)
            for record in self._list_stuck(waits, now_unix_s):
                record.is_announced = True
                wait = build_wait(record, unit[NameRepository].names())
                logger.warning("task %d is stuck: %s", record.task, wait.describe())
                event = Announcement("task.stuck", record.task, facts=wait.model_dump())
                unit[StreamRepository].append(event, now_unix_s)

    def _list_stuck(self, records: Collection[WaitRecord], now_unix_s: int) -> list[WaitRecord]:
        fresh = (each for each in records if not each.is_announced)
        return [each for each in fresh if build_wait(each, {}).is_stuck(now_unix_s, self.stuck_after_s)]

    def _find_all(
        self,
        unit: UnitOfWork,
        readiness: RoundPrerequisites,
        seats: Mapping[int, Collection[str]],
        known: Mapping[tuple[int, str, str, str], WaitRecord],
        now_unix_s: int,
    ) -> Iterator[WaitRecord]:
        chain = unit[ProjectionRepository]
        chain.preload()
        tasks = [task for task in chain.tasks() if not task.is_over]
        if not tasks:
            return
        rounds = {each.task: each for each in chain.open_rounds()}
        is_chain_down = bool(split_by_severity(load_endpoint_health(unit))[0])
        for task in tasks:
            state = rounds.get(task.task)
            found = [_Found("chain", "not_connected")] if is_chain_down else []
            found += _find_waits(unit, task, state, readiness, seats.get(task.task), now_unix_s)
            is_networks_turn = state and state.awaited and now_unix_s <= state.deadline_unix_s
            if is_chain_down or is_networks_turn or (found and state is None):
                self._idle.pop(task.task, None)
            else:
                found += self._find_overdue(task, state, known, now_unix_s)
            for each in found:
                yield WaitRecord(
                    task.task, each.party, each.node, each.cause, each.since_unix_s or now_unix_s
                )

    def _find_overdue(
        self,
        task: TaskState,
        state: RoundState | None,
        known: Mapping[tuple[int, str, str, str], WaitRecord],
        now_unix_s: int,
    ) -> Iterator[_Found]:
        """Yield a wait if a step that the hub or the chain should take by itself has not happened."""
        party: Party = "chain" if state and state.phase is Phase.REQUESTED else "hub"
        block = max(task.changed_block, state.changed_block if state else 0)
        if task.task not in self._idle and (earlier := known.get((task.task, party, "", "overdue"))):
            self._idle[task.task] = block, earlier.since_unix_s
        if self._idle.get(task.task, (None,))[0] != block:
            self._idle[task.task] = block, now_unix_s
        since_unix_s = self._idle[task.task][1]
        if now_unix_s >= since_unix_s + OVERDUE_S:
            yield _Found(party, "overdue", since_unix_s=since_unix_s)


def _find_waits(
    unit: UnitOfWork,
    task: TaskState,
    state: RoundState | None,
    readiness: RoundPrerequisites,
    seats: Collection[str] | None,
    now_unix_s: int,
) -> Iterator[_Found]:
    if task.task in unit[AggregateRepository].forged_rounds:
        yield _Found("council", "decision")
        return
    if alert := unit[AlertRepository].find_hold(task):
        yield _Found("hub", alert.cause)
        return
    if task.pause_cause and state is None:
        yield _Found("council", task.pause_cause)
        return
    if not readiness.has_coordinator:
        yield _Found("hub", "no_coordinator")
    if not readiness.has_gas:
        yield _Found("hub", "no_gas")
    if state is not None:
        yield from _find_round_waits(unit, task, state, readiness)
        return
    if now_unix_s < task.terms.not_before_unix_s:
        yield _Found("council", "scheduled")
    yield from _find_missing_seats(unit, task, readiness, seats, now_unix_s)


def _find_round_waits(
    unit: UnitOfWork, task: TaskState, state: RoundState, readiness: RoundPrerequisites
) -> Iterator[_Found]:
    """Yield why the networks that the current phase waits for are not working."""
    if not (awaited := state.awaited):
        return
    runs = list_round_runs(unit, state.task, state.round)
    ended = [run for run in runs if run.status != "submitting"]
    if ended and ended[-1].status in ("failed", "lost"):
        yield _Found("hub", "failed")
    notes = load_absence_notes(unit, state.task, state.round, state.round)
    reasons = {note.node: note.reason for note in notes if note.phase == state.phase}
    reports = load_reports(unit, task.terms.spec_digest, task.task) if state.phase in HOSPITAL_PHASES else {}
    for node in awaited:
        cause: WaitCause | None = None if readiness.is_online(node) else "not_connected"
        if cause is None and node in reports:
            cause = find_reported_cause(NetworkTask.model_validate(reports[node].report))
        if cause is None and node in reasons:
            cause = _REPORTED_CAUSES.get(reasons[node], "failed")
        if cause is not None:
            yield _Found("network", cause, node)


def _find_missing_seats(
    unit: UnitOfWork,
    task: TaskState,
    readiness: RoundPrerequisites,
    seats: Collection[str] | None,
    now_unix_s: int,
) -> Iterator[_Found]:
    """Yield why the networks that the next round waits for cannot take part in it."""
    nodes = {each.node: each for each in unit[ProjectionRepository].nodes() if each.admitted}
    signed = [nodes[node] for node in task.approved if node in nodes]
    causes = {
        each.node: _find_signed_cause(task, each, nodes, readiness, seats, now_unix_s) for each in signed
    }
    for node in causes.keys() & list_without_chain(unit, task):
        causes[node] = causes[node] or "failed"
    able = {each.group for each in signed if causes[each.node] is None}
    has_enough = len(able) >= task.terms.min_seats
    awaited = list_undecided(unit, task, now_unix_s) if has_enough else load_parts(unit, task)
    parts = {each.node: each for each in awaited if each.node and nodes[each.node].group not in able}
    willing = {nodes[node].group for node, part in parts.items() if _find_refusal(part) is None}
    is_impossible = len(able) + len(willing) < task.terms.min_seats
    if is_impossible:
        yield _Found("council", "too_few_networks")
    for node, part in parts.items():
        if refusal := _find_refusal(part):
            if is_impossible:
                yield _Found("network", refusal, node)
        elif part.state == "offered":
            yield _Found("network", "decision", node)
        elif cause := causes.get(node):
            yield _Found("network", cause, node)
        elif not readiness.is_online(node):
            yield _Found("network", "not_connected", node)
        else:
            yield _Found("network", _find_unsigned_cause(part), node)


def _find_refusal(part: TaskPart) -> WaitCause | None:
    """Return whose refusal keeps a network out of a task: its operator's, or its hospitals'."""
    if part.state == "refused":
        return "refused"
    return "hospitals_refused" if find_own_cause(part.waits) == "hospitals_refused" else None


def _find_signed_cause(
    task: TaskState,
    node: NodeState,
    nodes: Mapping[str, NodeState],
    readiness: RoundPrerequisites,
    seats: Collection[str] | None,
    now_unix_s: int,
) -> WaitCause | None:
    if task.is_in_notice_period(node.admitted_unix_s, now_unix_s):
        return "notice_period"
    if not readiness.is_online(node.node):
        return "not_connected"
    if task.terms.has_money and seats is not None:
        has_seat = any(each in nodes and nodes[each].group == node.group for each in seats)
        return None if has_seat else "no_collateral"
    return None


def _find_unsigned_cause(part: TaskPart) -> WaitCause:
    """Return why a network whose operator has approved has no approval on chain."""
    if cause := find_own_cause(part.waits):
        return cause
    is_signing = any((each.party, each.cause) == ("network", "working") for each in part.waits)
    states = {each.state for each in part.parts or ()} - {"refused"}
    is_ready = states == {"ready"} and not any(each.party == "hospital" for each in part.waits)
    return "working" if is_signing or is_ready else "hospitals_not_ready"
