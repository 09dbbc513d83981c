"""Evaluations in their table."""

from sqlalchemy import select, tuple_

from orchestrator.common.pages import Key
from orchestrator.database import Repository
from orchestrator.database.base import by_bytes
from orchestrator.models.tables import EvaluationRecord


class EvaluationRepository(Repository):
    """Evaluations on test sets."""

    def of_task(
        self, task: int, after: Key | None = None, limit: int | None = None
    ) -> list[EvaluationRecord]:
        """A task's evaluations by round and name: all, or some after such a pair."""
        order = EvaluationRecord.round, by_bytes(self._session, EvaluationRecord.name)
        query = select(EvaluationRecord).filter_by(task=task).where(tuple_(*order) > (after or (-1, "")))
        return list(self._session.scalars(query.order_by(*order).limit(limit)))

    def of_round(self, task: int, round_number: int) -> list[EvaluationRecord]:
        """A round's evaluations, in no order."""
        return list(self._session.scalars(select(EvaluationRecord).filter_by(task=task, round=round_number)))

    def names_digest(self, digest: str) -> bool:
        """Whether an evaluation is of that adapter."""
        query = select(EvaluationRecord.task).where(EvaluationRecord.digest == digest).limit(1)
        return self._session.scalar(query) is not None
