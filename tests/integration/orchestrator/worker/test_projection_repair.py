"""Checking and rebuilding the projection next to a running worker, including crashes."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import text

from collegium.common.database.engine import open_engine
from collegium.common.web.errors import ConflictError
from contracts.protocol.events import TaskCreated
from orchestrator.chain.ports import Block, ChainError, ChainReader, IndexedEvent
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.tables import PROJECTION_TABLES
from orchestrator.database import SqlDatabase
from orchestrator.database.lease import LeaseLostError, WorkerLease
from orchestrator.events.queries import StreamRepository
from orchestrator.worker.projection_repair import ProjectionRepair, Replica
from tests.support.databases import Databases, new_database, open_test_database
from tests.support.orchestrator_double_rig import LEASE_S, RULES, Rig
from tests.support.orchestrator_rig import ADMIN, NETWORKS


class Repairs:
    """Repairs of one hub's projection, which may share a replica."""

    def __init__(self, rig: Rig, folder: Path) -> None:
        self.rig = rig
        self._folder = folder
        self._open: list[SqlDatabase] = []

    def new(self, replica: str = "replica", reader: ChainReader | None = None) -> ProjectionRepair:
        """Return a repair that resumes from the replica's contents."""
        folder = self._folder / replica
        if not folder.exists():
            folder.mkdir()
            new_database(folder)
        database = open_test_database(f"sqlite:///{folder}/hub.sqlite3")
        self._open.append(database)
        rig = self.rig
        return ProjectionRepair(
            rig.database, Replica(database, reader or rig.chain, rig.clock, 1, RULES.confirmations)
        )

    def lease(self) -> WorkerLease:
        """Return the lease that the command would take."""
        return WorkerLease(self.rig.database, self.rig.clock, "rebuild", LEASE_S)

    def rebuild(self, repair: ProjectionRepair | None = None) -> Block:
        """Rebuild the projection."""
        return (repair or self.new(f"replica {len(self._open)}")).rebuild(self.rig.database, self.lease())

    def close(self) -> None:
        """Close the replicas."""
        for database in self._open:
            database.close()


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


@pytest.fixture
def repairs(rig: Rig, tmp_path: Path) -> Iterator[Repairs]:
    made = Repairs(rig, tmp_path)
    yield made
    made.close()


def dump(rig: Rig) -> bytes:
    """Return the raw rows of every projection table as text, by key."""
    engine, lines = open_engine(rig.database_url), []
    with engine.connect() as connection:
        for table in PROJECTION_TABLES:
            columns = ", ".join(f'CAST("{column.name}" AS TEXT)' for column in table.columns)
            lines += [
                "\t".join([table.name, *(repr(value) for value in row)])
                for row in connection.execute(text(f'SELECT {columns} FROM "{table.name}"'))
            ]
    engine.dispose()
    return "\n".join(sorted(lines)).encode()


def execute(rig: Rig, *statements: str) -> None:
    """Change the database behind the hub's back."""
    engine = open_engine(rig.database_url)
    with engine.begin() as connection:
        for statement in statements:
            assert connection.exec_driver_sql(statement).rowcount > 0, statement
    engine.dispose()


def play_with_reorganisations(rig: Rig) -> None:
    """Play a round with a reorganisation in every phase, after which the messages are mined again."""

    def lose(depth: int) -> None:
        rig.step()
        rig.chain.reorganise(depth)
        rig.step()

    rig.start_task()
    lose(1)
    rig.round_in("training")
    # The draw stays, so that what was signed for it stays valid.
    rig.chain.mine()
    for act in (rig.propose_all, rig.commit_all, rig.reveal_all, rig.attest_all):
        act()
        lose(1)
    rig.round_in("final")
    rig.chain.mine(3)
    lose(5)
    rig.round_in("final")


def test_a_rebuild_after_reorganisations_gives_the_same_bytes(rig: Rig, repairs: Repairs) -> None:
    play_with_reorganisations(rig)
    incremental = dump(rig)
    assert all(table.name.encode() in incremental for table in PROJECTION_TABLES)
    assert b"'result'" in incremental

    repairs.rebuild()
    assert dump(rig) == incremental
    rig.worker.indexer.rebuild()
    assert dump(rig) == incremental
    with rig.database.write() as unit:
        unit[ProjectionRepository].clear()
    assert dump(rig) == b""
    repairs.rebuild()
    assert dump(rig) == incremental


def test_indexed_projection_has_no_differences(rig: Rig, repairs: Repairs) -> None:
    play_with_reorganisations(rig)
    difference, last = repairs.new().first_difference()
    assert difference is None
    assert last == rig.chain.head()


