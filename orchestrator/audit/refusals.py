"""Writes refusals: the first of a kind as a row of the audit log, those that follow as a count.

What is the same is decided by who asked for what and why it was refused, and for callers that the hub knows
also by task, round and node. So much of one account is told apart in a window, however many tokens it has;
after that only what and why. Whoever is refused without end costs this process one transaction a second.
"""

import hashlib
import json
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from sqlalchemy import select

from contracts.audit.log import AuditEntry
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import RefusalCount
from orchestrator.common.clock import Clock
from orchestrator.database import Database, UnitOfWork

WINDOW_S = 3600
"""How long repetitions are counted before a row tells how many there were."""

MAX_DISTINCT_REFUSALS = 100
"""Refusals of one account in a window whose name, task, round and node are told apart."""

_WRITE_EVERY_S = 1.0
_MAX_REMEMBERED = 1000
_MAX_BATCH_SIZE = 500


@dataclass(frozen=True)
class _Waiting:
    """Refusals of a kind that are still to be written: the first of them, and what is the same in all."""

    entry: AuditEntry
    shared: AuditEntry
    account: str
    count: int


@dataclass
class RefusalLog:
    """Refusals of one process."""

    database: Database
    clock: Clock
    monotonic_s: Callable[[], float] = time.monotonic
    _waiting: dict[str, _Waiting] = field(default_factory=dict)
    """By kind; those that were written lately count from 0."""
    _kinds: Counter[str] = field(default_factory=Counter)
    """How many of them each account has caused."""
    _forget_s: float = 0.0
    """When all kinds are new again, as they are in the records after their window."""
    _write_again_s: float = 0.0
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def record(self, entry: AuditEntry, account: str | None) -> None:
        """Record a refusal: the first of its kind at once, the others together, a second later or more.

        So are those of an account that finds more and more kinds. ``account`` None: of strangers, whose
        refusals are not told apart by task, round and node.

        Raises:
            DatabaseUnavailableError: it and those that waited are not recorded.
        """
        shared = without_subject(entry) if account is None else entry
        account = account or entry.principal
        kind = hash_refusal_kind(shared)
        with self._lock:
            known = self._waiting.get(kind)
            if known is None or known.count == 0:
                self._waiting[kind] = _Waiting(entry, shared, account, 1)
            else:
                self._waiting[kind] = replace(known, count=known.count + 1)
            self._kinds[account] += known is None
            is_urgent = known is None and self._kinds[account] <= MAX_DISTINCT_REFUSALS
            if not is_urgent and self.monotonic_s() < self._write_again_s:
                return
        self.flush()

    def flush(self) -> None:
        """Write what waits. Raises DatabaseUnavailableError."""
        with self._lock:
            due = [each for each in self._waiting.values() if each.count]
            now_s = self.monotonic_s()
            if len(self._waiting) >= _MAX_REMEMBERED or now_s >= self._forget_s:
                self._waiting.clear()
                self._kinds.clear()
                self._forget_s = now_s + WINDOW_S
            self._waiting = {kind: replace(each, count=0) for kind, each in self._waiting.items()}
            self._write_again_s = now_s + _WRITE_EVERY_S
        if due:
            with self.database.write() as unit:
                for each in due:
                    _count(unit, each, self.clock.now_unix_s())


def write_counts(database: Database, now_unix_s: int) -> None:
    """Write a row for each kind whose window is over and that was refused again in it."""
    is_over = RefusalCount.since_unix_s <= now_unix_s - WINDOW_S
    over = select(RefusalCount).where(is_over).order_by(RefusalCount.since_unix_s, RefusalCount.kind)
    with database.read() as unit:
        if unit.scalar(over.limit(1)) is None:
            return
    with database.write() as unit:
        for counted in unit.scalars(over.limit(_MAX_BATCH_SIZE)).all():
            unit.delete(counted)
            if counted.more:
                first = AuditEntry.model_validate(counted.entry)
                reason = f"{first.reason}, {counted.more} more times"
                summary = {"time_unix_s": now_unix_s, "reason": reason, "body_digest": None}
                unit[AuditRepository].append(first.model_copy(update=summary))


def _count(unit: UnitOfWork, refused: _Waiting, now_unix_s: int) -> None:
    shared, account = refused.shared, refused.account
    counted = unit.get(RefusalCount, hash_refusal_kind(shared))
    if counted is None and unit.count(RefusalCount, RefusalCount.account == account) >= MAX_DISTINCT_REFUSALS:
        shared = without_subject(shared).model_copy(update={"principal": account})
        counted = unit.get(RefusalCount, hash_refusal_kind(shared))
    if counted is None:
        unit[AuditRepository].append(refused.entry)
        unit.add(
            RefusalCount(
                hash_refusal_kind(shared), account, shared.model_dump(), refused.count - 1, now_unix_s
            )
        )
    else:
        counted.more += refused.count


def without_subject(entry: AuditEntry) -> AuditEntry:
    """The entry without what it was about."""
    return entry.model_copy(update={"task": None, "round": None, "node": None})


def hash_refusal_kind(entry: AuditEntry) -> str:
    """What all refusals of a kind have in common, in 64 characters."""
    fields = (
        *(entry.principal, entry.role, entry.operation, entry.reason),
        *(entry.task, entry.round, entry.node),
    )
    return hashlib.sha256(json.dumps(fields).encode()).hexdigest()
