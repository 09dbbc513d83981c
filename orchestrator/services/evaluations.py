"""Evaluations of adapters on test sets, as the admin measured them; round 0 is the base model."""

from dataclasses import dataclass

from orchestrator.database import Records
from orchestrator.domain.errors import Conflict, NotFound
from orchestrator.domain.ports import Clock
from orchestrator.domain.projection import Announcement
from orchestrator.domain.records import EvaluationRecord

MOST_OF_A_ROUND = 100


@dataclass(frozen=True)
class EvaluationService:
    """Records evaluations."""

    records: Records
    clock: Clock

    def record(self, record: EvaluationRecord) -> EvaluationRecord:
        """Keep an evaluation, in place of an earlier one of the same name.

        Raises:
            NotFound: the chain has no such task or round.
            Conflict: the round has as many evaluations of other names as it may.
        """
        with self.records.write() as unit:
            if unit.projection.task(record.task) is None:
                raise NotFound(f"the chain has no task {record.task}")
            if record.round != 0 and unit.projection.round(record.task, record.round) is None:
                raise NotFound(f"task {record.task} has no round {record.round}")
            others = unit.evaluations.of_round_after(record.task, record.round, "", MOST_OF_A_ROUND + 1)
            if len(others) >= MOST_OF_A_ROUND and record.name not in {each.name for each in others}:
                raise Conflict(f"the round has {MOST_OF_A_ROUND} evaluations already")
            unit.evaluations.save(record)
            facts: dict[str, str | int | bool | None] = {
                "name": record.name,
                "correct": record.correct,
                "records": record.records,
            }
            announcement = Announcement("evaluation.recorded", record.task, record.round, facts=facts)
            unit.stream.append(announcement, self.clock.now_unix_s())
        return record
