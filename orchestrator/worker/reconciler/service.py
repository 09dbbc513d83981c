"""Queues the contract calls and coordinator runs that are due for each task."""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field

from collegium.common.web.correlation import new_correlation_id
from contracts.protocol.phase import Phase
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import is_retry_due
from orchestrator.chain.ports import ChainReader, Claim
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import RoundState, TaskState
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.rounds.flower.coordinators import needs_coordinator
from orchestrator.rounds.flower.tables import FlowerRunRecord, list_round_runs
from orchestrator.tasks.alerts import AlertRepository
from orchestrator.tasks.lifecycle import list_undecided, list_without_chain
from orchestrator.worker.reconciler import rules as reconciler
from orchestrator.worker.reconciler.rules import PlannedCall


@dataclass(frozen=True)
class ReconcileResult:
    """The outcome of one pass: the coordinator runs to submit, and whether calls were queued."""

    runs: tuple[FlowerRunRecord, ...] = ()
    has_queued: bool = False


@dataclass(frozen=True)
class Reconciler:
    """Derives intents and coordinator runs from the projection.

    Args:
        database: Holds the projection and the outbox.
        reader: Checks on chain whether a round can be requested or advanced.
        clock: Time source.
        starts_coordinators: Whether this hub runs the round coordinators.
        treasury: The Treasury contract's address. Payments are made only for tasks that use it.
        can_run_round: Returns whether a task's round could run now. Requesting one that cannot would cost
            its nodes.
        seats: For each task that could request a round, the nodes that the chain accepted at the last check.
    """

    database: Database
    reader: ChainReader
    clock: WallClock
    starts_coordinators: bool
    treasury: str | None = None
    can_run_round: Callable[[TaskState], bool] | None = None
    seats: dict[int, tuple[str, ...]] = field(default_factory=dict)

    def run_once(self, unreviewed: Collection[int] = ()) -> ReconcileResult:
        """Schedule the contract calls and round coordinators that the tasks need to make progress.

        The calls are queued in the database, to be sent to the chain later. A Flower run is recorded for each
        round that needs a coordinator.

        Args:
            unreviewed: Tasks that get no further round yet, because they may have to pause.

        Returns:
            The new runs, which the caller must start, and whether any call was queued.

        Raises:
            ChainError: The chain is unavailable.
        """
        now_unix_s = self.clock.now_unix_s()
        with self.database.read() as unit:
            tasks, last = unit[ProjectionRepository].tasks(), unit[ProjectionRepository].last_block()
            startable = (each for each in tasks if each.may_open_rounds and each.approved)
            waiting = {each.task for each in startable if _awaits_networks(unit, each, now_unix_s)}
            waiting.update(unreviewed, (each.task for each in tasks if unit[AlertRepository].find_hold(each)))
        # Estimate the next block's time: an idle chain may produce no blocks, and a chain may be ahead of the
        # local clock.
        block_unix_s = max(now_unix_s, last.timestamp_unix_s if last else 0)
        due = {task.task for task in tasks if self._is_due(task, block_unix_s)} - waiting
        with self.database.read() as unit:
            if not any(self._plan(unit, tasks, due, block_unix_s)):
                return ReconcileResult()
        with self.database.write() as unit:
            if unit[ProjectionRepository].last_block() != last:
                return ReconcileResult()
            # Plan again under the write lock, because the API may have written in between.
            sends, rounds = self._plan(unit, tasks, due, block_unix_s)
            for send in sends:
                queue_call(unit, send, now_unix_s)
            runs = tuple(FlowerRunRecord(state.task, state.round, now_unix_s) for state in rounds)
            unit.add_all(runs)
        return ReconcileResult(runs, has_queued=bool(sends))

    def _is_due(self, task: TaskState, block_unix_s: int) -> bool:
        """Return whether the chain would accept the task's next request or advance."""
        if reconciler.may_request_round(task, block_unix_s):
            can_run_round = self.can_run_round is None or self.can_run_round(task)
            # Only the chain knows whose collateral is too low, which the task's waits report in any case.
            if can_run_round or task.terms.has_money:
                self.seats[task.task] = self.reader.seats(task.task)
            return can_run_round and len(self.seats[task.task]) >= task.terms.min_seats
        self.seats.pop(task.task, None)
        return task.has_open_round and self.reader.is_due(task.task)

    def _plan(
        self, unit: UnitOfWork, tasks: list[TaskState], due: set[int], block_unix_s: int
    ) -> tuple[list[PlannedCall], list[RoundState]]:
        """Return the calls to queue and the rounds that need a coordinator."""
        sends, rounds, now_unix_s = list[PlannedCall](), list[RoundState](), self.clock.now_unix_s()
        for task in tasks:
            state = (
                unit[ProjectionRepository].round(task.task, task.rounds_requested)
                if task.has_open_round
                else None
            )
            # Payments come before the request, so that fines count when the next seats are assigned.
            if task.terms.gate == self.treasury:
                sends += [
                    send
                    for send in reconciler.plan_payments(task, state, block_unix_s)
                    # Skip a claim while the group's pay is held: it would revert, and the retry backoff would
                    # delay it after the release.
                    if not (
                        isinstance(send.call, Claim)
                        and unit[ProjectionRepository].is_pay_held(send.call.group)
                    )
                ]
            if expiry := reconciler.plan_expiry(task, block_unix_s):
                sends.append(expiry)
            if task.task in unit[AggregateRepository].forged_rounds:
                # Not even an advance, which would record faults for the nodes that refuse the model.
                continue
            if task.task in due:
                sends.append(reconciler.plan_next_step(task, state))
            elif state is not None and state.phase is Phase.OPENING:
                sends += _held_openings(unit, state)
            if state is not None and self.starts_coordinators:
                runs = list_round_runs(unit, state.task, state.round)
                if needs_coordinator(state, runs, task.task in due, now_unix_s):
                    rounds.append(state)
        known = unit[OutboxRepository].by_keys([send.key for send in sends]) if sends else {}
        last = unit[ProjectionRepository].last_block()
        taken = {
            key
            for key, intent in known.items()
            if not (is_retry_due(intent, now_unix_s) or reconciler.was_misapplied(intent, last))
        }
        return [send for send in sends if send.key not in taken], rounds


def _awaits_networks(unit: UnitOfWork, task: TaskState, now_unix_s: int) -> bool:
    """Return whether the next round waits for decisions, or would abort because nodes lack the chain."""
    if list_undecided(unit, task, now_unix_s):
        return True
    if task.has_open_round or len(task.approved) < task.terms.min_seats:
        return False
    return len(set(task.approved) - list_without_chain(unit, task)) < task.terms.min_seats


def _held_openings(unit: UnitOfWork, state: RoundState) -> Iterator[PlannedCall]:
    # The same format as `message_key`. The Opening phase keeps the context of Training.
    prefix = f"proposal:{state.task}:{state.round}:{state.context}"
    held = unit[OutboxRepository].by_keys([f"{prefix}:{node}" for node in state.missing(Phase.OPENING)])
    return reconciler.plan_openings(state, (intent.call for intent in held.values()))


def queue_call(unit: UnitOfWork, send: PlannedCall, now_unix_s: int) -> None:
    """Add a call to the outbox, or queue it again if its key is known."""
    # No API request caused this call, so it starts a new correlation ID.
    known, identifier = unit[OutboxRepository].by_key(send.key), new_correlation_id()
    if known is None:
        unit[OutboxRepository].add(send.key, send.call, send.round, now_unix_s, identifier)
    else:
        unit[OutboxRepository].requeue(known, send.call, now_unix_s, identifier)
