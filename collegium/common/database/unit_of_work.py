"""The unit of work pattern: one transaction per `with` block.

A write transaction holds the database's write lock from its start. It commits when the block ends, and rolls
back on an exception.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Protocol, TypeVar, cast

from sqlalchemy import URL, ColumnElement, CursorResult, Engine, Select, event, func, select
from sqlalchemy.exc import DBAPIError, IntegrityError, OperationalError
from sqlalchemy.exc import TimeoutError as NoConnectionFree
from sqlalchemy.orm import InstrumentedAttribute, ORMExecuteState, Session, UOWTransaction

from collegium.common.database.base import Base
from collegium.common.database.engine import LOCK_POLL_S, LOCK_TIMEOUT_S, open_engine, with_write_lock
from collegium.common.web.errors import ConflictError, DatabaseUnavailableError
from collegium.common.web.keyset import Key, Page

_NOT_MIGRATED = ("42P01", "42703")
"""PostgreSQL's codes for a missing table and column. SQLite raises `OperationalError` for both."""
_CHANGED = "collegium_changed"


class Repository:
    """Base class for a group of related queries, used as `unit[OutboxRepository].queued()`."""

    def __init__(self, session: Session) -> None:
        self._session = session


Kind = TypeVar("Kind", bound=Repository)

Row = TypeVar("Row")


class UnitOfWork(Session):
    """A SQLAlchemy session for one transaction, with access to repositories."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine, expire_on_commit=False)
        self._repositories: dict[type, Any] = {}

    def __getitem__(self, kind: type[Kind]) -> Kind:
        """Return this transaction's instance of a repository class, which may cache what it reads."""
        if kind not in self._repositories:
            self._repositories[kind] = kind(self)
        return cast(Kind, self._repositories[kind])

    def close(self) -> None:
        """Close the session, and break the reference cycle with its repositories."""
        self._repositories.clear()
        super().close()

    def take_changes(self) -> bool:
        """Return whether this transaction made changes that need an audit row since the last call.

        Resets that flag.
        """
        if any(map(_is_state, _pending(self))):
            self.flush()
        return bool(self.info.pop(_CHANGED, False))

    def note_change(self) -> None:
        """Mark the transaction as having changed state, so that it gets an audit row."""
        self.info[_CHANGED] = True

    def count(self, table: type[Base], *conditions: ColumnElement[bool]) -> int:
        """Return the number of rows in a table that meet all conditions."""
        return self.scalar(select(func.count()).select_from(table).where(*conditions)) or 0

    def page(
        self, query: Select[Row], number: InstrumentedAttribute[int], after: Key | None, limit: int
    ) -> Page[Row]:
        """Run a query and return one page of its rows.

        Args:
            query: The query, without ordering or limit.
            number: Unique integer column to sort and paginate by.
            after: Key to start after, or None for the first page.
            limit: Page size.
        """
        query = query.where(number > (0 if after is None else after[0])).order_by(number).limit(limit + 1)
        return Page.from_rows(self.scalars(query).all(), limit, lambda row: (getattr(row, number.key),))


class _WritingUnit(UnitOfWork):
    """A write transaction that tracks whether it has changed anything."""


@event.listens_for(_WritingUnit, "after_flush")
def _note_flush(session: Session, _: UOWTransaction) -> None:
    if any(map(_is_state, _pending(session))):
        session.info[_CHANGED] = True


def _pending(session: Session) -> Iterator[object]:
    """Yield the new, deleted and modified rows of the current flush."""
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
    # A statement that matched no rows is not a change.
    if isinstance(result, CursorResult) and not result.returns_rows:
        has_changed = result.rowcount != 0
    else:
        # With RETURNING there is no row count: buffer the rows, and pass on a copy.
        returned = result.freeze()
        has_changed, result = bool(returned.data), returned()
    if has_changed:
        state.session.info[_CHANGED] = True
    return result


class Database(Protocol):
    """A source of transactions: the database itself, or a wrapper that adds auditing or fencing."""

    def read(self) -> AbstractContextManager[UnitOfWork]:
        """Open a read-only transaction with a consistent snapshot."""

    def write(self) -> AbstractContextManager[UnitOfWork]:
        """Open a write transaction that commits at the end of the block, or rolls back on an exception."""


class SqlDatabase:
    """The `Database` implementation for a SQLAlchemy engine."""

    def __init__(self, engine: Engine) -> None:
        self._reading = engine
        self._writing = with_write_lock(engine)
        self._write_lock = threading.Lock()

    @contextmanager
    def read(self) -> Iterator[UnitOfWork]:
        """Open a read-only transaction with a consistent snapshot."""
        with _translated(), UnitOfWork(self._reading) as unit:
            yield unit

    @contextmanager
    def write(self) -> Iterator[UnitOfWork]:
        """Open a write transaction that commits at the end of the block, or rolls back on an exception."""
        with _translated(), self._hold_write_lock(), _WritingUnit(self._writing) as unit, unit.begin():
            yield unit

    def close(self) -> None:
        """Close all connections."""
        self._reading.dispose()

    @contextmanager
    def _hold_write_lock(self) -> Iterator[None]:
        """Queue this process's writers before they take a connection from the pool, which readers need."""
        must_wait = not self._write_lock.acquire(blocking=False)
        if must_wait and not self._write_lock.acquire(timeout=LOCK_TIMEOUT_S):
            raise DatabaseUnavailableError("timed out waiting for other database writers")
        try:
            if must_wait:
                # Without this delay, this process would always win the database's lock again.
                time.sleep(LOCK_POLL_S)
            yield
        finally:
            self._write_lock.release()


def connect_database(database_url: str | URL) -> SqlDatabase:
    """Connect to the database at a SQLAlchemy URL. The folder of a SQLite file is created if needed."""
    return SqlDatabase(open_engine(database_url))


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (OperationalError, NoConnectionFree) as error:
        raise DatabaseUnavailableError("the database cannot be used at the moment") from error
    except IntegrityError as error:
        raise ConflictError("a concurrent request stored the same data; retry") from error
    except DBAPIError as error:
        if error.connection_invalidated:
            raise DatabaseUnavailableError("the connection to the database is lost") from error
        if getattr(error.orig, "sqlstate", None) in _NOT_MIGRATED:
            raise DatabaseUnavailableError("the database has another schema than this version") from error
        raise
