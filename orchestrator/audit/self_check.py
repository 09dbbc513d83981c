"""The worker reads the audit log again, a slice at a time, and keeps what it found.

It holds the rows against each other and against the hub's own roots. That finds damage, and edits by hand.
Somebody who rewrites rows and roots alike is found by ``collegium audit verify`` only, which asks the chain.
"""

from dataclasses import asdict, dataclass, replace
from typing import Literal

from sqlalchemy import delete, select

from contracts.api.audit import AuditStateResponse
from contracts.audit.hash_chain import next_number, next_previous_hash
from contracts.audit.integrity import recorded_gaps
from contracts.audit.log import AuditRow, epoch_root
from contracts.protocol.terms import DAY_S
from orchestrator.audit.anchoring import anchor_key
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import AuditCheck, AuditEpoch
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.common.clock import Clock
from orchestrator.database import Database, UnitOfWork

_Fault = tuple[Literal["missing", "changed"], int]
SLICE_ROWS = 2_000
EVERY_S = 5.0
"""Between two slices: rounds wait while the worker is at one."""


@dataclass(frozen=True)
class AuditSelfCheck:
    """Goes from the first row to the newest once a day, and follows new rows in between."""

    database: Database
    clock: Clock

    def run_once(self) -> None:
        """Check the next slice, if there is one."""
        now_unix_s = self.clock.now_unix_s()
        with self.database.read() as unit:
            before = _stored(unit)
            is_due = now_unix_s >= before.begun_unix_s + DAY_S
            check = _restarted(before, now_unix_s) if is_due else replace(before)
            if check.fault is None:
                _advance(unit, check)
        if check != before:
            with self.database.write() as unit:
                # Not if somebody has asked meanwhile to begin anew.
                if _stored(unit) == before:
                    _store(unit, replace(check, checked_unix_s=now_unix_s))

    def restart(self) -> AuditStateResponse:
        """Have the worker begin at the first row."""
        with self.database.write() as unit:
            _store(unit, _restarted(_stored(unit), self.clock.now_unix_s()))
            unit.note_change()
        return self.state()

    def state(self) -> AuditStateResponse:
        """How long the log is, how much of it is sealed, and what the check has found so far."""
        with self.database.read() as unit:
            check = _stored(unit)
            newest, epoch = unit[AuditRepository].last(), unit[AuditRepository].last_epoch()
            intent = None if epoch is None else unit[OutboxRepository].by_key(anchor_key(epoch))
        is_on_chain = intent is None or intent.is_on_chain
        return AuditStateResponse(
            **asdict(check),
            rows=0 if newest is None else newest.number,
            anchored_rows=0 if epoch is None else epoch.last if is_on_chain else epoch.first - 1,
        )


def _stored(unit: UnitOfWork) -> AuditCheck:
    """A copy: a row that is changed in a reading unit would be written there."""
    row = unit.execute(select(AuditCheck.__table__)).mappings().first()
    return AuditCheck(begun_unix_s=0) if row is None else AuditCheck(**row)


def _store(unit: UnitOfWork, check: AuditCheck) -> None:
    unit.execute(delete(AuditCheck))
    unit.add(check)


def _restarted(before: AuditCheck, now_unix_s: int) -> AuditCheck:
    return AuditCheck(begun_unix_s=now_unix_s, known_row=before.known_row, known_hash=before.known_hash)


def _advance(unit: UnitOfWork, check: AuditCheck) -> None:
    """Move the check on by a slice, or to the first fault."""
    log, done = unit[AuditRepository], check.checked_rows
    found = log.search(max(0, done - 1), 1 << 53, SLICE_ROWS + 1)
    check.is_check_complete = len(found) <= SLICE_ROWS
    fault = _follow(check, found) or _against_roots(unit, check, done)
    if fault is None and check.is_check_complete and check.checked_rows < check.known_row:
        fault = "missing", check.checked_rows + 1
    if fault is not None:
        check.fault, check.fault_row = fault


def _follow(check: AuditCheck, rows: list[AuditRow]) -> _Fault | None:
    """The first of ``rows`` is the last that was checked, if any was."""
    before = rows.pop(0) if check.checked_rows and rows else None
    if check.checked_rows and (before is None or before.number != check.checked_rows):
        return "missing", check.checked_rows
    for row in rows:
        if row.number != next_number(before):
            if before is None or not recorded_gaps((before, row), ()):
                return "missing", next_number(before)
            check.lost_rows += row.number - before.number - 1
        if not _is_as_written(row, before) or (
            row.number == check.known_row and row.hash != check.known_hash
        ):
            return "changed", row.number
        check.checked_rows, before = row.number, row
    if before is not None and before.number > check.known_row:
        check.known_row, check.known_hash = before.number, before.hash
    return None


def _against_roots(unit: UnitOfWork, check: AuditCheck, done: int) -> _Fault | None:
    """The epochs that end in this slice; at the log's end, also those that end behind it."""
    ending = select(AuditEpoch).where(AuditEpoch.last > done).order_by(AuditEpoch.first)
    for epoch in unit.scalars(
        ending if check.is_check_complete else ending.where(AuditEpoch.last <= check.checked_rows)
    ):
        if epoch.last > check.checked_rows:
            return "missing", check.checked_rows + 1
        sealed = list(unit[AuditRepository].rows(epoch.first, epoch.last))
        # Fewer are those of a recorded gap.
        if len(sealed) == epoch.last - epoch.first + 1 and epoch_root(sealed) != epoch.root:
            return "changed", epoch.first
    return None


def _is_as_written(row: AuditRow, before: AuditRow | None) -> bool:
    try:
        return row.previous_hash == next_previous_hash(before) and row.hash == row.computed_hash()
    except ValueError:  # a value that no row can have
        return False
