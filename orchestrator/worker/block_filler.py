"""Keeps tasks going on chains that add blocks only for transactions.

A round's seed is the hash of the block after its request. And an endpoint without a pending block sees a
deadline pass only in a later block.
"""

from dataclasses import dataclass, field

from collegium.common.system.clock import has_elapsed
from contracts.api.ledger import IntentStatus
from contracts.protocol.phase import Phase
from orchestrator.chain import ports as chain
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.worker.reconciler.rules import PlannedCall
from orchestrator.worker.reconciler.service import queue_call

IDLE_S = 15
"""A chain without a block for this long is idle. Ethereum adds one every 12 seconds."""
_TIMED_CALLS = (chain.RequestRound, chain.EndPhaseEarly, chain.Expire, chain.Claim, chain.Refund)
"""The hub's calls that the contracts refuse before a certain time."""


@dataclass
class BlockFiller:
    """Queues a call without effect if a task waits for a block of an idle chain; at most one per block."""

    database: Database
    clock: WallClock
    _head: chain.Block | None = field(default=None, init=False)
    _seen_unix_s: int = field(default=0, init=False)

    def run_once(self) -> None:
        """Note when the last indexed block changes, and queue the call if it is due."""
        now_unix_s = self.clock.now_unix_s()
        with self.database.read() as unit:
            if (head := unit[ProjectionRepository].last_block()) != self._head:
                self._head, self._seen_unix_s = head, now_unix_s
            if head is None or not has_elapsed(IDLE_S, self._seen_unix_s, now_unix_s):
                return
            outbox, key = unit[OutboxRepository], f"fill:{head.hash}"
            # Any other call brings a block too.
            if outbox.queued() or outbox.open_slots() or outbox.by_key(key):
                return
            if not (
                _has_waiting_round(unit, head, now_unix_s)
                or outbox.has_calls_since(_TIMED_CALLS, IntentStatus.REFUSED, self._seen_unix_s)
            ):
                return
        with self.database.write() as unit:
            queue_call(unit, PlannedCall(key, chain.FillBlock()), now_unix_s)


def _has_waiting_round(unit: UnitOfWork, head: chain.Block, now_unix_s: int) -> bool:
    projection = unit[ProjectionRepository]
    rounds = (
        projection.round(each.task, each.rounds_requested)
        for each in projection.tasks()
        if each.has_open_round
    )
    return any(
        head.timestamp_unix_s <= state.deadline_unix_s
        and (state.phase is Phase.REQUESTED or state.deadline_unix_s < now_unix_s)
        for state in filter(None, rounds)
    )
