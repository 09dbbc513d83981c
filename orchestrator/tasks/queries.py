"""What the hub has noted of task specs; one statement for each question."""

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
    """What people know a task by. ``requested_nodes`` are the nodes that the pages ask: all, if it is empty."""

    name: str | None = None
    purpose: str | None = None
    requested_nodes: tuple[str, ...] = ()


class SpecRepository(Repository):
    """Headings of tasks, and task_templates."""

    def summaries(self, spec_digests: Collection[str]) -> dict[str, TaskSummary]:
        """A heading for each digest; an empty one for a task that was made past the hub."""
        columns = select(NameRow.subject, NameRow.name, SpecMetadata.purpose, SpecMetadata.requested_nodes)
        query = columns.outerjoin(SpecMetadata, _SAME_SPEC).where(NameRow.subject.in_(spec_digests))
        return dict.fromkeys(spec_digests, TaskSummary()) | {
            digest: TaskSummary(name, purpose, tuple(requested_nodes or ()))
            for digest, name, purpose, requested_nodes in self._session.execute(query)
        }

    def names(self) -> dict[str, str]:
        """The name of every task that was ever drafted here, by its spec's digest."""
        return {row.subject: row.name for row in self._session.scalars(select(NameRow).where(_OF_A_TASK))}

    def unindexed(self, limit: int) -> list[str]:
        """The digests of specs that have a name and no note."""
        query = select(NameRow.subject).outerjoin(SpecMetadata, _SAME_SPEC)
        return list(
            self._session.scalars(query.where(_OF_A_TASK, SpecMetadata.spec_digest.is_(None)).limit(limit))
        )

    def upsert(self, spec_digest: str, purpose: str | None) -> SpecMetadata:
        """A spec's note, made if there is none."""
        note = self._session.get(SpecMetadata, spec_digest) or SpecMetadata(spec_digest)
        note.purpose = purpose
        self._session.add(note)
        return note

    def sources(self) -> dict[str, str]:
        """By spec digest, the model that its first adapter was cut from, where that has other bytes."""
        query = select(SpecMetadata.spec_digest, SpecMetadata.source_digest)
        return {spec: source for spec, source in self._session.execute(query) if source is not None}

    def task_templates(self) -> list[TaskTemplateResponse]:
        """All task_templates, by base model and size."""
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
        """Whether an task_template needs an artifact."""
        return any(
            digest in (task_template.task_template, task_template.initial_adapter_digest)
            for task_template in self.task_templates()
        )
