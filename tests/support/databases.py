"""Test databases. A test that takes the ``databases`` fixture is parametrised over the backends."""

import json
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Protocol

from sqlalchemy import event, inspect

from collegium.common.database.engine import open_engine
from orchestrator.database import SqlDatabase, connect_database
from orchestrator.migrations.migrate import migrate
from tests.support.postgresql import PostgresqlServer
from tests.support.postgresql_pool import DatabasePool


class Databases(Protocol):
    """A factory of one test's databases on one backend."""

    def empty(self, folder: Path) -> str:
        """Return the URL of a new database without tables."""

    def new(self, folder: Path) -> str:
        """Return the URL of a new database with the current schema."""

    def close(self) -> None:
        """Remove the databases that were created so far."""


class SqliteDatabases:
    """SQLite files in the test's folder."""

    def empty(self, folder: Path) -> str:
        return f"sqlite:///{folder}/hub.sqlite3"

    def new(self, folder: Path) -> str:
        return new_database(folder)

    def close(self) -> None:
        """Do nothing: the files are removed with their folder."""


class PostgresqlDatabases:
    """Databases of a running server."""

    def __init__(self, pool: DatabasePool) -> None:
        self._pool = pool
        self._taken: list[str] = []
        self._created: list[str] = []

    def empty(self, folder: Path) -> str:
        self._created.append(self._pool.server.create_database())
        return self._pool.server.url(self._created[-1])

    def new(self, folder: Path) -> str:
        self._taken.append(self._pool.take())
        return self._pool.server.url(self._taken[-1])

    def close(self) -> None:
        """Drop the created databases, and return the borrowed ones to the pool."""
        while self._created:
            self._pool.server.drop_database(self._created.pop())
        while self._taken:
            self._pool.give_back(self._taken.pop())


def migrated_template(server: PostgresqlServer) -> str:
    """Create a migrated template database and return its name."""
    name = server.create_database()
    migrate(server.url(name))
    return name


@cache
def _migrated_file() -> bytes:
    """An empty SQLite database of the present schema; made once, because migrating takes a while."""
    with tempfile.TemporaryDirectory() as folder:
        migrate(f"sqlite:///{folder}/template.sqlite3")
        return (Path(folder) / "template.sqlite3").read_bytes()


def new_database(folder: Path) -> str:
    """The URL of a new, migrated SQLite database."""
    (folder / "hub.sqlite3").write_bytes(_migrated_file())
    return f"sqlite:///{folder}/hub.sqlite3"


class _StatementCache(dict[tuple[Any, ...], Any]):
    """A cache of compiled SQL for many engines: its keys start with a dialect's name, not its instance."""

    def get(self, key: tuple[Any, ...], default: Any = None) -> Any:
        return super().get((key[0].name, *key[1:]), default)

    def __setitem__(self, key: tuple[Any, ...], compiled: Any) -> None:
        super().__setitem__((key[0].name, *key[1:]), compiled)


_COMPILED = _StatementCache()


def open_test_database(database_url: str) -> SqlDatabase:
    """Open a database that does not fsync, and reuses the SQL that earlier tests have compiled."""
    database = connect_database(database_url)
    for engine in (database._reading, database._writing):
        engine.update_execution_options(compiled_cache=_COMPILED)
    if database_url.startswith("sqlite"):
        event.listen(database._reading, "connect", _do_not_sync)
    return database


def all_rows(database_url: str) -> dict[str, list[tuple[Any, ...]]]:
    """Every row of every table, in an order that depends on the rows alone."""
    engine = open_engine(database_url)
    with engine.connect() as connection:
        # Use raw SQL: reflecting the tables would take longer than the rest of a test.
        rows = {
            name: sorted(
                (tuple(map(_as_text, row)) for row in connection.exec_driver_sql(f'SELECT * FROM "{name}"')),
                key=repr,
            )
            for name in sorted(inspect(connection).get_table_names())
        }
    engine.dispose()
    return rows


@dataclass(frozen=True)
class Statement:
    """An executed SQL statement and the number of rows that it changed."""

    text: str
    rows: int

    @property
    def verb(self) -> str:
        """Its first word."""
        return self.text.split()[0]


@contextmanager
def statements(database: SqlDatabase) -> Iterator[list[Statement]]:
    """Capture the SQL statements executed within the block."""
    sent: list[Statement] = []

    def note(_connection: object, cursor: Any, text: str, *_: object) -> None:
        sent.append(Statement(text, cursor.rowcount))

    event.listen(database._reading, "after_cursor_execute", note)
    try:
        yield sent
    finally:
        event.remove(database._reading, "after_cursor_execute", note)


def _as_text(value: Any) -> Any:
    """Normalise JSON values, which psycopg decodes on some connections only."""
    return json.dumps(value) if isinstance(value, list | dict) else value


def _do_not_sync(connection: Any, _: object) -> None:
    connection.execute("PRAGMA synchronous = OFF")
