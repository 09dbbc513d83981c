"""Database queries for task spec metadata and task templates."""

from collections.abc import Collection
from dataclasses import dataclass
from operator import attrgetter

from sqlalchemy import delete, func, select, union

from contracts.api.drafts import TaskTemplateResponse
from contracts.api.statistics import StatisticsResponse
from contracts.protocol.early_stopping import EarlyStopping
from contracts.task import TaskSpec
from orchestrator.chain.projection.state import TaskState
from orchestrator.chain.projection.tables import NameRow
from orchestrator.database import Repository
from orchestrator.database.base import DigestText
from orchestrator.tasks.rules import find_early_stop
from orchestrator.tasks.tables import SpecMetadata, TemplateStatistics

_OF_A_TASK = func.length(NameRow.subject) == DigestText.length
_SAME_SPEC = SpecMetadata.spec_digest == NameRow.subject


@dataclass(frozen=True)
class TaskSummary:
    """A task's name, purpose and early stopping rule, and the nodes asked to approve it (all, if empty)."""

    name: str | None = None
    purpose: str | None = None
    requested_nodes: tuple[str, ...] = ()
    early_stopping: EarlyStopping | None = None


class SpecRepository(Repository):
    """Reads and writes the metadata of task specs."""

    def summaries(self, spec_digests: Collection[str]) -> dict[str, TaskSummary]:
        """Return each task's name, purpose, requested nodes and early stopping rule, keyed by spec digest.

        A task that was created without the hub has no name.
        """
        known = union(
            select(NameRow.subject.label("digest")).where(NameRow.subject.in_(spec_digests)),
            select(SpecMetadata.spec_digest).where(SpecMetadata.spec_digest.in_(spec_digests)),
        ).subquery()
        query = (
            select(
                known.c.digest,
                NameRow.name,
                SpecMetadata.purpose,
                SpecMetadata.requested_nodes,
                SpecMetadata.early_stopping,
            )
            .select_from(known)
            .outerjoin(NameRow, NameRow.subject == known.c.digest)
            .outerjoin(SpecMetadata, SpecMetadata.spec_digest == known.c.digest)
        )
        return dict.fromkeys(spec_digests, TaskSummary()) | {
            digest: TaskSummary(name, purpose, tuple(nodes or ()), EarlyStopping(**rule) if rule else None)
            for digest, name, purpose, nodes, rule in self._session.execute(query)
        }

    def find_stopped_early(self, tasks: Collection[TaskState]) -> set[int]:
        """Return the numbers of those tasks that have stopped early."""
        summaries = self.summaries({task.terms.spec_digest for task in tasks})
        return {
            task.task
            for task in tasks
            if find_early_stop(task, summaries[task.terms.spec_digest].early_stopping)
        }

    def names(self) -> dict[str, str]:
        """Return the names of all tasks ever drafted at this hub, keyed by spec digest."""
        return {row.subject: row.name for row in self._session.scalars(select(NameRow).where(_OF_A_TASK))}

    def unindexed(self, limit: int) -> list[str]:
        """Return up to `limit` digests of drafted specs whose purpose and stopping rule are not stored."""
        query = select(NameRow.subject).outerjoin(SpecMetadata, _SAME_SPEC)
        return list(
            self._session.scalars(query.where(_OF_A_TASK, SpecMetadata.spec_digest.is_(None)).limit(limit))
        )

    def filter_unindexed(self, spec_digests: set[str]) -> list[str]:
        """Return, sorted, the given digests of specs whose purpose and stopping rule are not stored yet."""
        query = select(SpecMetadata.spec_digest).where(SpecMetadata.spec_digest.in_(spec_digests))
        return sorted(spec_digests.difference(self._session.scalars(query)))

    def upsert(self, spec_digest: str, spec: TaskSpec | None) -> SpecMetadata:
        """Store a task spec's purpose, plugin and early stopping rule, and return the database row.

        Pass None for a spec that cannot be loaded; all values are then stored as None.
        """
        note = self._session.get(SpecMetadata, spec_digest) or SpecMetadata(spec_digest)
        note.purpose = spec.purpose if spec else None
        note.plugin_digest = spec.plugin if spec else None
        note.early_stopping = spec.early_stopping.model_dump() if spec and spec.early_stopping else None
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
        return sorted(task_templates, key=attrgetter("base_model", "adapter_bytes", "task_template"))

    def list_statistics(self, template: str) -> list[StatisticsResponse]:
        """Return each network's statistics for a task template, sorted by node."""
        found = self._session.scalars(select(TemplateStatistics).filter_by(spec_digest=template))
        return sorted(map(StatisticsResponse.model_validate, found), key=lambda each: each.node)

    def delete_statistics(self, template: str) -> None:
        """Delete all statistics for a task template."""
        self._session.execute(delete(TemplateStatistics).filter_by(spec_digest=template))

    def names_plugin(self, digest: str) -> bool:
        """Return whether this artifact is the plugin of a spec that has been a task or a template."""
        return self._session.scalar(select(SpecMetadata).filter_by(plugin_digest=digest).limit(1)) is not None

    def references_digest(self, digest: str) -> bool:
        """Return whether this artifact is a plugin in use, or a task template needs it."""
        return self.names_plugin(digest) or any(
            digest in (task_template.task_template, task_template.initial_adapter_digest)
            for task_template in self.task_templates()
        )
