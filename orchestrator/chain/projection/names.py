"""Display names of nodes and tasks. They are not on chain, so a projection rebuild keeps them."""

from collections.abc import Collection

from sqlalchemy import ColumnElement, delete, func, select

from collegium.common.database.base import AddressColumn
from orchestrator.chain.projection.tables import NameRow
from orchestrator.database import Repository


class NameRepository(Repository):
    """Display names, keyed by subject: a node's address or a task spec's digest."""

    _in_memory: dict[str, str] | None = None

    def preload(self) -> None:
        """Preload all names in one query. Use only in a read-only unit of work."""
        self._in_memory = self._read()

    def names(self) -> dict[str, str]:
        """Return the names of all nodes, by address."""
        found = self._read(func.length(NameRow.subject) == AddressColumn.length)
        return {subject: name for subject, name in found.items() if len(subject) == AddressColumn.length}

    def get_names(self, subjects: Collection[str]) -> dict[str, str]:
        """Return the names of those node addresses and spec digests that have one."""
        found = self._read(NameRow.subject.in_(subjects))
        return {subject: found[subject] for subject in subjects if subject in found}

    def get_task_name(self, spec_digest: str) -> str | None:
        """Return the name of the task with this spec, or None."""
        return self.get_names([spec_digest]).get(spec_digest)

    def _read(self, *conditions: ColumnElement[bool]) -> dict[str, str]:
        """Return the matching names, or all names if they were preloaded."""
        if self._in_memory is not None:
            return self._in_memory
        return dict(self._session.execute(select(NameRow.subject, NameRow.name).where(*conditions)).all())

    def set_name(self, subject: str, name: str) -> None:
        """Set the name of a node address or a spec digest."""
        self._session.merge(NameRow(subject=subject, name=name))

    def remove(self, subject: str) -> None:
        """Delete the name of a node address or a spec digest."""
        self._session.execute(delete(NameRow).filter_by(subject=subject))
