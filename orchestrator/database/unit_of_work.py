"""Units of work: a unit is one transaction; a writing one holds the database's write lock from its start.

What was written in a unit becomes visible all at once when its ``with`` block ends without an error, and not
at all otherwise.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Protocol, TypeVar, cast

from sqlalchemy import ColumnElement, CursorResult, Engine, Select, event, func, select
from sqlalchemy.exc import DBAPIError, IntegrityError, OperationalError
from sqlalchemy.exc import TimeoutError as NoConnectionFree
from sqlalchemy.orm import InstrumentedAttribute, ORMExecuteState, Session, UOWTransaction

from orchestrator.common.errors import ConflictError, DatabaseUnavailableError
from orchestrator.common.pagination import Key, Page
from orchestrator.database.base import Base
from orchestrator.database.engine import open_engine, with_write_lock
from orchestrator.database.write_lock import WriteLock

_NOT_MIGRATED = ("42P01", "42703")
"""PostgreSQL's codes for a missing table and a missing column; for SQLite both are operational errors."""
_CHANGED = "collegium_changed"


class Repository:
    """Queries that several callers share, named for what they answer: ``unit[OutboxRepository].queued()``."""

    def __init__(self, session: Session) -> None:
        self._session = session


Kind = TypeVar("Kind", bound=Repository)

Row = TypeVar("Row")


class UnitOfWork(Session):
    """One transaction and its repositories."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine, expire_on_commit=False)
        self._repositories: dict[type, Any] = {}

    def __getitem__(self, kind: type[Kind]) -> Kind:
        """The unit's repository of a kind: always the same one, which may remember what it has read."""
        if kind not in self._repositories:
            self._repositories[kind] = kind(self)
        return cast(Kind, self._repositories[kind])

    def close(self) -> None:
        """End the unit; it and its repositories would else hold each other until garbage is collected."""
        self._repositories.clear()
        super().close()

    def take_changes(self) -> bool:
        """Whether the unit has changed anything that is state since this was asked last."""
        if any(map(_is_state, _pending(self))):
            self.flush()
        return bool(self.info.pop(_CHANGED, False))

    def note_change(self) -> None:
        """Say that something changed which is not in the database."""
        self.info[_CHANGED] = True

    def count(self, table: type[Base], *conditions: ColumnElement[bool]) -> int:
        """How many rows of a table meet the conditions."""
        return self.scalar(select(func.count()).select_from(table).where(*conditions)) or 0

    def page(
        self, query: Select[Row], number: InstrumentedAttribute[int], after: Key | None, limit: int
    ) -> Page[Row]:
        """A page of a query's rows, in the order of a column that numbers them."""
        query = query.where(number > (0 if after is None else after[0])).order_by(number).limit(limit + 1)
        return Page.from_rows(self.scalars(query).all(), limit, lambda row: (getattr(row, number.key),))


class _WritingUnit(UnitOfWork):
    """A unit that knows whether it has changed anything."""


@event.listens_for(_WritingUnit, "after_flush")
def _note_flush(session: Session, _: UOWTransaction) -> None:
    if any(map(_is_state, _pending(session))):
        session.info[_CHANGED] = True


def _pending(session: Session) -> Iterator[object]:
    """Rows that the next flush writes, or that this one has written."""
    yield from session.new
    yield from session.deleted
    yield from (row for row in session.dirty if session.is_modified(row))


def _is_state(row: object) -> bool:
    return isinstance(row, Base) and row.is_state


@event.listens_for(_WritingUnit, "do_orm_execute")
def _note_statement(state: ORMExecuteState) -> Any:
    if not (state.is_insert or state.is_update or state.is_delete):
        return None
    if state.bind_mapper is not None and not state.bind_mapper.class_.is_state:
        return None
    result = state.invoke_statement()
    # Deleting what is not there changes nothing.
    if isinstance(result, CursorResult) and not result.returns_rows:
        has_changed = result.rowcount != 0
    else:
        # With RETURNING, the rows themselves tell; they are read here and handed on.
        returned = result.freeze()
        has_changed, result = bool(returned.data), returned()
    if has_changed:
        state.session.info[_CHANGED] = True
    return result


class Database(Protocol):
    """Where units come from: the database, or a wrapper that audits writes or ties them to the lease."""

    def read(self) -> AbstractContextManager[UnitOfWork]:
        """A unit that sees one consistent state and changes nothing."""

    def write(self) -> AbstractContextManager[UnitOfWork]:
        """A unit that is committed at the end of its block, or undone by an error."""


class SqlDatabase:
    """``Database`` over a database that SQLAlchemy knows."""

    def __init__(self, engine: Engine) -> None:
        self._reading = engine
        self._writing = with_write_lock(engine)
        self._write_lock = WriteLock()

    @contextmanager
    def read(self) -> Iterator[UnitOfWork]:
        """A unit that sees one consistent state and changes nothing."""
        with _translated(), UnitOfWork(self._reading) as unit:
            yield unit

    @contextmanager
    def write(self) -> Iterator[UnitOfWork]:
        """A unit that is committed at the end of its block, or undone by an error."""
        with _translated(), self._write_lock, _WritingUnit(self._writing) as unit, unit.begin():
            yield unit

    def close(self) -> None:
        """Close all connections."""
        self._reading.dispose()


def connect_database(database_url: str) -> SqlDatabase:
    """The records in the database at a SQLAlchemy URL; a SQLite file's folder is made when missing."""
    return SqlDatabase(open_engine(database_url))


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (OperationalError, NoConnectionFree) as error:
        raise DatabaseUnavailableError("the database cannot be used at the moment") from error
    except IntegrityError as error:
        raise ConflictError("somebody else recorded the same at the same time; ask again") from error
    except DBAPIError as error:
        if error.connection_invalidated:
            raise DatabaseUnavailableError("the connection to the database is lost") from error
        if getattr(error.orig, "sqlstate", None) in _NOT_MIGRATED:
            raise DatabaseUnavailableError("the database has another schema than this version") from error
        raise
