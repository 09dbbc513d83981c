"""Keeps the audit log: a change is recorded within its own transaction, a refusal in one for itself.

``attempting`` says who is at work; it travels with the request by a context variable, so that no service can
forget to hand it on. What the worker does by itself is no attempt of anybody and leaves no rows.
"""

import logging
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from contracts.audit import AuditEntry, AuditOutcome, AuditRow
from contracts.hash_chain import MOST_EXACT
from orchestrator.database import Records, Unit
from orchestrator.domain.audit import ANY_ROW, AuditFilter
from orchestrator.domain.errors import OrchestratorError
from orchestrator.domain.pages import Key, Page
from orchestrator.domain.ports import Clock
from orchestrator.domain.usage import DAY_S, MOST_CHANGES, NEVER_REFUSED, Usage, check_usage
from orchestrator.services.correlation import new_correlation_id
from orchestrator.services.refusals import RefusalLog

logger = logging.getLogger(__name__)

ANONYMOUS, NO_ROLE = "anonymous", "none"
_MOST_TEXT = 200
MOST_SEARCHED = 100_000
"""Rows that are looked at for a page. The log grows for ever, and what somebody searches may not be in it."""


@dataclass(frozen=True)
class Subject:
    """What an attempt is about."""

    task: int | None = None
    round: int | None = None
    node: str | None = None


@dataclass(frozen=True)
class Deed:
    """What somebody asks for, as far as it is known when it is recorded."""

    operation: str
    correlation_id: str
    subject: Subject = Subject()
    body_digest: str | None = None


@dataclass
class Attempt:
    """A request or a command at work: who it is by, and why it was refused, are found out on the way.

    ``account`` is whom bounds count: the address, until somebody is known.
    """

    deed: Callable[[], Deed]
    principal: str = ANONYMOUS
    role: str = NO_ROLE
    reason: str | None = None
    account: str = "here"

    @property
    def is_by_stranger(self) -> bool:
        """Whether nobody is known yet. The role tells, not the name: who makes a token names it at will."""
        return self.role == NO_ROLE

    def entry(self, outcome: AuditOutcome, now_unix_s: int) -> AuditEntry:
        """What the log says of it."""
        deed = self.deed()
        return AuditEntry(
            time_unix_s=now_unix_s,
            principal=self.principal[:_MOST_TEXT],
            role=self.role[:_MOST_TEXT],
            operation=deed.operation[:_MOST_TEXT],
            task=deed.subject.task,
            round=deed.subject.round,
            node=deed.subject.node,
            outcome=outcome,
            reason=self.reason if outcome == "refused" else None,
            correlation_id=deed.correlation_id[:_MOST_TEXT],
            body_digest=deed.body_digest,
        )


def attempt_here(operation: str) -> Attempt:
    """A command on the hub's own machine, by whoever runs it there."""
    deed = Deed(operation, new_correlation_id())
    return Attempt(lambda: deed, f"uid {os.geteuid()}", "host")


_current: ContextVar[Attempt | None] = ContextVar("audited_attempt", default=None)


@contextmanager
def attempting(attempt: Attempt) -> Iterator[Attempt]:
    """Record what is done within the block as this attempt's."""
    token = _current.set(attempt)
    try:
        yield attempt
    finally:
        _current.reset(token)


def identify(principal: str, role: str, account: str | None = None) -> None:
    """Say who the attempt at hand is by; nothing happens where none is."""
    attempt = _current.get()
    if attempt is not None:
        attempt.principal, attempt.role, attempt.account = principal, role, account or f"{role}:{principal}"


def asker() -> tuple[str, bool]:
    """Whom bounds count for the attempt at hand, and whether that is somebody known."""
    attempt = _current.get()
    return ("here", True) if attempt is None else (attempt.account, not attempt.is_by_stranger)


def note_refusal(reason: str) -> None:
    """Say why the attempt at hand is refused; nothing happens where none is."""
    attempt = _current.get()
    if attempt is not None:
        attempt.reason = reason


def record_change(unit: Unit, now_unix_s: int) -> None:
    """Write the row of the attempt at hand, if the unit has changed anything since the row before.

    A unit that several requests share calls it after each, in that request's context.
    """
    attempt = _current.get()
    if attempt is not None and unit.take_changes():
        entry = attempt.entry("done", now_unix_s)
        if attempt.role in MOST_CHANGES:
            usage = unit.usage.add(attempt.account, now_unix_s // DAY_S, Usage(changes=1))
            if entry.operation not in NEVER_REFUSED:
                check_usage(usage, attempt.role, now_unix_s)
        unit.audit.append(entry)


@dataclass(frozen=True)
class AuditedRecords:
    """``Records`` whose writing units end with a row of the audit log, when they changed something."""

    records: Records
    clock: Clock

    def read(self) -> AbstractContextManager[Unit]:
        """A unit that sees one consistent state and changes nothing."""
        return self.records.read()

    def version(self) -> int | None:
        """A number that changes whenever anything is written; None when that cannot be told at once."""
        return self.records.version()

    @contextmanager
    def write(self) -> Iterator[Unit]:
        """A unit that is committed at the end of its block, its row with it, or undone by an error."""
        with self.records.write() as unit:
            yield unit
            record_change(unit, self.clock.now_unix_s())


@dataclass(frozen=True)
class AuditService:
    """Writes refusals and what no unit of work records, and reads the log."""

    records: Records
    """Those without the log's own bookkeeping."""
    clock: Clock
    refusals: RefusalLog

    def record(self, attempt: Attempt) -> None:
        """Record what was done to something else than the records. Raises RecordsUnavailable."""
        with self.records.write() as unit:
            unit.audit.append(attempt.entry("done", self.clock.now_unix_s()))

    def refuse(self, attempt: Attempt) -> None:
        """Record a refusal; the caller is refused all the same when the log cannot be written.

        What a stranger says that a request is about would make every refusal another kind.
        """
        entry = attempt.entry("refused", self.clock.now_unix_s())
        try:
            self.refusals.record(entry, None if attempt.is_by_stranger else attempt.account)
        except OrchestratorError as error:
            logger.error("a refusal of %s is not in the audit log: %s", entry.operation, error)

    def close(self) -> None:
        """Write the refusals that are only counted so far."""
        try:
            self.refusals.flush()
        except OrchestratorError as error:
            logger.error("the last refusals are not in the audit log: %s", error)

    def page(self, after: Key | None, limit: int, wanted: AuditFilter = ANY_ROW) -> Page[AuditRow]:
        """Rows, oldest first; only those that are wanted. A page may have few or none, and others follow."""
        number = 0 if after is None else int(after[0])
        until = min(number + MOST_SEARCHED, MOST_EXACT)
        with self.records.read() as unit:
            found = unit.audit.after(number, until, limit + 1, wanted)
            newest = unit.audit.last()
        page = Page.of(found, limit, lambda row: (row.number,))
        if page.next_key is None and newest is not None and newest.number > until:
            return Page(page.items, (until,))
        return page
