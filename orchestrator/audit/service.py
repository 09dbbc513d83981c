"""Writes each change to the audit log in the transaction that made it, and searches the log."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass

from collegium.common.web.audit_context import current_audit_context
from collegium.common.web.keyset import Key, Page
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.audit.log import AuditRow
from contracts.digests import sha256_digest
from orchestrator.audit.queries import AuditFilter, AuditRepository
from orchestrator.audit.usage import MAX_CHANGES, UsageRepository, require_change_quota
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.web.access.permissions import REVOCATION_OPERATIONS

MAX_SEARCHED = 100_000
"""Maximum number of rows scanned for one page, so that a search without matches stays cheap."""


def record_change(unit: UnitOfWork, now_unix_s: int) -> None:
    """Append an audit row for the current request if the transaction has changed the database.

    The change counts against the caller's daily quota, if their role has one.

    A transaction that serves several requests calls this after each one, with `current_audit_context` set to
    that request.

    Raises:
        TooManyRequestsError: The caller's daily quota of changes is exceeded. Revocations are exempt.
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
    """A `Database` that adds an audit row to every write transaction that changes state."""

    database: Database
    clock: WallClock

    def read(self) -> AbstractContextManager[UnitOfWork]:
        """Open a read-only transaction with a consistent snapshot."""
        return self.database.read()

    @contextmanager
    def write(self) -> Iterator[UnitOfWork]:
        """Open a write transaction that commits together with its audit row."""
        with self.database.write() as unit:
            yield unit
            record_change(unit, self.clock.now_unix_s())


def search_log(unit: UnitOfWork, after: Key | None, limit: int, filters: AuditFilter) -> Page[AuditRow]:
    """Return one page of matching audit rows. A page may be short or empty even though more follow.

    Args:
        unit: Database transaction.
        after: Pagination key to continue from.
        limit: Page size.
        filters: Search criteria and sort direction.
    """
    last = unit[AuditRepository].last_number()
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


def mask_digest(digest: str) -> str:
    """Return the SHA-256 of an artifact's digest, to be logged in its place.

    The digest of a proposed adapter must stay secret until its node reveals it, after training ends.
    """
    return sha256_digest(digest.encode())
