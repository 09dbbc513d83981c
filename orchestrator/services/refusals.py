"""Writes refusals: the first of a kind as a row of the audit log, those that follow as a count.

Whoever is refused without end costs this process one transaction a second.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from contracts.audit import AuditEntry
from orchestrator.database import Records, Unit
from orchestrator.domain.ports import Clock
from orchestrator.domain.refusals import (
    MOST_TOLD_APART,
    WINDOW_S,
    RefusalCount,
    kind_of,
    of_account,
    without_subject,
)

_WRITE_EVERY_S = 1.0
_MOST_REMEMBERED = 1000
_MOST_AT_A_TIME = 500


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

    records: Records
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
            RecordsUnavailable: it and those that waited are not recorded.
        """
        shared = without_subject(entry) if account is None else entry
        account = account or entry.principal
        kind = kind_of(shared)
        with self._lock:
            known = self._waiting.get(kind)
            if known is None or known.count == 0:
                self._waiting[kind] = _Waiting(entry, shared, account, 1)
            else:
                self._waiting[kind] = replace(known, count=known.count + 1)
            self._kinds[account] += known is None
            is_told_at_once = known is None and self._kinds[account] <= MOST_TOLD_APART
            if not is_told_at_once and self.monotonic_s() < self._write_again_s:
                return
        self.flush()

    def flush(self) -> None:
        """Write what waits. Raises RecordsUnavailable."""
        with self._lock:
            due = [each for each in self._waiting.values() if each.count]
            now_s = self.monotonic_s()
            if len(self._waiting) >= _MOST_REMEMBERED or now_s >= self._forget_s:
                self._waiting.clear()
                self._kinds.clear()
                self._forget_s = now_s + WINDOW_S
            self._waiting = {kind: replace(each, count=0) for kind, each in self._waiting.items()}
            self._write_again_s = now_s + _WRITE_EVERY_S
        if due:
            with self.records.write() as unit:
                for each in due:
                    _count(unit, each, self.clock.now_unix_s())


def write_counts(records: Records, now_unix_s: int) -> None:
    """Write a row for each kind whose window is over and that was refused again in it."""
    until_unix_s = now_unix_s - WINDOW_S
    with records.read() as unit:
        if not unit.refusals.is_any_over(until_unix_s):
            return
    with records.write() as unit:
        for refusal in unit.refusals.take(until_unix_s, _MOST_AT_A_TIME):
            if refusal.more:
                unit.audit.append(refusal.summary(now_unix_s))


def _count(unit: Unit, refused: _Waiting, now_unix_s: int) -> None:
    shared = refused.shared
    if unit.refusals.count(kind_of(shared), refused.count):
        return
    if unit.refusals.kinds_of(refused.account) >= MOST_TOLD_APART:
        shared = of_account(shared, refused.account)
        if unit.refusals.count(kind_of(shared), refused.count):
            return
    unit.audit.append(refused.entry)
    unit.refusals.begin(kind_of(shared), refused.account, RefusalCount(shared, refused.count - 1), now_unix_s)
