"""Database outages: nothing is left half done, and work resumes when the database is back."""

import logging
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from sqlalchemy.engine import make_url

from collegium.common.web.errors import DatabaseUnavailableError
from orchestrator.database import SqlDatabase, connect_database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.migrations.migrate import migrate
from tests.integration.orchestrator.worker.test_loop import Running, eventually, indexed
from tests.support.databases import Databases, PostgresqlDatabases
from tests.support.orchestrator_double_rig import Rig
from tests.support.postgresql import PostgresqlServer, running_postgresql
from tests.support.postgresql_pool import DatabasePool

pytestmark = pytest.mark.both_databases

MAX_CONNECTIONS = 15
"""SQLAlchemy's default pool limit per process."""


@pytest.fixture
def database_url(postgresql_pool: DatabasePool) -> Iterator[str]:
    databases = PostgresqlDatabases(postgresql_pool)
    yield databases.new(Path())
    databases.close()


@pytest.fixture
def database(database_url: str) -> Iterator[SqlDatabase]:
    database = connect_database(database_url)
    yield database
    database.close()


@pytest.fixture
def killable_server(postgresql: PostgresqlServer) -> Iterator[PostgresqlServer]:
    """A dedicated PostgreSQL server that a test may kill."""
    with running_postgresql() as server:
        yield server


def end_connections(server: PostgresqlServer, database_url: str) -> None:
    name = make_url(database_url).database
    server.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'")


def count_rows(database: SqlDatabase) -> int:
    with database.read() as unit:
        return len(unit[StreamRepository].after(0, 100))


def test_connection_lost_between_units_is_replaced_transparently(
    database: SqlDatabase, database_url: str, postgresql: PostgresqlServer
) -> None:
    assert count_rows(database) == 0
    end_connections(postgresql, database_url)
    with database.write() as unit:
        unit[StreamRepository].append(Announcement("something"), 0)
    assert count_rows(database) == 1


@pytest.mark.parametrize("writes_after", [True, False])
def test_connection_lost_within_a_unit_rolls_it_back(
    database: SqlDatabase, database_url: str, postgresql: PostgresqlServer, writes_after: bool
) -> None:
    def interrupted() -> None:
        with database.write() as unit:
            unit[StreamRepository].append(Announcement("something"), 0)
            end_connections(postgresql, database_url)
            if writes_after:
                unit[StreamRepository].append(Announcement("something else"), 0)

    with pytest.raises(DatabaseUnavailableError):
        interrupted()
    assert count_rows(database) == 0
    with database.write() as unit:
        unit[StreamRepository].append(Announcement("something"), 0)
    assert count_rows(database) == 1


def test_waiting_for_the_write_lock_times_out(database_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("collegium.common.database.engine._LOCK_TIMEOUT_MS", 50)
    holder, hasty = connect_database(database_url), connect_database(database_url)
    with holder.write() as held:
        assert held[StreamRepository].last_id() == 0
        with pytest.raises(DatabaseUnavailableError), hasty.write() as unit:
            unit[StreamRepository].last_id()
        assert count_rows(hasty) == 0
    with hasty.write() as unit:
        unit[StreamRepository].append(Announcement("something"), 0)
    holder.close()
    hasty.close()


def test_waiting_writers_do_not_take_connections_from_readers(
    database: SqlDatabase, database_url: str
) -> None:
    def write() -> None:
        with database.write() as unit:
            unit[StreamRepository].append(Announcement("something"), 0)

    holder = connect_database(database_url)
    writers = [threading.Thread(target=write) for _ in range(2 * MAX_CONNECTIONS)]
    with holder.write() as held:
        assert held[StreamRepository].last_id() == 0
        for writer in writers:
            writer.start()
        assert count_rows(database) == 0
        assert all(writer.is_alive() for writer in writers), "it did not wait until the writers gave up"
    for writer in writers:
        writer.join()
    assert count_rows(database) == len(writers)
    holder.close()


def test_exhausted_connection_pool_raises(database: SqlDatabase, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database._reading.pool, "_timeout", 0.01)
    with ExitStack() as readers:
        for _ in range(MAX_CONNECTIONS):
            readers.enter_context(database.read())[StreamRepository].last_id()
        with pytest.raises(DatabaseUnavailableError):
            count_rows(database)
    assert count_rows(database) == 0


def test_unreachable_server_is_reported_as_unavailable(tmp_path: Path) -> None:
    database = connect_database(f"postgresql://nobody@/nothing?host={tmp_path}")
    with pytest.raises(DatabaseUnavailableError), database.read() as unit:
        unit[StreamRepository].last_id()
    database.close()


def test_read_unit_sees_a_consistent_snapshot(tmp_path: Path, databases: Databases) -> None:
    database = connect_database(databases.new(tmp_path))
    with database.read() as before:
        assert before[StreamRepository].last_id() == 0
        with database.write() as unit:
            unit[StreamRepository].append(Announcement("something"), 0)
        assert before[StreamRepository].last_id() == 0
    assert count_rows(database) == 1
    database.close()


def test_worker_and_api_survive_a_killed_server(
    killable_server: PostgresqlServer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "orchestrator.worker.loop")
    database_url = killable_server.url(killable_server.create_database())
    migrate(database_url)
    rig = Rig(tmp_path, database_url)
    with Running(rig.new_worker()):
        rig.chain.mine()
        eventually(lambda: indexed(rig) == 1)
        killable_server.kill()
        rig.chain.mine()
        eventually(lambda: "will be retried" in caplog.text)
        assert "unexpected" not in caplog.text
        response = rig.admin.get("/v1/tasks")
        assert (response.status_code, response.json()["code"]) == (503, "unavailable")
        assert rig.anonymous.get("/readyz").status_code == 503
        killable_server.start()
        eventually(lambda: indexed(rig) == 2)
    rig.execute_admission(0)
    rig.step_until(lambda: rig.get("/v1/nodes")["items"])
    rig.close()


def test_readers_and_writers_do_not_wait_for_each_other(tmp_path: Path, databases: Databases) -> None:
    database = connect_database(databases.new(tmp_path))
    seen = threading.Event()

    def read() -> None:
        count_rows(database)
        seen.set()

    with database.write() as unit:
        unit[StreamRepository].append(Announcement("something"), 0)
        reader = threading.Thread(target=read)
        reader.start()
        assert seen.wait(10)
        reader.join()
    database.close()
