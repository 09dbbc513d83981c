"""PostgreSQL behind a connection pooler, and a server that hangs with its connections open."""

import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import Engine, text

from collegium.common.database.engine import open_engine
from collegium.common.database.postgresql_timeout import TimeoutConnection
from collegium.common.system.retry import call_with_retry
from collegium.common.web.audit_context import build_local_context
from collegium.common.web.errors import DatabaseUnavailableError
from contracts.audit.integrity import check_log
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.audit.queries import AuditRepository
from orchestrator.database import SqlDatabase, connect_database
from orchestrator.migrations.migrate import migrate
from tests.support.databases import PostgresqlDatabases
from tests.support.postgresql import SUPERUSER, PostgresqlServer
from tests.support.postgresql_pool import DatabasePool

pytestmark = pytest.mark.both_databases

DEADLINE_S = 1.0
PGBOUNCER = Path("/usr/sbin/pgbouncer")


@pytest.fixture
def engine(
    postgresql_pool: DatabasePool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Engine]:
    monkeypatch.setattr(TimeoutConnection, "response_timeout_s", DEADLINE_S)
    databases = PostgresqlDatabases(postgresql_pool)
    yield open_engine(databases.new(tmp_path))
    databases.close()


def server_process(engine: Engine) -> int:
    with engine.connect() as connection:
        found = connection.scalar(text("SELECT pg_backend_pid()"))
    assert isinstance(found, int)
    return found


def test_hung_server_process_is_abandoned_at_the_deadline(engine: Engine) -> None:
    stopped = server_process(engine)
    os.kill(stopped, signal.SIGSTOP)
    try:
        start_s = time.monotonic()
        # The pool pings the old connection first, discards it and opens another.
        assert server_process(engine) != stopped
        assert DEADLINE_S <= time.monotonic() - start_s < 30
    finally:
        os.kill(stopped, signal.SIGCONT)
        engine.dispose()


def test_unit_in_progress_times_out_when_the_server_hangs(engine: Engine) -> None:
    database = SqlDatabase(engine)
    stopped = server_process(engine)

    def stopped_halfway() -> None:
        with database.write() as unit:
            unit[AuditRepository].last()
            os.kill(stopped, signal.SIGSTOP)
            unit[AuditRepository].last()

    try:
        with pytest.raises(DatabaseUnavailableError) as refused:
            stopped_halfway()
        assert "within 1 s" in str(refused.value.__cause__)
    finally:
        os.kill(stopped, signal.SIGCONT)
    with database.write() as unit:
        unit[AuditRepository].last()
    database.close()


@pytest.fixture
def pooled_url(postgresql: PostgresqlServer) -> Iterator[str]:
    """An empty database behind PgBouncer, with two connections in transaction pooling mode."""
    if not PGBOUNCER.exists():
        pytest.skip("PgBouncer is not installed")
    name, port, settings = postgresql.create_database(), reserve_port(), postgresql.folder / "pgbouncer.ini"
    settings.write_text(
        f"[databases]\n{name} = host={postgresql.folder} user={SUPERUSER}\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        "pool_mode = transaction\ndefault_pool_size = 2\n"
    )
    with subprocess.Popen([PGBOUNCER, "--quiet", settings], user=postgresql.user) as process:
        try:
            call_with_retry(lambda: socket.create_connection(("127.0.0.1", port)).close(), OSError, 60)
            yield f"postgresql+psycopg://{SUPERUSER}@127.0.0.1:{port}/{name}"
        finally:
            process.kill()
    postgresql.drop_database(name)


def test_several_processes_write_through_a_pooler(pooled_url: str) -> None:
    migrate(pooled_url)
    entry = build_local_context("test").entry("done", 0)

    def write(_: int) -> None:
        with closing(connect_database(pooled_url)) as database:
            for _ in range(20):
                with database.write() as unit:
                    unit[AuditRepository].append(entry)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(write, range(4)))
    with closing(connect_database(pooled_url)) as database, database.read() as unit:
        rows = list(unit[AuditRepository].rows(0, 1_000))
    assert (len(rows), list(check_log(rows, ()))) == (80, [])
