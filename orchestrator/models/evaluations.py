"""Storage of the evaluations that the admin runs. Round 0 is the initial adapter."""

from dataclasses import dataclass

from collegium.web.errors import ConflictError
from orchestrator.chain.projection.lookups import require_round, require_task
from orchestrator.common.clock import Clock
from orchestrator.database import Database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.models.tables import EvaluationRecord

MAX_EVALUATIONS_PER_ROUND = 100


@dataclass(frozen=True)
class EvaluationService:
    """Records evaluations and publishes an event for each."""

    database: Database
    clock: Clock

    def record(self, record: EvaluationRecord) -> EvaluationRecord:
        """Store a round's evaluation, replacing an earlier one with the same name, and emit an event.

        Raises:
            NotFoundError: The task or round does not exist.
            ConflictError: The round already has the maximum number of evaluations.
        """
        with self.database.write() as unit:
            require_task(unit, record.task)
            if record.round != 0:
                require_round(unit, record.task, record.round)
            in_round = EvaluationRecord.task == record.task, EvaluationRecord.round == record.round
            others = unit.count(EvaluationRecord, *in_round, EvaluationRecord.name != record.name)
            if others >= MAX_EVALUATIONS_PER_ROUND:
                raise ConflictError(f"the round has {MAX_EVALUATIONS_PER_ROUND} evaluations already")
            unit.merge(record)
            facts = {name: getattr(record, name) for name in ("name", "correct", "records")}
            announcement = Announcement("evaluation.recorded", record.task, record.round, facts=facts)
            unit[StreamRepository].append(announcement, self.clock.now_unix_s())
        return record
