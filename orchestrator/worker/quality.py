"""Applies `contracts.quality` to each private task between its rounds, and stores the alerts."""

import logging
from dataclasses import dataclass, field

from collegium.common.web.errors import ApiError, UnavailableError
from contracts.api.alerts import QualityAlert
from contracts.errors import ProtocolError
from contracts.quality import PlayedRound, review_rounds
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.lookups import require_round
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import TaskState
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.tasks.alerts import AlertRepository
from orchestrator.tasks.tables import QualityAlertRecord

logger = logging.getLogger(__name__)


@dataclass
class QualityReviewer:
    """Keeps the stored alerts current, and emits `task.paused` for each that holds its task.

    Args:
        database: Holds the projection, the voters' metrics and the alerts.
        artifacts: Has the specs, which say whether a task is private.
        clock: Time source.
    """

    database: Database
    artifacts: ArtifactStore
    clock: WallClock
    _reviewed: dict[int, TaskState] = field(default_factory=dict)
    """Each task's state at its last review. Voters report a round's metric before it closes."""

    def run_once(self) -> set[int]:
        """Review the tasks that have changed, and return those for which that must be repeated."""
        with self.database.read() as unit:
            changed = [
                (task, _review(unit, task))
                for task in unit[ProjectionRepository].tasks()
                if task.improvements and not task.has_open_round and self._reviewed.get(task.task) != task
            ]
            stored = {task.task: unit[AlertRepository].find(task) for task, _ in changed}
        unreviewed = set()
        for task, alert in changed:
            try:
                is_due = alert != stored[task.task] and (alert is None or self._is_private(task))
            except (UnavailableError, OSError) as error:
                logger.warning("cannot read the spec of task %d, will retry: %s", task.task, error)
                unreviewed.add(task.task)
                continue
            if is_due:
                self._store(task, alert)
            self._reviewed[task.task] = task
        return unreviewed

    def _is_private(self, task: TaskState) -> bool:
        try:
            return load_spec(self.artifacts, task.terms.spec_digest).has_noisy_updates
        except UnavailableError:
            raise
        except (ApiError, ProtocolError):
            return False

    def _store(self, task: TaskState, alert: QualityAlert | None) -> None:
        with self.database.write() as unit:
            record = unit[AlertRepository].get_record(task)
            if record and record.is_dismissed:
                return
            if alert is None:
                unit.delete(record)
                return
            unit.merge(QualityAlertRecord(task.task, alert.round, alert.model_dump(mode="json")))
            if record is None and not task.is_over:
                logger.warning("task %d is paused: %s", task.task, alert)
                facts = {"cause": alert.cause, "expiry_unix_s": task.expiry_unix_s}
                event = Announcement("task.paused", task.task, alert.round, facts=facts)
                unit[StreamRepository].append(event, self.clock.now_unix_s())


def _review(unit: UnitOfWork, task: TaskState) -> QualityAlert | None:
    """Apply the rule to the rounds since the last pause, as if the task were private."""
    dismissed = unit[AlertRepository].find_last_dismissed(task)
    metrics, played = unit[AggregateRepository].load_voter_metrics(task.task), []
    for each in (each for each in task.improvements if each.round > dismissed):
        proposals = require_round(unit, task.task, each.round).proposals if each.is_rejected else ()
        standings = [proposal.standing for proposal in proposals]
        played.append(PlayedRound(each.round, each.is_rejected, standings, metrics.get(each.round)))
    return review_rounds(played, task.terms.rounds - task.rounds_played)
