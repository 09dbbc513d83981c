"""Evaluations in their table."""

from collections.abc import Collection
from typing import Any

from sqlalchemy import Select, select, tuple_
from sqlalchemy.orm import undefer

from contracts.api.models import EvaluationAnswer, ResultsAnswer
from orchestrator.common.pages import Key
from orchestrator.database import Repository
from orchestrator.database.base import by_bytes
from orchestrator.models.tables import EvaluationRecord

MOST_RESULTS = 20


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

    def largest_of(self, digests: Collection[str]) -> dict[str, EvaluationAnswer]:
        """Of some adapters, the evaluation on the most records; by digest."""
        found = self._session.scalars(self._largest_first(digests)).all()
        largest = {each.digest: each for each in reversed(found)}
        return {digest: EvaluationAnswer.model_validate(each) for digest, each in largest.items()}

    def results_of(self, digest: str) -> tuple[ResultsAnswer, ...]:
        """An adapter's evaluations on the most records, with their strata."""
        query = self._largest_first([digest]).options(undefer(EvaluationRecord.strata)).limit(MOST_RESULTS)
        return tuple(map(ResultsAnswer.model_validate, self._session.scalars(query)))

    def _largest_first(self, digests: Collection[str]) -> Select[Any]:
        record, name = EvaluationRecord, by_bytes(self._session, EvaluationRecord.name)
        query = select(record).where(record.digest.in_(digests))
        return query.order_by(record.records.desc(), name, record.task, record.round)

    def names_digest(self, digest: str) -> bool:
        """Whether an evaluation is of that adapter."""
        query = select(EvaluationRecord.task).where(EvaluationRecord.digest == digest).limit(1)
        return self._session.scalar(query) is not None
