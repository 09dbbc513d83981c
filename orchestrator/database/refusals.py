"""Counts of refusals in a table."""

from typing import Any, cast

from sqlalchemy import CursorResult, delete, func, select, update
from sqlalchemy.orm import Session

from contracts.audit import AuditEntry
from orchestrator.database.audit_models import RefusalRow
from orchestrator.domain.refusals import RefusalCount


class RefusalRepository:
    """The kinds of refusals of the present windows."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def count(self, kind: str, more: int) -> bool:
        """Add to a kind's count; False where it has no window."""
        statement = update(RefusalRow).where(RefusalRow.kind == kind).values(more=RefusalRow.more + more)
        result = cast(CursorResult[Any], self._session.execute(statement))
        return result.rowcount == 1

    def begin(self, kind: str, account: str, refusal: RefusalCount, now_unix_s: int) -> None:
        """Begin a kind's window."""
        self._session.add(
            RefusalRow(
                kind=kind,
                account=account,
                entry=refusal.entry.model_dump(),
                more=refusal.more,
                since_unix_s=now_unix_s,
            )
        )
        self._session.flush()

    def kinds_of(self, account: str) -> int:
        """How many kinds one account has."""
        query = select(func.count()).select_from(RefusalRow).where(RefusalRow.account == account)
        return self._session.scalar(query) or 0

    def take(self, until_unix_s: int, limit: int) -> list[RefusalCount]:
        """Forget windows that began until then, and give what they counted."""
        query = (
            select(RefusalRow)
            .where(RefusalRow.since_unix_s <= until_unix_s)
            .order_by(RefusalRow.since_unix_s, RefusalRow.kind)
            .limit(limit)
        )
        rows = list(self._session.scalars(query))
        self._session.execute(delete(RefusalRow).where(RefusalRow.kind.in_([row.kind for row in rows])))
        return [RefusalCount(AuditEntry.model_validate(row.entry), row.more) for row in rows]

    def is_any_over(self, until_unix_s: int) -> bool:
        """Whether a window began until then."""
        query = select(RefusalRow.kind).where(RefusalRow.since_unix_s <= until_unix_s)
        return self._session.scalar(query.limit(1)) is not None
