"""Database queries for task spec metadata and task templates."""

from collections.abc import Collection
from operator import attrgetter

from sqlalchemy import delete, func, select

from collegium.common.database.base import DigestText
from contracts.api.drafts import TaskTemplateResponse
from contracts.api.statistics import StatisticsResponse
from contracts.task import TaskSpec
from orchestrator.chain.projection.tables import NameRow
from orchestrator.database import Repository
from orchestrator.tasks.tables import SpecMetadata, TemplateStatistics

_OF_A_TASK = func.length(NameRow.subject) == DigestText.length
_SAME_SPEC = SpecMetadata.spec_digest == NameRow.subject


class SpecRepository(Repository):
    """Reads and writes the metadata of task specs."""

    _cache: dict[str, SpecMetadata] | None = None

    def enable_cache(self) -> None:
        """Read each spec's metadata only once. Use only in a read-only unit of work."""
        self._cache = {}

    def load_metadata(self, spec_digests: Collection[str]) -> dict[str, SpecMetadata]:
        """Return the metadata of specs by digest, in one query. It is empty if a spec is not indexed."""
        found = {} if self._cache is None else self._cache
        if missing := set(spec_digests).difference(found):
            query = select(SpecMetadata).where(SpecMetadata.spec_digest.in_(missing))
            stored = {each.spec_digest: each for each in self._session.scalars(query)}
            found |= {digest: stored.get(digest) or SpecMetadata(digest) for digest in missing}
        return {digest: found[digest] for digest in spec_digests}

    def names(self) -> dict[str, str]:
        """Return the names of all tasks ever drafted at this hub, keyed by spec digest."""
        return {row.subject: row.name for row in self._session.scalars(select(NameRow).where(_OF_A_TASK))}

    def unindexed(self, limit: int) -> list[str]:
        """Return up to `limit` digests of drafted specs whose metadata is not stored."""
        query = select(NameRow.subject).outerjoin(SpecMetadata, _SAME_SPEC)
        return list(
            self._session.scalars(query.where(_OF_A_TASK, SpecMetadata.spec_digest.is_(None)).limit(limit))
        )

    def filter_unindexed(self, spec_digests: set[str]) -> list[str]:
        """Return, sorted, the given digests of specs whose metadata is not stored yet."""
        query = select(SpecMetadata.spec_digest).where(SpecMetadata.spec_digest.in_(spec_digests))
        return sorted(spec_digests.difference(self._session.scalars(query)))

    def upsert(self, spec_digest: str, spec: TaskSpec | None) -> SpecMetadata:
        """Store a task spec's purpose and the files that it names, and return the database row.

        Pass None for a spec that cannot be loaded; all values are then stored as None.
        """
        note = self._session.get(SpecMetadata, spec_digest) or SpecMetadata(spec_digest)
        note.purpose = spec.purpose if spec else None
        note.plugin_digest = spec.plugin if spec else None
        note.probes_digest = spec.probes.digest if spec and spec.probes else None
        self._session.add(note)
        return note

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

    def names_file(self, digest: str) -> bool:
        """Return whether this artifact is the plugin or the probe records of a task or a template."""
        is_named = (SpecMetadata.plugin_digest == digest) | (SpecMetadata.probes_digest == digest)
        return self._session.scalar(select(SpecMetadata).where(is_named).limit(1)) is not None

    def references_digest(self, digest: str) -> bool:
        """Return whether a spec names this artifact, or a task template needs it."""
        return self.names_file(digest) or any(
            digest in (task_template.task_template, task_template.initial_adapter_digest)
            for task_template in self.task_templates()
        )
