"""Lets an idle worker skip iterations, without delaying the work that the API gives it."""

import math
import time
from collections.abc import Callable

from sqlalchemy import exists, func, select

from collegium.common.access.audit_log import AuditLogRow
from contracts.api.ledger import IntentStatus
from orchestrator.chain.outbox.rules import IN_FLIGHT
from orchestrator.chain.outbox.tables import IntentRow
from orchestrator.chain.ports import Block
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.database import Database
from orchestrator.events.tables import StreamRow

IDLE_AFTER_S = 15.0
"""Duration of polling for new blocks after a task's event. Longer than a usual block interval."""
_FOLLOW_UP_S = 2.0
"""Duration of polling for new blocks after a contract call, or an event that belongs to no task."""
_QUERIES_PER_INTERVAL = 5
"""Number of database queries for new work per idle interval, while no round is open."""

_UNMINED = sorted(status.value for status in {IntentStatus.QUEUED, *IN_FLIGHT})
_ACTIVITY = select(
    exists().where(IntentRow.__table__.c.status.in_(_UNMINED)),
    select(func.max(StreamRow.__table__.c.id)).scalar_subquery(),
    select(func.max(AuditLogRow.__table__.c.number)).scalar_subquery(),
)


class IdleSchedule:
    """Decides from the database and the chain's head whether the worker's next iteration is due.

    Args:
        database: Holds the outbox, the event stream and the audit log.
        read_head: Returns the chain's latest block.
        interval_s: Interval between an idle worker's iterations. It limits how late the worker notices a
            deadline, or a transaction that somebody else sent.
        monotonic_s: Time source.
    """

    def __init__(
        self,
        database: Database,
        read_head: Callable[[], Block],
        interval_s: float,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._database = database
        self._read_head = read_head
        self._interval_s = interval_s
        self._monotonic_s = monotonic_s
        self._last_event: int | None = None
        self._last_audit_row: int | None = None
        self._last_head: Block | None = None
        self._busy_until_s = monotonic_s() + IDLE_AFTER_S
        self._due_s = self._next_query_s = -math.inf
        self._has_open_round = False

    def is_due(self) -> bool:
        """Return whether a call is unmined, the database or the chain has changed, or the interval is over.

        Raises:
            ChainError: The chain is unavailable.
        """
        now_s = self._monotonic_s()
        if now_s < min(self._next_query_s, self._due_s):
            return False
        with self._database.read() as unit:
            has_unmined_calls, event, audit_row = unit.connection().execute(_ACTIVITY).one()
            is_new = event != self._last_event
            has_task_event = is_new and unit.scalar(
                select(exists().where(StreamRow.id > (self._last_event or 0), StreamRow.task.is_not(None)))
            )
            if is_new:
                self._has_open_round = any(task.has_open_round for task in unit[ProjectionRepository].tasks())
        if has_unmined_calls or is_new:
            busy_s = IDLE_AFTER_S if has_task_event else _FOLLOW_UP_S
            self._busy_until_s = max(self._busy_until_s, now_s + busy_s)
        is_busy = now_s < self._busy_until_s
        head = self._read_head() if is_busy else self._last_head
        has_changes = is_new or audit_row != self._last_audit_row or head != self._last_head
        is_due = has_unmined_calls or has_changes or now_s >= self._due_s
        self._last_event, self._last_audit_row, self._last_head = event, audit_row, head
        if is_due:
            self._due_s = now_s + self._interval_s
        elif not (is_busy or self._has_open_round):
            self._next_query_s = now_s + self._interval_s / _QUERIES_PER_INTERVAL
        return is_due
