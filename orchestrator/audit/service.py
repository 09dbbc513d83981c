"""Keeps the audit log: a change is recorded within its own transaction, a refusal in one for itself."""

import logging
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass

from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.audit.log import AuditRow
from contracts.digests import sha256_digest
from orchestrator.audit.queries import AuditFilter, AuditRepository
from orchestrator.audit.refusals import RefusalLog
from orchestrator.audit.usage import MAX_CHANGES, UsageRepository, require_change_quota
from orchestrator.common.clock import Clock
from orchestrator.common.errors import OrchestratorError
from orchestrator.common.pagination import Key, Page
from orchestrator.database import Database, UnitOfWork
from orchestrator.web.access.audit_context import AuditContext, current_audit_context
from orchestrator.web.access.permissions import REVOCATION_OPERATIONS

logger = logging.getLogger(__name__)

MAX_SEARCHED = 100_000
"""Rows that are looked at for a page. The log grows for ever, and what somebody searches may not be in it."""


def record_change(unit: UnitOfWork, now_unix_s: int) -> None:
    """Write the row of the attempt at hand, if the unit has changed anything since the row before.

    A unit that several requests share calls it after each, in that request's context.
    """
    context = current_audit_context.get()
    if context is not None and unit.take_changes():
        entry = context.entry("done", now_unix_s)
        if context.role in MAX_CHANGES:
            usage = unit[UsageRepository].today(context.account, now_unix_s)
            usage.changes += 1
            if entry.operation not in REVOCATION_OPERATIONS:
                require_change_quota(usage.changes, context.role, now_unix_s)
        unit[AuditRepository].append(entry)


@dataclass(frozen=True)
class AuditedDatabase:
    """``Database`` whose writing units end with a row of the audit log, when they changed something."""

    database: Database
    clock: Clock

    def read(self) -> AbstractContextManager[UnitOfWork]:
        """A unit that sees one consistent state and changes nothing."""
        return self.database.read()

    @contextmanager
    def write(self) -> Iterator[UnitOfWork]:
        """A unit that is committed at the end of its block, its row with it, or undone by an error."""
        with self.database.write() as unit:
            yield unit
            record_change(unit, self.clock.now_unix_s())


@dataclass(frozen=True)
class AuditService:
    """Writes refusals, and reads the log."""

    database: Database
    """Those without the log's own bookkeeping."""
    clock: Clock
    refusals: RefusalLog

    def record_refusal(self, context: AuditContext) -> None:
        """Record a refusal; the caller is refused all the same when the log cannot be written.

        What a stranger says that a request is about would make every refusal another kind.
        """
        entry = context.entry("refused", self.clock.now_unix_s())
        try:
            self.refusals.record(entry, None if context.is_anonymous else context.account)
        except OrchestratorError as error:
            logger.error("a refusal of %s is not in the audit log: %s", entry.operation, error)

    def close(self) -> None:
        """Write the refusals that are only counted so far."""
        try:
            self.refusals.flush()
        except OrchestratorError as error:
            logger.error("the last refusals are not in the audit log: %s", error)


def search_log(unit: UnitOfWork, after: Key | None, limit: int, filters: AuditFilter) -> Page[AuditRow]:
    """The rows that are wanted. A page may have few or none, and others follow."""
    newest = unit[AuditRepository].last()
    last = 0 if newest is None else newest.number
    if filters.is_newest_first:
        until = last if after is None else min(last, int(after[0]) - 1)
        begin = max(0, until - MAX_SEARCHED)
        rest = (begin + 1,) if begin else None
    else:
        begin = 0 if after is None else int(after[0])
        until = min(begin + MAX_SEARCHED, MAX_SAFE_INTEGER)
        rest = (until,) if last > until else None
    found = unit[AuditRepository].search(begin, until, limit + 1, filters)
    page = Page.from_rows(found, limit, lambda row: (row.number,))
    return Page(page.items, page.next_key or rest)


def logged_digest(digest: str) -> str:
    """What the audit log has for an artifact: the SHA-256 of its name, since a sealed adapter's is secret."""
    return sha256_digest(digest.encode())
