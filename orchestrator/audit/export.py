"""Exports the audit log as JSON Lines, for `collegium audit verify`."""

from collections.abc import Generator

from sqlalchemy import select

from collegium.common.access.audit_log import AuditLogRow
from contracts.audit.log import AuditRow
from orchestrator.audit.queries import AuditRepository
from orchestrator.database import Database

MEDIA_TYPE = "application/x-ndjson"
_CHUNK_ROWS = 500


def stream_log(database: Database, last: int | None = None) -> Generator[bytes]:
    """Stream the audit log as JSON Lines, up to row `last`, or to its current end if that is None.

    Rows are read in batches, so no transaction stays open while the reader is slow.
    """
    if last is None:
        with database.read() as unit:
            last = unit[AuditRepository].last_number()
    query = select(AuditLogRow.__table__).order_by(AuditLogRow.number).limit(_CHUNK_ROWS)
    query = rest = query.where(AuditLogRow.number <= last)
    while True:
        with database.read() as unit:
            rows = unit.execute(rest).mappings().all()
        if not rows:
            return
        # Export without validation, so that the verifier can report what is wrong with a row.
        yield "".join(f"{AuditRow.model_construct(**row).line()}\n" for row in rows).encode()
        rest = query.where(AuditLogRow.number > rows[-1]["number"])
