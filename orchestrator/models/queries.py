"""Database queries for validations."""

from collections.abc import Collection

from sqlalchemy import select

from contracts.api.models import ValidationSummaryResponse
from orchestrator.database import Repository
from orchestrator.models.tables import ValidationRecord


class ValidationRepository(Repository):
    """Reads the models' validations."""

    _validation: ValidationRecord | None = None

    def get_validation(self, task: int, model: str) -> ValidationRecord | None:
        """Return a model's validation. Holding on to it lets the session return it again without a query."""
        self._validation = self._session.get(ValidationRecord, (task, model))
        return self._validation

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
