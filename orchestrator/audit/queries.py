"""Database queries for the append-only audit log."""

import re
import unicodedata
from dataclasses import dataclass
from typing import Any

from sqlalchemy import ColumnElement, or_, select
from sqlalchemy.orm import InstrumentedAttribute

from collegium.common.access.audit_log import AuditLog, AuditLogRow
from contracts.audit.log import AuditRow
from orchestrator.audit.tables import AuditEpoch
from orchestrator.web.access.permissions import ALLOWED, OPEN_OPERATIONS


@dataclass(frozen=True)
class AuditFilter:
    """Search criteria for audit rows. None matches everything.

    `text` matches a substring of the principal, operation or reason, or a whole correlation id. The dashboard
    adds the operations, nodes and tasks whose display names contain the text, in the `matching_*` fields.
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


class AuditRepository(AuditLog):
    """The audit log, with the hub's searches and epochs."""

    def search(self, after: int, until: int, limit: int, filters: AuditFilter = _ANY) -> list[AuditRow]:
        """Return the matching rows within a range of row numbers.

        Args:
            after: Start of the range, exclusive.
            until: End of the range, inclusive.
            limit: Maximum number of rows.
            filters: Search criteria and sort direction.
        """
        number, time = AuditLogRow.number, AuditLogRow.time_unix_s
        query = select(AuditLogRow).where(number > after, number <= until)
        for name in ("principal", "role", "operation", "outcome", "task", "node"):
            if (value := getattr(filters, name)) is not None:
                query = query.filter_by(**{name: value})
        if filters.since_unix_s is not None:
            query = query.where(time >= filters.since_unix_s)
        if filters.until_unix_s is not None:
            query = query.where(time < filters.until_unix_s)
        if filters.text is not None:
            query = query.where(self._has_text(filters.text, filters))
        query = query.order_by(number.desc() if filters.is_newest_first else number).limit(limit)
        return list(map(AuditLogRow.to_row, self._session.scalars(query)))

    def _has_text(self, text: str, filters: AuditFilter) -> ColumnElement[bool]:
        # There are few operations, so match them here instead of with a pattern on every row.
        part = text.lower().replace(" ", "_")
        operations = (each for each in (*ALLOWED, *OPEN_OPERATIONS) if part in each.lower())
        named = (
            AuditLogRow.operation.in_((text, *operations, *filters.matching_operations)),
            *([AuditLogRow.node.in_(filters.matching_nodes)] if filters.matching_nodes else []),
            *([AuditLogRow.task.in_(filters.matching_tasks)] if filters.matching_tasks else []),
        )
        operators = [f"operator of {each}" for each in filters.matching_nodes]
        parts = (self._contains(column, text) for column in (AuditLogRow.principal, AuditLogRow.reason))
        return or_(*parts, AuditLogRow.principal.in_(operators), AuditLogRow.correlation_id == text, *named)

    def _contains(self, column: InstrumentedAttribute[Any], text: str) -> ColumnElement[bool]:
        """Match a text in any case. A space matches any character: the dashboard shows codes with spaces."""
        is_sqlite = self._session.get_bind().dialect.name == "sqlite"
        if not text.isascii():
            # LIKE folds only ASCII in SQLite, and in PostgreSQL's C locale.
            cases = ({each, each.lower()[0], each.upper()[0]} for each in unicodedata.normalize("NFC", text))
            pattern = "".join("." if " " in each else f"({'|'.join(map(re.escape, each))})" for each in cases)
            return column.regexp_match(pattern)
        pattern = "%" + text.replace("/", "//").replace("%", "/%").replace("_", "/_").replace(" ", "_") + "%"
        # SQLite's LIKE is already case-insensitive, and lower() would triple the time.
        return (column.like if is_sqlite else column.ilike)(pattern, escape="/")

    def has_entry(self, operation: str, body_digest: str) -> bool:
        """Return whether the audit log has a successful `operation` whose request body had this digest."""
        query = select(AuditLogRow.number).where(
            AuditLogRow.body_digest == body_digest,
            AuditLogRow.operation == operation,
            AuditLogRow.outcome == "done",
        )
        return self._session.scalar(query.limit(1)) is not None

    def first_with_other_role(self, role: str, number: int) -> AuditRow | None:
        """Return the first audit row, from row `number` on, whose caller did not have `role`; else None."""
        query = select(AuditLogRow).where(AuditLogRow.number >= number, AuditLogRow.role != role)
        row = self._session.scalar(query.order_by(AuditLogRow.number).limit(1))
        return None if row is None else row.to_row()

    def last_epoch(self) -> AuditEpoch | None:
        """Return the newest range of audit rows that was queued for anchoring on chain, or None."""
        return self._session.scalar(select(AuditEpoch).order_by(AuditEpoch.first.desc()).limit(1))
