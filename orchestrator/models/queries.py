"""Database queries for evaluations."""

from collections.abc import Collection, Sequence
from typing import Any

from sqlalchemy import Select, case, func, select, tuple_
from sqlalchemy.orm import undefer

from collegium.common.database.base import collate_binary
from collegium.common.web.keyset import Key
from contracts.api.models import EvaluationResponse, ResultsResponse, ValidationSummaryResponse
from contracts.api.tasks import TaskResponse
from orchestrator.chain.projection.document_kinds import Label
from orchestrator.chain.projection.tables import LABELS
from orchestrator.database import Repository
from orchestrator.models.tables import EvaluationRecord, ValidationRecord

MAX_RESULTS = 20


class EvaluationRepository(Repository):
    """Reads evaluations of adapters on test sets."""

    _validation: ValidationRecord | None = None

    def get_validation(self, task: int, model: str) -> ValidationRecord | None:
        """Return a model's validation. Holding on to it lets the session return it again without a query."""
        self._validation = self._session.get(ValidationRecord, (task, model))
        return self._validation

    def list_for_task(
        self, task: int, after: Key | None = None, limit: int | None = None
    ) -> list[EvaluationRecord]:
        """Return a task's evaluations, sorted by round and name.

        Args:
            task: Task number.
            after: Pagination key `(round, name)` to start after.
            limit: Maximum number of rows; all if None.
        """
        order = EvaluationRecord.round, collate_binary(self._session, EvaluationRecord.name)
        query = select(EvaluationRecord).filter_by(task=task).where(tuple_(*order) > (after or (-1, "")))
        return list(self._session.scalars(query.order_by(*order).limit(limit)))

    def largest_by_digest(self, digests: Collection[str]) -> dict[str, EvaluationResponse]:
        """Return each adapter's evaluation on its largest test set, keyed by adapter digest."""
        found = self._session.scalars(self._largest_first(digests)).all()
        largest = {each.digest: each for each in reversed(found)}
        return {digest: EvaluationResponse.model_validate(each) for digest, each in largest.items()}

    def load_validation_summaries(
        self, tasks: Collection[int]
    ) -> dict[tuple[int, str], ValidationSummaryResponse]:
        """Return the main results of these tasks' validated models, keyed by task and model digest."""
        record = ValidationRecord
        query = select(record.task, record.model_digest, record.summary).where(record.task.in_(tasks))
        return {
            (task, model): ValidationSummaryResponse.model_validate(summary)
            for task, model, summary in self._session.execute(query)
        }

    def curves(
        self, tasks: Sequence[TaskResponse], *, first_and_last_only: bool = False
    ) -> dict[int, dict[int, EvaluationResponse]]:
        """Return each task's learning curve, keyed by task and round, in one query.

        A curve uses the test set of the task's newest evaluation that has an accuracy.

        Args:
            tasks: The tasks to load curves for.
            first_and_last_only: Return only the initial adapter's point and the newest one.
        """
        record, found = EvaluationRecord, {task.task: list[EvaluationRecord]() for task in tasks}
        is_final, is_voided = (
            select(LABELS.c.key).filter_by(label=label, value=record.digest).exists()
            for label in (Label.MODEL, Label.VOIDED)
        )
        is_first = tuple_(record.task, record.digest).in_(
            [(each.task, each.terms.initial_adapter_digest) for each in tasks]
        )
        wanted = (
            record.task.in_(found),
            record.correct.is_not(None),
            is_final & ~is_voided & (record.round > 0) | is_first,
        )
        query = select(record).where(*wanted).order_by(record.round, record.records, record.name)
        if first_and_last_only:
            newest = (
                select(record.task, func.max(record.round))
                .where(*wanted)
                .group_by(record.task)
                .correlate(None)
            )
            query = query.where(is_first | tuple_(record.task, record.round).in_(newest))
        for each in self._session.scalars(query) if tasks else ():
            found[each.task].append(each)
        return {
            task: {
                each.round: EvaluationResponse.from_source(each)
                for each in own
                if _test_set(each) == _test_set(own[-1])
            }
            for task, own in found.items()
        }

    def list_results(self, digest: str) -> tuple[ResultsResponse, ...]:
        """Return an adapter's evaluations, including metrics per data subset, largest test set first."""
        query = self._largest_first([digest]).options(undefer(EvaluationRecord.strata)).limit(MAX_RESULTS)
        return tuple(map(ResultsResponse.model_validate, self._session.scalars(query)))

    def list_for_card(
        self, task: int, round_number: int, digest: str
    ) -> tuple[tuple[EvaluationResponse, ...], tuple[ResultsResponse, ...]]:
        """Return a task's evaluations up to a model's round, and that model's `list_results`, in one query.

        Args:
            task: Task number.
            round_number: The model's round.
            digest: The model's adapter digest.
        """
        record = EvaluationRecord
        is_own, is_earlier = record.digest == digest, (record.task == task) & (record.round <= round_number)
        query = select(record, case((is_own, record.strata))).where(is_own | is_earlier)
        history, results = [], []
        for each, strata in self._session.execute(query):
            if each.task == task and each.round <= round_number:
                history.append(EvaluationResponse.from_source(each))
            if each.digest == digest:
                results.append(ResultsResponse.from_source(each, strata=strata))
        history.sort(key=lambda each: (each.round, each.name))
        results.sort(key=lambda each: (-each.records, each.name, each.task, each.round))
        return tuple(history), tuple(results[:MAX_RESULTS])

    def _largest_first(self, digests: Collection[str]) -> Select[Any]:
        record, name = EvaluationRecord, collate_binary(self._session, EvaluationRecord.name)
        query = select(record).where(record.digest.in_(digests))
        return query.order_by(record.records.desc(), name, record.task, record.round)

    def references_digest(self, digest: str) -> bool:
        """Return whether any evaluation refers to this adapter."""
        query = select(EvaluationRecord.task).where(EvaluationRecord.digest == digest).limit(1)
        return self._session.scalar(query) is not None


def _test_set(evaluation: EvaluationRecord) -> tuple[str | None, int]:
    return evaluation.test_set_digest, evaluation.records
