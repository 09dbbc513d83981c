"""Display names of nodes and tasks. The chain has none, so a rebuild leaves them as they are."""

from collections.abc import Collection

from sqlalchemy import delete, func, select

from orchestrator.database import Repository
from orchestrator.database.base import Address
from orchestrator.projection.tables import NameRow


class NameRepository(Repository):
    """Display names of nodes and tasks."""

    def names(self) -> dict[str, str]:
        """Name by node address."""
        query = select(NameRow).where(func.length(NameRow.subject) == Address.length)
        return {row.subject: row.name for row in self._session.scalars(query)}

    def of_subjects(self, subjects: Collection[str]) -> dict[str, str]:
        """The names of some nodes and specs, as far as they have one."""
        query = select(NameRow).where(NameRow.subject.in_(subjects))
        return {row.subject: row.name for row in self._session.scalars(query)}

    def of_task(self, spec_digest: str) -> str | None:
        """The name of the task with that spec."""
        return self._session.scalar(select(NameRow.name).filter_by(subject=spec_digest))

    def set_name(self, subject: str, name: str) -> None:
        """Name a node by its address, or a task by its spec's digest."""
        self._session.merge(NameRow(subject=subject, name=name))

    def remove(self, subject: str) -> None:
        """Forget a name."""
        self._session.execute(delete(NameRow).filter_by(subject=subject))
