"""Units of work: a unit is one transaction; a writing one holds the database's write lock from its start.

What was written in a unit becomes visible all at once when its ``with`` block ends without an error, and not
at all otherwise.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Protocol

from sqlalchemy import CursorResult, Engine, PoolProxiedConnection, event
from sqlalchemy.exc import DBAPIError, IntegrityError, OperationalError, SQLAlchemyError
from sqlalchemy.exc import TimeoutError as NoConnectionFree
from sqlalchemy.orm import ORMExecuteState, Session, UOWTransaction

from orchestrator.database.absences import AbsenceRepository
from orchestrator.database.audit import AuditRepository
from orchestrator.database.audit_models import AuditRowRow, RefusalRow, UsageRow
from orchestrator.database.credentials import (
    SessionRepository,
    TokenRepository,
)
from orchestrator.database.declarations import DeclarationRepository
from orchestrator.database.engine import open_engine, writing
from orchestrator.database.enrolment import EnrolmentRepository
from orchestrator.database.hub_records import (
    EvaluationRepository,
    FlowerRunRepository,
    NodeNameRepository,
    StreamRepository,
    TaskOrderRepository,
)
from orchestrator.database.idempotency import IdempotencyRepository
from orchestrator.database.lease import LeaseRepository
from orchestrator.database.models import IdempotencyRow, StreamRow
from orchestrator.database.outbox import OutboxRepository
from orchestrator.database.projection import ProjectionRepository
from orchestrator.database.refusals import RefusalRepository
from orchestrator.database.turns import Turn
from orchestrator.database.usage import UsageRepository
from orchestrator.database.webhooks import WebhookRepository
from orchestrator.database.witnesses import WitnessRepository
from orchestrator.domain.errors import Conflict
from orchestrator.domain.records import RecordsUnavailable

_NOT_MIGRATED = ("42P01", "42703")
"""PostgreSQL's codes for a missing table and a missing column; for SQLite both are operational errors."""
_CHANGED = "collegium_changed"
_NO_STATE = (StreamRow, IdempotencyRow, AuditRowRow, RefusalRow, UsageRow)
"""What is written of a change, and is none itself."""


class Unit:
    """One transaction and its repositories."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.absences = AbsenceRepository(session)
        self.declarations = DeclarationRepository(session)
        self.enrolments = EnrolmentRepository(session)
        self.audit = AuditRepository(session)
        self.refusals = RefusalRepository(session)
        self.usage = UsageRepository(session)
        self.projection = ProjectionRepository(session)
        self.outbox = OutboxRepository(session)
        self.lease = LeaseRepository(session)
        self.witnesses = WitnessRepository(session)
        self.stream = StreamRepository(session)
        self.orders = TaskOrderRepository(session)
        self.names = NodeNameRepository(session)
        self.tokens = TokenRepository(session)
        self.sessions = SessionRepository(session)
        self.evaluations = EvaluationRepository(session)
        self.flower_runs = FlowerRunRepository(session)
        self.idempotency = IdempotencyRepository(session)
        self.webhooks = WebhookRepository(session)

    def take_changes(self) -> bool:
        """Whether the unit has changed anything that is state since this was asked last."""
        if any(map(_is_state, _pending(self._session))):
            self._session.flush()
        return bool(self._session.info.pop(_CHANGED, False))

    def note_change(self) -> None:
        """Say that something changed which is not in the database."""
        self._session.info[_CHANGED] = True


class _WatchedSession(Session):
    """A session that knows whether it has changed anything."""


@event.listens_for(_WatchedSession, "after_flush")
def _note_flush(session: Session, _: UOWTransaction) -> None:
    if any(map(_is_state, _pending(session))):
        session.info[_CHANGED] = True


def _pending(session: Session) -> Iterator[object]:
    """Rows that the next flush writes, or that this one has written."""
    yield from session.new
    yield from session.deleted
    yield from (row for row in session.dirty if session.is_modified(row))


def _is_state(row: object) -> bool:
    return not isinstance(row, _NO_STATE)


@event.listens_for(_WatchedSession, "do_orm_execute")
def _note_statement(state: ORMExecuteState) -> Any:
    if not (state.is_insert or state.is_update or state.is_delete):
        return None
    if state.bind_mapper is not None and issubclass(state.bind_mapper.class_, _NO_STATE):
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


class Records(Protocol):
    """Where units come from: the database, or a wrapper that audits writes or ties them to the lease."""

    def read(self) -> AbstractContextManager[Unit]:
        """A unit that sees one consistent state and changes nothing."""

    def write(self) -> AbstractContextManager[Unit]:
        """A unit that is committed at the end of its block, or undone by an error."""

    def version(self) -> int | None:
        """A number that changes whenever anything is written; None when that cannot be told at once.

        It is asked for on the event loop: it must not wait.
        """


class DatabaseRecords:
    """``Records`` over a database that SQLAlchemy knows."""

    def __init__(self, engine: Engine) -> None:
        self._reading = engine
        self._writing = writing(engine)
        self._watching: PoolProxiedConnection | None = None
        self._turn = Turn()

    @contextmanager
    def read(self) -> Iterator[Unit]:
        """A unit that sees one consistent state and changes nothing."""
        with _translated(), Session(self._reading) as session:
            yield Unit(session)

    @contextmanager
    def write(self) -> Iterator[Unit]:
        """A unit that is committed at the end of its block, or undone by an error."""
        with _translated(), self._turn, _WatchedSession(self._writing) as session, session.begin():
            yield Unit(session)

    def version(self) -> int | None:
        """A number that changes with every commit to a SQLite file; None elsewhere.

        SQLite counts the commits of other connections, in any process; this one writes nothing.
        """
        if self._reading.dialect.name != "sqlite":
            return None
        try:
            if self._watching is None:
                self._watching = self._reading.raw_connection()
            cursor = self._watching.cursor()
            cursor.execute("PRAGMA data_version")
            version: int = cursor.fetchall()[0][0]
        except (sqlite3.Error, SQLAlchemyError):
            return None
        return version

    def close(self) -> None:
        """Close all connections."""
        if self._watching is not None:
            self._watching.close()
        self._reading.dispose()


def open_records(database_url: str) -> DatabaseRecords:
    """The records in the database at a SQLAlchemy URL; a SQLite file's folder is made when missing."""
    return DatabaseRecords(open_engine(database_url))


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (OperationalError, NoConnectionFree) as error:
        raise RecordsUnavailable("the database cannot be used at the moment") from error
    except IntegrityError as error:
        raise Conflict("somebody else recorded the same at the same time; ask again") from error
    except DBAPIError as error:
        if error.connection_invalidated:
            raise RecordsUnavailable("the connection to the database is lost") from error
        if getattr(error.orig, "sqlstate", None) in _NOT_MIGRATED:
            raise RecordsUnavailable("the database has another schema than this version") from error
        raise
