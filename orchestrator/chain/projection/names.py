"""Display names of nodes and tasks. The chain has none, so a rebuild leaves them as they are."""

from collections.abc import Collection

from sqlalchemy import ColumnElement, delete, func, select

from orchestrator.chain.projection.tables import NameRow
from orchestrator.database import Repository
from orchestrator.database.base import Address


class NameRepository(Repository):
    """Display names of nodes and tasks."""

    _in_memory: dict[str, str] | None = None

    def keep_in_memory(self) -> None:
        """All names cost one statement from now on. For a unit that only reads."""
        self._in_memory = self._read()

    def names(self) -> dict[str, str]:
        """Name by node address."""
        found = self._read(func.length(NameRow.subject) == Address.length)
        return {subject: name for subject, name in found.items() if len(subject) == Address.length}

    def get_names(self, subjects: Collection[str]) -> dict[str, str]:
        """The names of some nodes and specs, as far as they have one."""
        found = self._read(NameRow.subject.in_(subjects))
        return {subject: found[subject] for subject in subjects if subject in found}

    def get_task_name(self, spec_digest: str) -> str | None:
        """The name of the task with that spec."""
        return self.get_names([spec_digest]).get(spec_digest)

    def _read(self, *conditions: ColumnElement[bool]) -> dict[str, str]:
        """At least those that meet the conditions."""
        if self._in_memory is not None:
            return self._in_memory
        return dict(self._session.execute(select(NameRow.subject, NameRow.name).where(*conditions)).all())

    def set_name(self, subject: str, name: str) -> None:
        """Name a node by its address, or a task by its spec's digest."""
        self._session.merge(NameRow(subject=subject, name=name))

    def remove(self, subject: str) -> None:
        """Forget a name."""
        self._session.execute(delete(NameRow).filter_by(subject=subject))