def edited(kind: str, old: str, new: str) -> str:
    """Return a statement that replaces text in all documents of a kind."""
    return f"UPDATE chain_documents SET body = replace(body, '{old}', '{new}') WHERE kind = '{kind}'"


def test_order_of_a_documents_fields_is_no_difference(rig: Rig, repairs: Repairs) -> None:
    rig.start_task()
    rig.round_in("training")
    before = dump(rig)
    execute(rig, edited("round", '"task":1,"round":1', '"round":1,"task":1'))
    assert dump(rig) != before
    assert repairs.new().first_difference()[0] is None


TAMPERING = (
    (edited("council", '"members"', '"extra":1,"members"'), ": body is "),
    (edited("round", '"phase":7', '"phase":3'), ": phase is 3, but 7"),
    (edited("task", "{", "no JSON"), "chain_documents, kind task, key 0000000001, block "),
    ("DELETE FROM chain_documents WHERE kind = 'round'", ": the row is missing"),
    (
        "INSERT INTO chain_labels VALUES ('spec', '0xno', 'task', '1', 1)",
        "chain_labels, label spec, value 0xno, kind task, key 1: the row does not exist",
    ),
    (
        "UPDATE chain_documents SET replaced_block = 9 WHERE kind = 'council'",
        "replaced_block is 9, but None",
    ),
    ("UPDATE chain_cursor SET parent_hash = '0x00'", "chain_cursor, id 1: parent_hash is '0x00'"),
    ("UPDATE chain_cursor SET hash = '0x00'", "chain_cursor, id 1: hash is '0x00'"),
    ("UPDATE chain_cursor SET number = 99999", "chain_cursor, id 1: hash is"),
    ("DELETE FROM chain_cursor", "chain_cursor, id 1: the row is missing"),
)


def test_row_that_differs_from_the_chain_is_reported_and_repaired(rig: Rig, repairs: Repairs) -> None:
    rig.start_task()
    rig.play_round(1)
    rig.worker.indexer.run_once()
    before = dump(rig)
    for statement, fragment in TAMPERING:
        execute(rig, statement)
        difference, _ = repairs.new().first_difference()
        assert difference is not None
        assert fragment in difference
        repairs.rebuild()
        assert dump(rig) == before, statement
    assert repairs.new().first_difference()[0] is None


class Interrupted(BaseException):
    """Simulates the death of the process."""


class _CrashingChain:
    """A chain whose reader dies after a given number of block ranges."""

    def __init__(self, chain: ChainReader, stretches: int | None = None) -> None:
        self._chain = chain
        self._left = stretches
        self.asked: list[int] = []

    def __getattr__(self, name: str) -> object:
        return getattr(self._chain, name)

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        if self._left == 0:
            raise Interrupted
        self._left = None if self._left is None else self._left - 1
        self.asked.append(first_block)
        return self._chain.events(first_block, last_block)


def test_rebuild_killed_while_reading_resumes(rig: Rig, repairs: Repairs) -> None:
    rig.admit_networks()
    rig.chain.mine(1_300)
    rig.worker.run_once()
    before = dump(rig)
    with pytest.raises(Interrupted):
        repairs.rebuild(repairs.new(reader=_CrashingChain(rig.chain, 2)))  # type: ignore[arg-type]
    assert dump(rig) == before
    again = _CrashingChain(rig.chain)
    repairs.rebuild(repairs.new(reader=again))  # type: ignore[arg-type]
    assert again.asked == [1_001]
    assert dump(rig) == before


