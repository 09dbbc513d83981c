"""The schema, transactions and concurrent use of the database."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from collegium.common.database import engine, unit_of_work
from collegium.common.database.engine import open_engine, with_write_lock
from collegium.common.web.errors import ConflictError, DatabaseUnavailableError
from contracts.protocol.settlement import Fault
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import Advance, RequestRound
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import (
    ApprovalState,
    Fine,
    NodeState,
    ResultState,
    TaskState,
    TreasuryState,
)
from orchestrator.database import SqlDatabase, connect_database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from tests.support.databases import Databases, SqliteDatabases
from tests.support.orchestrator_rig import task_terms

pytestmark = pytest.mark.both_databases

NODE = "0x" + "ab" * 20
OTHER = "0x" + "cd" * 20
DIGEST = "0x" + "ef" * 32
MAX_BASE_UNITS = (1 << 256) - 1


@pytest.fixture
def database(tmp_path: Path, databases: Databases) -> Iterator[SqlDatabase]:
    database = connect_database(databases.new(tmp_path))
    yield database
    database.close()


def test_sqlite_is_set_up_for_several_processes(tmp_path: Path) -> None:
    opened = open_engine(SqliteDatabases().new(tmp_path))
    with opened.connect() as connection:
        asked = {
            name: connection.exec_driver_sql(f"PRAGMA {name}").scalar()
            for name in ("journal_mode", "foreign_keys", "synchronous")
        }
        assert asked == {"journal_mode": "wal", "foreign_keys": 1, "synchronous": 2}
        assert connection.exec_driver_sql("PRAGMA busy_timeout").scalar() == 10_000
    with with_write_lock(opened).begin() as connection:
        connection.exec_driver_sql("SELECT 1")
    with opened.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA busy_timeout").scalar() == 10_000
    opened.dispose()


def test_unit_of_work_is_atomic(database: SqlDatabase) -> None:
    def fail_halfway() -> None:
        with database.write() as unit:
            unit[OutboxRepository].add("a", RequestRound(1), 1, 0)
            unit[StreamRepository].append(Announcement("something"), 0)
            raise RuntimeError

    with pytest.raises(RuntimeError):
        fail_halfway()
    with database.read() as unit:
        assert unit[OutboxRepository].by_key("a") is None
        assert unit[StreamRepository].last_id() == 0


def test_read_unit_changes_nothing(database: SqlDatabase) -> None:
    with database.read() as unit:
        unit[OutboxRepository].add("a", RequestRound(1), 1, 0)
    with database.read() as unit:
        assert unit[OutboxRepository].by_key("a") is None


def test_key_is_unique(database: SqlDatabase) -> None:
    with database.write() as unit:
        unit[OutboxRepository].add("a", RequestRound(1), 1, 0)
    with pytest.raises(ConflictError), database.write() as unit:
        unit[OutboxRepository].add("a", Advance(1), 1, 0)


def test_amounts_of_256_bits_survive(database: SqlDatabase) -> None:
    group, terms = (1 << 64) - 1, task_terms()
    money = TreasuryState(funded=MAX_BASE_UNITS, claimed={group: MAX_BASE_UNITS - 1})
    state = TaskState(1, terms, terms.initial_adapter_digest, points={group: -1}, treasury=money)
    with database.write() as unit:
        unit[ProjectionRepository].save(state)
    with database.read() as unit:
        assert unit[ProjectionRepository].task(1) == state


def test_newest_faults_are_ordered_by_block_and_not_by_task(database: SqlDatabase) -> None:
    older = ResultState(2, 1, NODE, 1, 0, Fault.BROKEN, Fine(MAX_BASE_UNITS, 9), changed_block=1)
    newer = replace(older, task=1, changed_block=2)
    with database.write() as unit:
        unit[ProjectionRepository].save(older, newer, replace(newer, round=2, points=5, fault=Fault.NONE))
    with database.read() as unit:
        assert unit[ProjectionRepository].newest_faults(9) == [newer, older]
        assert unit[ProjectionRepository].newest_faults(1) == [newer]


def test_rewind_removes_versions_and_their_lookup_keys(database: SqlDatabase) -> None:
    first, second, third = (
        ApprovalState(1, NODE, f"policy {n}", DIGEST, changed_block=block)
        for n, block in enumerate((5, 6, 6))
    )
    other = ApprovalState(10, OTHER, "another policy", DIGEST, changed_block=5)
    with database.write() as unit:
        unit[ProjectionRepository].save(first, other, second, third)
        assert unit[ProjectionRepository].approvals(1) == {NODE: third}
        assert unit[ProjectionRepository].approved_policies(NODE) == {"policy 0", "policy 1", "policy 2"}
        unit[ProjectionRepository].rewind(5)
        assert unit[ProjectionRepository].approvals(1) == {NODE: first}
        assert unit[ProjectionRepository].approved_policies(NODE) == {"policy 0"}
        unit[ProjectionRepository].rewind(4)
        assert list(unit[ProjectionRepository].rows()) == []


def test_incompatible_document_error_names_the_rebuild_command(database: SqlDatabase) -> None:
    with database.write() as unit:
        unit[ProjectionRepository].save(NodeState(NODE, NODE, 1))
        (row,) = unit[ProjectionRepository].rows()
        unit[ProjectionRepository].replace([replace(row, values={**row.values, "body": "{}"})])
    with (
        pytest.raises(DatabaseUnavailableError, match="collegium hub projection --rebuild"),
        database.read() as unit,
    ):
        unit[ProjectionRepository].nodes()


def test_process_is_not_starved_by_the_threads_of_another(tmp_path: Path) -> None:
    url = SqliteDatabases().new(tmp_path)
    busy, other = connect_database(url), connect_database(url)
    stop = threading.Event()

    def keep_writing() -> int:
        written = 0
        while not stop.is_set():
            with busy.write() as unit:
                unit[StreamRepository].append(Announcement("busy"), 0)
            written += 1
        return written

    with ThreadPoolExecutor(8) as threads:
        writers = [threads.submit(keep_writing) for _ in range(8)]
        try:
            for _ in range(20):
                with other.write() as unit:
                    unit[StreamRepository].append(Announcement("other"), 0)
        finally:
            stop.set()
        of_busy = sum(writer.result() for writer in writers)
    busy.close()
    other.close()
    # The eight threads count as one process. As nine equal writers, they would get eight writes to each of
    # ours.
    assert of_busy < 20 * 8


def test_waiting_to_write_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = SqliteDatabases().new(tmp_path)
    monkeypatch.setattr(engine, "LOCK_TIMEOUT_S", 0.05)
    monkeypatch.setattr(unit_of_work, "LOCK_TIMEOUT_S", 0.05)
    one, other = connect_database(url), connect_database(url)
    with one.write() as unit:
        unit[StreamRepository].append(Announcement("first"), 0)
        for database in (one, other):
            with pytest.raises(DatabaseUnavailableError), database.write() as second:
                second[StreamRepository].last_id()
    with other.write() as unit:
        unit[StreamRepository].append(Announcement("free again"), 0)
    one.close()
    other.close()


def test_concurrent_writers_are_serialised(database: SqlDatabase) -> None:
    def append(number: int) -> None:
        with database.write() as unit:
            # Reads first, then writes: without the lock taken at the start this would fail under contention.
            unit[StreamRepository].last_id()
            unit[StreamRepository].append(Announcement("n", facts={"number": number}), 0)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(append, range(40)))
    with database.read() as unit:
        lines = unit[StreamRepository].after(0, 100)
    assert [line.id for line in lines] == list(range(1, 41))
    assert sorted(line.announcement.facts["number"] for line in lines) == list(range(40))


def test_a_database_without_tables_is_unavailable(tmp_path: Path, databases: Databases) -> None:
    database = connect_database(databases.empty(tmp_path))
    with pytest.raises(DatabaseUnavailableError), database.read() as unit:
        unit[ProjectionRepository].nodes()
    database.close()
