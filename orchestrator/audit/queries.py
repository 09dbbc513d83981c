"""The audit log in a table that this code only ever adds to."""

from collections.abc import Iterator
from dataclasses import dataclass

from sqlalchemy import ColumnElement, or_, select
from sqlalchemy.orm import Session

from contracts.audit.log import AuditEntry, AuditRow
from orchestrator.audit.tables import AuditEpoch, AuditLogRow
from orchestrator.database import Repository
from orchestrator.web.access.permissions import ALLOWED, OPEN_OPERATIONS

_BATCH_ROWS = 1000


@dataclass(frozen=True)
class AuditFilter:
    """Which rows are looked for; None means any.

    ``text`` is a part of who asked, of an operation of the API or of a reason; or a whole operation or
    correlation id. Pages call operations, nodes and tasks by names: ``…_of_text`` are those that have it.
    """

    principal: str | None = None
    role: str | None = None
    operation: str | None = None
    outcome: str | None = None
    task: int | None = None
    node: str | None = None
    since_unix_s: int | None = None
    until_unix_s: int | None = None
    text: str | None = None
    matching_operations: tuple[str, ...] = ()
    matching_nodes: tuple[str, ...] = ()
    matching_tasks: tuple[int, ...] = ()
    is_newest_first: bool = False


_ANY = AuditFilter()


class AuditRepository(Repository):
    """The log. There is no way to change or remove a row."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self._appended: AuditRow | None = None

    def append(self, entry: AuditEntry) -> AuditRow:
        """Write the next row; whoever else writes waits until this unit has ended."""
        # Nobody else can have written after a row of this unit's own.
        row = AuditRow.after(self._appended or self.last(), entry)
        self._session.add(AuditLogRow(**row.model_dump()))
        self._appended = row
        return row

    def last(self) -> AuditRow | None:
        """The newest row; None in an empty log."""
        row = self._session.scalar(select(AuditLogRow).order_by(AuditLogRow.number.desc()).limit(1))
        return None if row is None else _audit_row(row)

    def search(self, after: int, until: int, limit: int, filters: AuditFilter = _ANY) -> list[AuditRow]:
        """The wanted rows after a number and up to another, from the end that is wanted first."""
        number, time = AuditLogRow.number, AuditLogRow.time_unix_s
        exact = {
            name: getattr(filters, name)
            for name in ("principal", "role", "operation", "outcome", "task", "node")
        }
        query = select(AuditLogRow).filter_by(
            **{name: is_so for name, is_so in exact.items() if is_so is not None}
        )
        query = query.where(number > after, number <= until)
        if filters.since_unix_s is not None:
            query = query.where(time >= filters.since_unix_s)
        if filters.until_unix_s is not None:
            query = query.where(time < filters.until_unix_s)
        if filters.text is not None:
            query = query.where(self._has_text(filters.text, filters))
        query = query.order_by(number.desc() if filters.is_newest_first else number).limit(limit)
        return list(map(_audit_row, self._session.scalars(query)))

    def _has_text(self, text: str, filters: AuditFilter) -> ColumnElement[bool]:
        # SQLite's LIKE does not tell capitals apart; lower() of each value would take three times as long.
        is_sqlite = self._session.get_bind().dialect.name == "sqlite"
        pattern = "%" + text.replace("/", "//").replace("%", "/%").replace("_", "/_") + "%"
        pattern = pattern.replace(" ", "_")  # any character: pages write a code's words apart
        # Operations are few: to compare them here saves a pattern for each of many rows.
        part = text.lower().replace(" ", "_")
        operations = (each for each in (*ALLOWED, *OPEN_OPERATIONS) if part in each.lower())
        named = (
            AuditLogRow.operation.in_((text, *operations, *filters.matching_operations)),
            *([AuditLogRow.node.in_(filters.matching_nodes)] if filters.matching_nodes else []),
            *([AuditLogRow.task.in_(filters.matching_tasks)] if filters.matching_tasks else []),
        )
        columns = (AuditLogRow.principal, AuditLogRow.reason)
        parts = ((column.like if is_sqlite else column.ilike)(pattern, escape="/") for column in columns)
        return or_(*parts, AuditLogRow.correlation_id == text, *named)

    def has_entry(self, operation: str, body_digest: str) -> bool:
        """Whether a row says that an operation with that body was done."""
        query = select(AuditLogRow.number).where(
            AuditLogRow.body_digest == body_digest,
            AuditLogRow.operation == operation,
            AuditLogRow.outcome == "done",
        )
        return self._session.scalar(query.limit(1)) is not None

    def rows(self, first: int, last: int) -> Iterator[AuditRow]:
        """The rows from one number to another, oldest first, not all in memory at once."""
        query = (
            select(AuditLogRow)
            .where(AuditLogRow.number >= first, AuditLogRow.number <= last)
            .order_by(AuditLogRow.number)
            .execution_options(yield_per=_BATCH_ROWS)
        )
        for row in self._session.scalars(query):
            yield _audit_row(row)

    def first_with_other_role(self, role: str, number: int) -> AuditRow | None:
        """The first row from a number on that is by somebody in another role."""
        query = select(AuditLogRow).where(AuditLogRow.number >= number, AuditLogRow.role != role)
        row = self._session.scalar(query.order_by(AuditLogRow.number).limit(1))
        return None if row is None else _audit_row(row)

    def last_epoch(self) -> AuditEpoch | None:
        """The newest epoch; None before the first was closed."""
        return self._session.scalar(select(AuditEpoch).order_by(AuditEpoch.first.desc()).limit(1))


def _audit_row(row: AuditLogRow) -> AuditRow:
    # Read as it is: what somebody made of the table by hand must come to light, not fail on the way.
    return AuditRow.model_construct(**{name: getattr(row, name) for name in AuditRow.model_fields})
