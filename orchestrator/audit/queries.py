"""The audit log in a table that this code only ever adds to."""

from collections.abc import Iterator, Mapping

from sqlalchemy import select
from sqlalchemy.orm import Session

from contracts.audit import AuditEntry, AuditRow
from orchestrator.audit.tables import AuditEpoch, AuditRowRow
from orchestrator.database import Repository

_BATCH_ROWS = 1000


AuditFilter = Mapping[str, object]
"""Which rows are looked for, by column; None means any."""


class AuditRepository(Repository):
    """The log. There is no way to change or remove a row."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self._appended: AuditRow | None = None

    def append(self, entry: AuditEntry) -> AuditRow:
        """Write the next row; whoever else writes waits until this unit has ended."""
        # Nobody else can have written after a row of this unit's own.
        row = AuditRow.after(self._appended or self.last(), entry)
        self._session.add(AuditRowRow(**row.model_dump()))
        self._appended = row
        return row

    def last(self) -> AuditRow | None:
        """The newest row; None in an empty log."""
        row = self._session.scalar(select(AuditRowRow).order_by(AuditRowRow.number.desc()).limit(1))
        return None if row is None else _audit_row(row)

    def after(self, number: int, until: int, limit: int, wanted: AuditFilter) -> list[AuditRow]:
        """The rows after a number and up to another that are wanted, oldest first."""
        query = select(AuditRowRow).where(AuditRowRow.number > number, AuditRowRow.number <= until)
        query = query.filter_by(**{name: value for name, value in wanted.items() if value is not None})
        return list(map(_audit_row, self._session.scalars(query.order_by(AuditRowRow.number).limit(limit))))

    def tells_of(self, operation: str, body_digest: str) -> bool:
        """Whether a row says that an operation with that body was done."""
        query = select(AuditRowRow.number).where(
            AuditRowRow.body_digest == body_digest,
            AuditRowRow.operation == operation,
            AuditRowRow.outcome == "done",
        )
        return self._session.scalar(query.limit(1)) is not None

    def rows(self, first: int, last: int) -> Iterator[AuditRow]:
        """The rows from one number to another, oldest first, not all in memory at once."""
        query = (
            select(AuditRowRow)
            .where(AuditRowRow.number >= first, AuditRowRow.number <= last)
            .order_by(AuditRowRow.number)
            .execution_options(yield_per=_BATCH_ROWS)
        )
        for row in self._session.scalars(query):
            yield _audit_row(row)

    def first_not_in(self, role: str, number: int) -> AuditRow | None:
        """The first row from a number on that is by somebody in another role."""
        query = select(AuditRowRow).where(AuditRowRow.number >= number, AuditRowRow.role != role)
        row = self._session.scalar(query.order_by(AuditRowRow.number).limit(1))
        return None if row is None else _audit_row(row)

    def last_epoch(self) -> AuditEpoch | None:
        """The newest epoch; None before the first was closed."""
        return self._session.scalar(select(AuditEpoch).order_by(AuditEpoch.first.desc()).limit(1))


def _audit_row(row: AuditRowRow) -> AuditRow:
    # Read as it is: what somebody made of the table by hand must come to light, not fail on the way.
    return AuditRow.model_construct(**{name: getattr(row, name) for name in AuditRow.model_fields})
