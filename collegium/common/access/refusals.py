"""Deduplicates refusals in the audit log: the first of a kind gets a row, and repeats are counted.

A kind is the caller, operation and reason, plus the task, round and node for authenticated callers. Each
account gets a limited number of distinct kinds per window. A flood of refusals costs one transaction per
second.
"""

import hashlib
import json
import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from sqlalchemy import select

from collegium.common.access.audit_log import AuditLog, RefusalCount
from collegium.common.database.unit_of_work import Database, UnitOfWork
from collegium.common.web.audit_context import ANONYMOUS, AuditContext
from collegium.common.web.errors import ApiError
from contracts.audit.log import AuditEntry

logger = logging.getLogger(__name__)

WINDOW_S = 3600
"""The time for which repeats are counted before a summary row is written."""

MAX_DISTINCT_REFUSALS = 100
"""Distinct kinds per account and window. Beyond this, only operation and reason are distinguished."""

_WRITE_EVERY_S = 1.0
_MAX_REMEMBERED = 1000
_MAX_BATCH_SIZE = 500


@dataclass(frozen=True)
class _Waiting:
    """Unwritten refusals of one kind: the first entry, and the fields that all of them share."""

    entry: AuditEntry
    shared: AuditEntry
    account: str
    count: int


@dataclass
class RefusalLog:
    """Buffers one process's refusals and writes them in batches. Thread-safe."""

    database: Database
    now_unix_s: Callable[[], int]
    monotonic_s: Callable[[], float] = time.monotonic
    _waiting: dict[str, _Waiting] = field(default_factory=dict)
    """Keyed by kind. Kinds that were written recently stay here with a count of 0."""
    _kinds: Counter[str] = field(default_factory=Counter)
    """Number of distinct kinds per account."""
    _forget_s: float = 0.0
    """When the current window ends and all kinds count as new again."""
    _write_again_s: float = 0.0
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def record(self, context: AuditContext) -> None:
        """Buffer a refused request, and write the buffer if that is due."""
        if self.buffer(context):
            self.flush()

    def buffer(self, context: AuditContext) -> bool:
        """Remember a refused request without touching the database, and return whether `flush` is due.

        It is due for the first refusal of a kind (same caller, operation, reason and subject), up to a limit
        per account, and otherwise once a second. Refusals of unauthenticated clients are not distinguished by
        name, task, round or node.
        """
        entry = context.entry("refused", self.now_unix_s())
        shared, account = entry, context.account
        if context.is_anonymous:
            shared, account = without_subject(entry).model_copy(update={"principal": ANONYMOUS}), ANONYMOUS
        kind = hash_refusal_kind(shared)
        with self._lock:
            known = self._waiting.get(kind)
            if known is None or known.count == 0:
                self._waiting[kind] = _Waiting(entry, shared, account, 1)
            else:
                self._waiting[kind] = replace(known, count=known.count + 1)
            self._kinds[account] += known is None
            is_urgent = known is None and self._kinds[account] <= MAX_DISTINCT_REFUSALS
            return is_urgent or self.monotonic_s() >= self._write_again_s

    def flush(self) -> None:
        """Write the buffered refused requests to the database, as audit rows or as counts of repeats.

        If the write fails, they are lost. That is logged and not raised, so that a client still gets its
        refusal.
        """
        with self._lock:
            due = [each for each in self._waiting.values() if each.count]
            now_s = self.monotonic_s()
            if len(self._waiting) >= _MAX_REMEMBERED or now_s >= self._forget_s:
                self._waiting.clear()
                self._kinds.clear()
                self._forget_s = now_s + WINDOW_S
            self._waiting = {kind: replace(each, count=0) for kind, each in self._waiting.items()}
            self._write_again_s = now_s + _WRITE_EVERY_S
        if not due:
            return
        try:
            with self.database.write() as unit:
                for each in due:
                    _count(unit, each, self.now_unix_s())
        except ApiError as error:
            operations = ", ".join(sorted({each.entry.operation for each in due}))
            logger.error("a refusal of %s is not in the audit log: %s", operations, error)


def write_repeat_summaries(database: Database, now_unix_s: int) -> None:
    """Append an "N more times" audit row for each refused request that was repeated in a past window.

    Deletes the counters of those time windows. One call handles a limited batch.
    """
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
                unit[AuditLog].append(first.model_copy(update=summary))


def _count(unit: UnitOfWork, refused: _Waiting, now_unix_s: int) -> None:
    shared, account = refused.shared, refused.account
    counted = unit.get(RefusalCount, kind := hash_refusal_kind(shared))
    if counted is None and unit.count(RefusalCount, RefusalCount.account == account) >= MAX_DISTINCT_REFUSALS:
        shared = without_subject(shared).model_copy(update={"principal": account})
        counted = unit.get(RefusalCount, kind := hash_refusal_kind(shared))
    if counted is None:
        unit[AuditLog].append(refused.entry)
        unit.add(RefusalCount(kind, account, shared.model_dump(), refused.count - 1, now_unix_s))
    else:
        counted.more += refused.count


def without_subject(entry: AuditEntry) -> AuditEntry:
    """Return a copy of an audit entry with its task, round and node cleared."""
    return entry.model_copy(update={"task": None, "round": None, "node": None})


def hash_refusal_kind(entry: AuditEntry) -> str:
    """Return the key under which repeats of a refused request are counted together.

    It is the hex SHA-256 of the entry's principal, role, operation, reason, task, round and node.
    """
    fields = (
        *(entry.principal, entry.role, entry.operation, entry.reason),
        *(entry.task, entry.round, entry.node),
    )
    return hashlib.sha256(json.dumps(fields).encode()).hexdigest()
