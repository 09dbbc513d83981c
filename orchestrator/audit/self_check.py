"""Incremental integrity check of the audit log, run by the worker.

It verifies the hash chain and the hub's stored Merkle roots, which detects corruption and manual edits. Only
`collegium audit verify`, which reads the chain, detects someone who rewrote both rows and roots.
"""

from dataclasses import asdict, dataclass, replace
from typing import Literal

from sqlalchemy import delete, select

from contracts.api.audit import AuditStateResponse
from contracts.audit.integrity import recorded_gaps
from contracts.audit.log import AuditRow, epoch_root
from contracts.protocol.terms import DAY_S
from orchestrator.audit.anchoring import is_anchored
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import AuditCheckProgress, AuditEpoch
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork

_Fault = tuple[Literal["missing", "changed"], int]
SLICE_ROWS = 2_000
EVERY_S = 5.0
"""Interval between slices, since the worker does nothing else during one."""


@dataclass(frozen=True)
class AuditSelfCheck:
    """Verifies the whole log once a day, and new rows as they arrive."""

    database: Database
    clock: WallClock

    def run_once(self) -> None:
        """Verify the next batch of audit rows against the hash chain and Merkle roots; store the progress.

        The check restarts from the first row once a day. A mismatch is stored, not raised, and halts the
        check until its next restart.
        """
        now_unix_s = self.clock.now_unix_s()
        with self.database.read() as unit:
            before = _stored(unit)
            is_due = now_unix_s >= before.begun_unix_s + DAY_S
            check = _restarted(before, now_unix_s) if is_due else replace(before)
            if check.fault is None:
                _advance(unit, check)
        if check != before:
            with self.database.write() as unit:
                # Discard the result if the check was restarted meanwhile.
                if _stored(unit) == before:
                    _store(unit, replace(check, checked_unix_s=now_unix_s))

    def restart(self) -> AuditStateResponse:
        """Restart the background integrity check of the audit log at row one, and return its state."""
        with self.database.write() as unit:
            _store(unit, _restarted(_stored(unit), self.clock.now_unix_s()))
            unit.note_change()
        return self.state()

    def state(self) -> AuditStateResponse:
        """Return the progress and findings of the audit log's integrity check.

        Also gives the number of rows in the log, and how many are covered by a Merkle root on chain.
        """
        with self.database.read() as unit:
            check = _stored(unit)
            rows, anchored_rows = unit[AuditRepository].last_number(), 0
            if (epoch := unit[AuditRepository].last_epoch()) is not None:
                anchored_rows = epoch.last if is_anchored(unit, epoch) else epoch.first - 1
        return AuditStateResponse(**asdict(check), rows=rows, anchored_rows=anchored_rows)


def _stored(unit: UnitOfWork) -> AuditCheckProgress:
    """Return a detached copy of the check's state, so that changing it does not flush to the database."""
    row = unit.execute(select(AuditCheckProgress.__table__)).mappings().first()
    return AuditCheckProgress(begun_unix_s=0) if row is None else AuditCheckProgress(**row)


def _store(unit: UnitOfWork, check: AuditCheckProgress) -> None:
    unit.execute(delete(AuditCheckProgress))
    unit.add(check)


def _restarted(before: AuditCheckProgress, now_unix_s: int) -> AuditCheckProgress:
    return AuditCheckProgress(
        begun_unix_s=now_unix_s, known_row=before.known_row, known_hash=before.known_hash
    )


def _advance(unit: UnitOfWork, check: AuditCheckProgress) -> None:
    """Verify one slice, stopping at the first fault."""
    log, done = unit[AuditRepository], check.checked_rows
    found = log.search(max(0, done - 1), 1 << 53, SLICE_ROWS + 1)
    check.is_check_complete = len(found) <= SLICE_ROWS
    fault = _follow(check, found) or _against_roots(unit, check, done)
    if fault is None and check.is_check_complete and check.checked_rows < check.known_row:
        fault = "missing", check.checked_rows + 1
    if fault is not None:
        check.fault, check.fault_row = fault


def _follow(check: AuditCheckProgress, rows: list[AuditRow]) -> _Fault | None:
    """Verify the hash chain of `rows`, which start with the last row already checked, if any."""
    before = rows.pop(0) if check.checked_rows and rows else None
    if check.checked_rows and (before is None or before.number != check.checked_rows):
        return "missing", check.checked_rows
    for row in rows:
        if row.number != check.checked_rows + 1:
            if before is None or not recorded_gaps((before, row), ()):
                return "missing", check.checked_rows + 1
            check.lost_rows += row.number - before.number - 1
        if not row.follows(before) or (row.number == check.known_row and row.hash != check.known_hash):
            return "changed", row.number
        check.checked_rows, before = row.number, row
    if before is not None and before.number > check.known_row:
        check.known_row, check.known_hash = before.number, before.hash
    return None


def _against_roots(unit: UnitOfWork, check: AuditCheckProgress, done: int) -> _Fault | None:
    """Verify the roots of epochs that end in this slice, and find epochs beyond the end of the log."""
    ending = select(AuditEpoch).where(AuditEpoch.last > done).order_by(AuditEpoch.first)
    for epoch in unit.scalars(
        ending if check.is_check_complete else ending.where(AuditEpoch.last <= check.checked_rows)
    ):
        if epoch.last > check.checked_rows:
            return "missing", check.checked_rows + 1
        sealed = list(unit[AuditRepository].rows(epoch.first, epoch.last))
        # An epoch with fewer rows spans a recorded gap.
        if len(sealed) == epoch.last - epoch.first + 1 and epoch_root(sealed) != epoch.root:
            return "changed", epoch.first
    return None