def test_rebuild_killed_while_writing_changes_nothing_and_the_worker_continues(
    rig: Rig, repairs: Repairs, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.admit_networks()
    worker = rig.new_worker_among_others("worker")
    worker.run_once()
    before = dump(rig)
    lease = repairs.lease()

    def dies(self: WorkerLease) -> None:
        raise Interrupted

    with monkeypatch.context() as patch:
        patch.setattr("orchestrator.chain.projection.queries.insert_rows", lambda *_: dies(lease))
        patch.setattr(WorkerLease, "release", dies)
        with pytest.raises(Interrupted):
            repairs.new().rebuild(rig.database, lease)
    assert dump(rig) == before
    rig.chain.mine()
    with pytest.raises(LeaseLostError):
        worker.run_once()
    worker.run_once()
    assert dump(rig) == before, "the dead one's lease has not run out"
    rig.clock.unix_s += LEASE_S
    worker.run_once()
    assert dump(rig) != before
    assert worker.coordinators is not None
    worker.coordinators.close()


def test_worker_waits_during_table_replacement_and_publishes_each_event_once(
    rig: Rig, repairs: Repairs, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.admit_networks()
    worker = rig.new_worker_among_others("worker")
    rig.execute_create_task()
    worker.run_once()
    rig.chain.mine()
    follow, seen = Replica.follow, []

    def and_the_worker_works(self: Replica, until: Block) -> None:
        follow(self, until)
        before = dump(rig)
        try:
            worker.run_once()
            seen.append("idle" if dump(rig) == before else "working")
        except LeaseLostError:
            seen.append("shut out")

    with monkeypatch.context() as patch:
        patch.setattr(Replica, "follow", and_the_worker_works)
        repairs.rebuild()
    assert seen == ["working", "idle"]
    while not rig.chain.state.tasks:
        worker.run_once()
        rig.chain.mine()
    worker.run_once()
    with rig.database.read() as unit:
        kinds = [each.kind for each in unit[StreamRepository].newest(ADMIN, 100)]
    assert kinds.count("task.created") == 1
    assert kinds.count("node.admitted") == len(NETWORKS)
    assert "chain.reorganised" not in kinds
    assert sum(isinstance(event, TaskCreated) for event in rig.chain.all_events) == 1
    assert worker.coordinators is not None
    worker.coordinators.close()


def test_rebuild_that_loses_the_lease_replaces_nothing(
    rig: Rig, repairs: Repairs, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.admit_networks()
    rig.step()
    execute(rig, edited("node", '"absences":0', '"absences":7'))
    before = dump(rig)
    other = WorkerLease(rig.database, rig.clock, "worker", LEASE_S)
    follow = Replica.follow

    def too_slow(self: Replica, until: Block) -> None:
        follow(self, until)
        rig.clock.unix_s += LEASE_S
        other.hold()

    monkeypatch.setattr(Replica, "follow", too_slow)
    with pytest.raises(LeaseLostError):
        repairs.rebuild()
    assert dump(rig) == before
    with rig.database.read() as unit:
        other.require(unit)


class _SlowChain(_CrashingChain):
    """A chain on which each block range takes most of the lease, while another worker is running."""

    def __init__(self, rig: Rig, other: WorkerLease) -> None:
        super().__init__(rig.chain)
        self._rig = rig
        self._other = other
        self.shut_out: list[bool] = []

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        self._rig.clock.unix_s += LEASE_S - 1
        self.shut_out.append(not self._other.hold())
        return super().events(first_block, last_block)


def test_rebuild_from_scratch_keeps_the_lease_during_a_long_read(rig: Rig, repairs: Repairs) -> None:
    rig.admit_networks()
    rig.chain.mine(1_300)
    rig.worker.run_once()
    before = dump(rig)
    with rig.database.write() as unit:
        unit[ProjectionRepository].clear()
    other = WorkerLease(rig.database, rig.clock, "worker", LEASE_S)
    slow = _SlowChain(rig, other)
    repairs.rebuild(repairs.new(reader=slow))  # type: ignore[arg-type]
    assert slow.shut_out == [True] * 3
    assert dump(rig) == before
    assert other.hold(), "it was given back"


def test_reorged_intents_are_resent_when_a_rebuild_precedes_the_worker(rig: Rig, repairs: Repairs) -> None:
    rig.admit_networks()
    rig.execute_create_task()
    rig.step_until(lambda: rig.chain.state.tasks)
    rig.step()
    rig.chain.reorganise(rig.chain.head().number - 1)
    assert not rig.chain.state.tasks
    repairs.rebuild()
    assert repairs.new().first_difference()[0] is None
    rig.step_until(lambda: rig.chain.state.tasks)
    assert sum(isinstance(event, TaskCreated) for event in rig.chain.all_events) == 1


def test_chain_that_changes_during_the_read_needs_a_retry(rig: Rig, repairs: Repairs) -> None:
    rig.admit_networks()
    rig.step()
    chain = rig.chain

    class Moving(_CrashingChain):
        def block(self, number: int) -> Block:
            self.asked.append(number)
            block = chain.block(number)
            return block if len(self.asked) == 1 else replace(block, hash="0x" + "99" * 32)

    with pytest.raises(ChainError):
        repairs.new(reader=Moving(chain)).first_difference()  # type: ignore[arg-type]


def test_constantly_changing_projection_makes_the_check_inconclusive(
    rig: Rig, repairs: Repairs, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.step()
    follow: Callable[[Replica, Block], None] = Replica.follow

    def while_the_worker_works(self: Replica, until: Block) -> None:
        follow(self, until)
        rig.step()

    monkeypatch.setattr(Replica, "follow", while_the_worker_works)
    with pytest.raises(ConflictError, match="too quickly"):
        repairs.new().first_difference()
