"""The tables of the hash-chained audit log, and the queries that append to it and read it."""

from collections.abc import Iterator
from typing import Any

from sqlalchemy import BigInteger, String, func, select
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import AddressColumn, Base, DataclassTable, DigestText
from collegium.common.database.unit_of_work import Repository
from contracts.audit.log import AuditEntry, AuditRow

_BATCH_ROWS = 1000
_ShortText = String(200)


class AuditLogRow(Base):
    """A stored `contracts.audit.log.AuditRow`."""

    __tablename__ = "audit_log"
    is_state = False

    number: Mapped[int] = mapped_column(BigInteger, primary_key=True, autoincrement=False)
    time_unix_s: Mapped[int]
    principal: Mapped[str] = mapped_column(_ShortText, index=True)
    role: Mapped[str] = mapped_column(_ShortText)
    operation: Mapped[str] = mapped_column(_ShortText)
    task: Mapped[int | None] = mapped_column(index=True)
    round: Mapped[int | None]
    node: Mapped[str | None] = mapped_column(AddressColumn, index=True)
    outcome: Mapped[str] = mapped_column(String(10))
    reason: Mapped[str | None] = mapped_column(_ShortText)
    correlation_id: Mapped[str] = mapped_column(_ShortText)
    body_digest: Mapped[str | None] = mapped_column(DigestText, index=True)
    # Unique, so that the hash chain cannot fork even if locking fails.
    previous_hash: Mapped[str] = mapped_column(DigestText, unique=True)
    hash: Mapped[str] = mapped_column(DigestText)

    def to_row(self) -> AuditRow:
        """Convert it without validation, so that a check reports a tampered row instead of failing here."""
        return AuditRow.model_construct(**{name: getattr(self, name) for name in AuditRow.model_fields})


class RefusalCount(DataclassTable):
    """The number of repeats of one kind of refusal since its audit row."""

    __tablename__ = "audit_refusals"
    is_state = False

    kind: Mapped[str] = mapped_column(String(64), primary_key=True)
    account: Mapped[str] = mapped_column("principal", _ShortText, index=True)
    entry: Mapped[dict[str, Any]]
    """The fields that all refusals of this kind share."""
    more: Mapped[int]
    since_unix_s: Mapped[int] = mapped_column(index=True)


class AuditLog(Repository):
    """Appends to and reads the audit log. It cannot update or delete rows."""

    _appended: AuditRow | None = None

    def append(self, entry: AuditEntry) -> AuditRow:
        """Append an entry, chained to the previous row by its hash. Needs a write transaction."""
        # This transaction holds the write lock, so its own last row is the newest.
        row = AuditRow.after(self._appended or self.last(), **dict(entry))
        self._session.add(AuditLogRow(**row.model_dump()))
        self._appended = row
        return row

    def last(self) -> AuditRow | None:
        """Return the newest row, or None for an empty log."""
        row = self._session.scalar(select(AuditLogRow).order_by(AuditLogRow.number.desc()).limit(1))
        return None if row is None else row.to_row()

    def last_number(self) -> int:
        """Return the number of the newest row, or 0 for an empty log."""
        return self._session.scalar(select(func.max(AuditLogRow.number))) or 0

    def rows(self, first: int, last: int) -> Iterator[AuditRow]:
        """Stream the rows from `first` to `last`, inclusive, oldest first."""
        query = (
            select(AuditLogRow)
            .where(AuditLogRow.number >= first, AuditLogRow.number <= last)
            .order_by(AuditLogRow.number)
            .execution_options(yield_per=_BATCH_ROWS)
        )
        for row in self._session.scalars(query):
            yield row.to_row()
