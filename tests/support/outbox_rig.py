"""A database, an in-memory chain, and outbox processors that can be killed around any operation."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from collegium.common.chain.transactions import FeeEstimate, Fees, SignedTransaction
from contracts.protocol.governance_actions import CreateTask
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import Intent
from orchestrator.chain.outbox.service import OutboxProcessor, enqueue
from orchestrator.chain.ports import Call, ExecuteAction, OutboxRules, Receipt, SignedBatch
from orchestrator.database import Database, SqlDatabase, UnitOfWork
from tests.support.chain_double import ChainDouble, LaneDouble
from tests.support.orchestrator_double_rig import ClockDouble
from tests.support.orchestrator_rig import signed_action, task_terms

MAX_STEPS = 100
CONFIRMATIONS = 3
STUCK_AFTER_S = 20
MAX_FEE_WEI = 10_000
RULES = OutboxRules(CONFIRMATIONS, STUCK_AFTER_S, MAX_FEE_WEI)


class Killed(BaseException):
    """Simulates the death of the process."""


@dataclass
class KillSwitch:
    """Counts steps, and kills the process at step ``kill_at``."""

    kill_at: int | None = None
    steps: int = 0

    def step(self) -> None:
        """Count a step, and raise ``Killed`` if it is the chosen one."""
        self.steps += 1
        if self.steps == self.kill_at:
            raise Killed


@dataclass(frozen=True)
class KillableLane:
    """A lane whose process can be killed before and after each operation."""

    lane: LaneDouble
    kill_switch: KillSwitch

    @property
    def sender(self) -> str:
        return self.lane.sender

    def next_nonce(self) -> int:
        return self.lane.next_nonce()

    def nonce_at(self, block_number: int) -> int:
        return self.lane.nonce_at(block_number)

    def has_transaction(self, transaction_hash: str) -> bool:
        return self.lane.has_transaction(transaction_hash)

    def estimate_fees(self) -> FeeEstimate:
        return self.lane.estimate_fees()

    def sign_replacement(self, transaction: SignedTransaction, fees: Fees) -> SignedTransaction:
        return self.lane.sign_replacement(transaction, fees)

    def sign_batch(self, calls: Sequence[Call], nonce: int) -> SignedBatch:
        self.kill_switch.step()
        signed = self.lane.sign_batch(calls, nonce)
        self.kill_switch.step()
        return signed

    def broadcast(self, transaction: SignedTransaction) -> None:
        self.kill_switch.step()
        self.lane.broadcast(transaction)
        self.kill_switch.step()

    def receipt(self, transaction_hash: str) -> Receipt | None:
        self.kill_switch.step()
        found = self.lane.receipt(transaction_hash)
        self.kill_switch.step()
        return found


@dataclass(frozen=True)
class KillableDatabase:
    """A database whose process can be killed before and after each commit."""

    database: Database
    kill_switch: KillSwitch

    @contextmanager
    def read(self) -> Iterator[UnitOfWork]:
        with self.database.read() as unit:
            yield unit

    @contextmanager
    def write(self) -> Iterator[UnitOfWork]:
        with self.database.write() as unit:
            yield unit
            self.kill_switch.step()
        self.kill_switch.step()


@dataclass
class OutboxRig:
    """A database and a chain that outlive the outbox processors."""

    database: SqlDatabase
    chain: ChainDouble = field(default_factory=ChainDouble)
    clock: ClockDouble = field(default_factory=ClockDouble)

    def queue(self, key: str, call: Call) -> Intent:
        with self.database.write() as unit:
            return enqueue(unit, key, call, self.clock.unix_s)

    def processor(self, kill_switch: KillSwitch | None = None) -> OutboxProcessor:
        """Return a newly started outbox processor."""
        used = kill_switch or KillSwitch()
        database, lane = KillableDatabase(self.database, used), KillableLane(LaneDouble(self.chain), used)
        return OutboxProcessor(database, lane, self.chain, self.clock, RULES)

    def intents(self) -> list[Intent]:
        with self.database.read() as unit:
            page = unit[OutboxRepository].newest_before(100, 100, status=None, task=None)
        return list(reversed(page.items))

    def settle(self, processor: OutboxProcessor) -> None:
        """Run until every intent is mined or refused."""
        self._work_until(processor, self._is_settled)

    def finish(self, processor: OutboxProcessor) -> None:
        """Run until every intent is final."""
        self._work_until(processor, lambda: all(intent.is_final for intent in self.intents()))

    def transactions(self, intent: Intent) -> tuple[SignedTransaction, ...]:
        assert intent.sender is not None
        assert intent.nonce is not None
        with self.database.read() as unit:
            return unit[OutboxRepository].list_transactions(intent.sender, intent.nonce)

    def _is_settled(self) -> bool:
        with self.database.read() as unit:
            return not unit[OutboxRepository].queued() and not unit[OutboxRepository].open_slots()

    def _work_until(self, processor: OutboxProcessor, is_done: Callable[[], bool]) -> None:
        for _ in range(MAX_STEPS):
            if is_done():
                return
            processor.run_once()
            self.chain.mine()
            self.clock.unix_s += 1
        raise AssertionError("the outbox did not settle")


def effects(rig: OutboxRig, kind: type) -> int:
    return sum(isinstance(event, kind) for event in rig.chain.all_events)


def create_task(salt: int = 0) -> ExecuteAction:
    return ExecuteAction(signed_action(CreateTask(terms=task_terms()), salt))


def queue_two(rig: OutboxRig) -> None:
    rig.queue("create_task:x", create_task(0))
    rig.queue("create_task:y", create_task(1))
