"""SQLAlchemy engines for SQLite and PostgreSQL, with one writer and concurrent readers.

On both databases, a write transaction holds a global write lock from start to end. Its reads therefore stay
valid, it never needs a retry, and row ids are assigned in commit order. Waiting for the lock times out after
ten seconds.
"""

import sqlite3
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from sqlalchemy import URL, Connection, Dialect, Engine, create_engine, event, make_url

LOCK_TIMEOUT_S = 10.0
_LOCK_TIMEOUT_MS = int(1000 * LOCK_TIMEOUT_S)
LOCK_POLL_S = 0.001
"""Polling interval while another process holds SQLite's write lock."""
_PRIMARY_CODE = 0xFF
"""Mask for SQLite's primary result code; the higher bits are the extended code."""
_WRITES = "collegium_writes"
_WRITE_LOCK = int.from_bytes(b"colleg")
"""Id of the PostgreSQL advisory lock. Such locks are scoped to one database."""
_POSTGRESQL_CONNECTION = {
    "connect_timeout": 10,
    # Detect a dead server within a minute.
    "keepalives_idle": 20,
    "keepalives_interval": 10,
    "keepalives_count": 3,
    "tcp_user_timeout": 30_000,
}
# The timeouts keep a frozen process from holding the lock forever. They are set per transaction, and no
# statement is prepared, because behind a pooler such as PgBouncer each transaction may get another
# connection.
_BEGIN_TO_WRITE = (
    "SELECT set_config('lock_timeout', %s, true),"
    f" set_config('idle_in_transaction_session_timeout', '60s', true), pg_advisory_xact_lock({_WRITE_LOCK})"
)


def open_engine(database_url: str | URL, *, no_timeout: bool = False) -> Engine:
    """Create an engine for a database. The folder of a SQLite file is created if needed.

    Args:
        database_url: SQLAlchemy URL of a SQLite or PostgreSQL database.
        no_timeout: Let PostgreSQL statements run without a time limit, as migrations need.
    """
    url = make_url(database_url)
    return _open_sqlite(url) if url.get_backend_name() == "sqlite" else _open_postgresql(url, no_timeout)


def with_write_lock(engine: Engine) -> Engine:
    """Return a variant of the engine whose transactions begin by taking the write lock."""
    if engine.dialect.name == "sqlite":
        return engine.execution_options(**{_WRITES: True})
    # READ COMMITTED takes each statement's snapshot after the lock has been acquired.
    return engine.execution_options(**{_WRITES: True}, isolation_level="READ COMMITTED")


def _open_sqlite(url: URL) -> Engine:
    if url.database:
        Path(url.database).parent.mkdir(parents=True, exist_ok=True)
    # Parameters of failed statements would be logged, and some are secrets.
    engine = create_engine(url, hide_parameters=True)
    event.listen(engine, "connect", _prepare_sqlite)
    event.listen(engine, "begin", _begin_sqlite)
    return engine


def _open_postgresql(url: URL, no_timeout: bool) -> Engine:
    settings = {name: value for name, value in _POSTGRESQL_CONNECTION.items() if name not in url.query}
    # REPEATABLE READ gives read transactions a consistent snapshot.
    engine = create_engine(
        url,
        pool_pre_ping=True,
        isolation_level="REPEATABLE READ",
        connect_args=settings | {"prepare_threshold": None},
        hide_parameters=True,
    )
    event.listen(engine, "begin", _begin_postgresql)
    if not no_timeout:
        event.listen(engine, "do_connect", _connect_with_deadline)
    return engine


def _connect_with_deadline(
    _dialect: Dialect, _record: Any, arguments: Sequence[Any], options: Mapping[str, Any]
) -> object:
    # Imported here, because SQLite installations may not have psycopg.
    from collegium.common.database.postgresql_timeout import TimeoutConnection

    return TimeoutConnection.connect(*arguments, **options)


def _prepare_sqlite(connection: sqlite3.Connection, _: Any) -> None:
    # The driver's own transaction control starts transactions late and cannot take the write lock first.
    connection.isolation_level = None
    for pragma in (
        "journal_mode = WAL",
        "foreign_keys = ON",
        f"busy_timeout = {_LOCK_TIMEOUT_MS}",
        "synchronous = FULL",
    ):
        connection.execute(f"PRAGMA {pragma}")


def _begin_sqlite(connection: Connection) -> None:
    if _writes(connection):
        _take_write_lock(connection)
    else:
        connection.exec_driver_sql("BEGIN")


def _take_write_lock(connection: Connection) -> None:
    """Begin a write transaction, polling at a constant interval for the lock.

    SQLite's own busy handler backs off to 100 ms, which lets newer writers starve the one that has waited
    longest.
    """
    driver = connection.connection.driver_connection
    assert isinstance(driver, sqlite3.Connection)
    give_up_s = time.monotonic() + LOCK_TIMEOUT_S
    driver.execute("PRAGMA busy_timeout = 0")
    try:
        while time.monotonic() < give_up_s:
            try:
                driver.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode & _PRIMARY_CODE != sqlite3.SQLITE_BUSY:
                    break
                time.sleep(LOCK_POLL_S)
            else:
                return
        # Try once more through SQLAlchemy, so that the error has its exception type.
        connection.exec_driver_sql("BEGIN IMMEDIATE")
    finally:
        driver.execute(f"PRAGMA busy_timeout = {_LOCK_TIMEOUT_MS}")


def _begin_postgresql(connection: Connection) -> None:
    if _writes(connection):
        connection.exec_driver_sql(_BEGIN_TO_WRITE, (str(_LOCK_TIMEOUT_MS),))


def _writes(connection: Connection) -> bool:
    return bool(connection.get_execution_options().get(_WRITES, False))
