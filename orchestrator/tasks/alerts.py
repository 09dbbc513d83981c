"""Reads and dismisses the quality alerts that the worker stores (`orchestrator.worker.quality`).

Only the council can pause a task on chain, so the hub holds one by requesting no further round. An alert
belongs to a round: it outlasts a rebuild of the projection, and ends when that round is voided.
"""

from functools import cached_property

from sqlalchemy import select

from contracts.api.alerts import QualityAlert
from contracts.api.tasks import ChainStatus
from orchestrator.chain.projection.state import TaskState
from orchestrator.database import Repository, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.tasks.tables import QualityAlertRecord


class AlertRepository(Repository):
    """Reads all tasks' alerts with one query."""

    @cached_property
    def _records(self) -> dict[tuple[int, int], QualityAlertRecord]:
        return {(each.task, each.round): each for each in self._session.scalars(select(QualityAlertRecord))}

    def get_record(self, task: TaskState) -> QualityAlertRecord | None:
        """Return the row for a task's last played round, even if it is dismissed."""
        return self._records.get((task.task, task.improvements[-1].round)) if task.improvements else None

    def find_last_dismissed(self, task: TaskState) -> int:
        """Return the latest round after which an admin let a task go on, or 0."""
        rows = (self._records.get((task.task, each.round)) for each in task.improvements)
        return max((each.round for each in rows if each and each.is_dismissed), default=0)

    def find(self, task: TaskState) -> QualityAlert | None:
        """Return a task's current alert. It remains after the task has ended."""
        record = None if task.has_open_round else self.get_record(task)
        return QualityAlert.model_validate(record.alert) if record and not record.is_dismissed else None

    def find_hold(self, task: TaskState) -> QualityAlert | None:
        """Return the alert for which the hub does not request a task's next round."""
        return None if task.is_over else self.find(task)

    def get_status(self, task: TaskState) -> ChainStatus:
        """Return a task's status on chain, or `paused` if the hub holds it."""
        return "paused" if self.find_hold(task) else task.status


def dismiss_alert(unit: UnitOfWork, task: TaskState, now_unix_s: int) -> bool:
    """Let a task go on that the hub holds, and return whether it did hold it."""
    alerts = unit[AlertRepository]
    if not (alerts.find_hold(task) and (record := alerts.get_record(task))):
        return False
    record.is_dismissed = True
    if not task.is_paused:
        unit[StreamRepository].append(Announcement("task.unpaused", task.task), now_unix_s)
    return True
