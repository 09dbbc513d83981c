"""Callers' usage in a table: one row each."""

from sqlalchemy import delete, update
from sqlalchemy.orm import Session

from orchestrator.database.audit_models import UsageRow
from orchestrator.domain.usage import Usage


class UsageRepository:
    """Usage of the present day by caller."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def add(self, account: str, day: int, more: Usage) -> Usage:
        """Count more; what it is then."""
        statement = (
            update(UsageRow)
            .where(UsageRow.account == account, UsageRow.day == day)
            .values(
                changes=UsageRow.changes + more.changes,
                stored_bytes=UsageRow.stored_bytes + more.stored_bytes,
            )
            .returning(UsageRow.changes, UsageRow.stored_bytes)
            .execution_options(synchronize_session=False)
        )
        counted = self._session.execute(statement).one_or_none()
        if counted is not None:
            return Usage(*counted)
        self._session.execute(delete(UsageRow).where(UsageRow.account == account))
        self._session.add(
            UsageRow(account=account, day=day, changes=more.changes, stored_bytes=more.stored_bytes)
        )
        self._session.flush()
        return more

    def of(self, account: str, day: int) -> Usage:
        """What a caller did in a day so far."""
        row = self._session.get(UsageRow, account)
        return Usage() if row is None or row.day != day else Usage(row.changes, row.stored_bytes)

    def remove_before(self, day: int) -> None:
        """Forget earlier days."""
        self._session.execute(delete(UsageRow).where(UsageRow.day < day))
