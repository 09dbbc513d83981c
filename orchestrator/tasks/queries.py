"""Database queries for task spec metadata and task templates."""

from collections.abc import Collection
from dataclasses import dataclass

from sqlalchemy import func, select

from contracts.api.drafts import TaskTemplateResponse
from orchestrator.chain.projection.tables import NameRow
from orchestrator.database import Repository
from orchestrator.database.base import DigestText
from orchestrator.tasks.tables import SpecMetadata

_OF_A_TASK = func.length(NameRow.subject) == DigestText.length
_SAME_SPEC = SpecMetadata.spec_digest == NameRow.subject


@dataclass(frozen=True)
class TaskSummary:
    """A task's name and purpose, and the nodes asked to approve it (all, if empty)."""

    name: str | None = None
    purpose: str | None = None
    requested_nodes: tuple[str, ...] = ()


class SpecRepository(Repository):
    """Reads and writes the metadata of task specs."""

    def summaries(self, spec_digests: Collection[str]) -> dict[str, TaskSummary]:
        """Return the task name, purpose and requested nodes for each spec digest.

        The summary is empty for a task that was created without the hub.
        """
        columns = select(NameRow.subject, NameRow.name, SpecMetadata.purpose, SpecMetadata.requested_nodes)
        query = columns.outerjoin(SpecMetadata, _SAME_SPEC).where(NameRow.subject.in_(spec_digests))
        return dict.fromkeys(spec_digests, TaskSummary()) | {
            digest: TaskSummary(name, purpose, tuple(requested_nodes or ()))
            for digest, name, purpose, requested_nodes in self._session.execute(query)
        }

    def names(self) -> dict[str, str]:
        """Return the names of all tasks ever drafted at this hub, keyed by spec digest."""
        return {row.subject: row.name for row in self._session.scalars(select(NameRow).where(_OF_A_TASK))}

    def unindexed(self, limit: int) -> list[str]:
        """Return up to `limit` digests of drafted task specs whose metadata has not been extracted yet."""
        query = select(NameRow.subject).outerjoin(SpecMetadata, _SAME_SPEC)
        return list(
            self._session.scalars(query.where(_OF_A_TASK, SpecMetadata.spec_digest.is_(None)).limit(limit))
        )

    def upsert(self, spec_digest: str, purpose: str | None) -> SpecMetadata:
        """Set a spec's purpose and return its metadata row, creating the row if needed."""
        note = self._session.get(SpecMetadata, spec_digest) or SpecMetadata(spec_digest)
        note.purpose = purpose
        self._session.add(note)
        return note

    def sources(self) -> dict[str, str]:
        """Return the digest of the model that each task continues from, keyed by spec digest.

        Only tasks whose initial adapter is a copy of that model without its outer optimiser state are
        included.
        """
        query = select(SpecMetadata.spec_digest, SpecMetadata.source_digest)
        return {spec: source for spec, source in self._session.execute(query) if source is not None}

    def task_templates(self) -> list[TaskTemplateResponse]:
        """Return all task templates, sorted by base model and adapter size."""
        found = self._session.scalars(
            select(SpecMetadata.task_template).where(SpecMetadata.task_template.is_not(None))
        )
        task_templates = map(TaskTemplateResponse.model_validate, found)
        return sorted(
            task_templates,
            key=lambda task_template: (
                task_template.base_model,
                task_template.adapter_bytes,
                task_template.task_template,
            ),
        )

    def references_digest(self, digest: str) -> bool:
        """Return whether a task template needs this artifact."""
        return any(
            digest in (task_template.task_template, task_template.initial_adapter_digest)
            for task_template in self.task_templates()
        )
