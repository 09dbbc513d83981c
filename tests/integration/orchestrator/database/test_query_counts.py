"""List endpoints use a limited number of SQL statements, however many rounds a task has."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import text, update
from sqlalchemy.orm import Session

from collegium.common.database.engine import open_engine, with_write_lock
from contracts.digests import sha256_digest
from contracts.protocol.settlement import Fault
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import ResultState, build_key
from orchestrator.chain.projection.tables import DOCUMENTS
from tests.support.databases import Databases, statements
from tests.support.orchestrator_double_rig import Rig
from tests.support.postgresql_pool import DatabasePool

ROUNDS = 25
MAX_STATEMENTS = 30
PAGES = (
    "/v1/tasks/1/rounds",
    "/v1/points",
    "/v1/faults",
    "/v1/models",
    "/v1/models/{model}/card",
)


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def count_statements(rig: Rig, model: str) -> dict[str, int]:
    counts = {}
    for page in PAGES:
        with statements(rig.database) as sent:
            response = rig.auditor.get(page.format(model=model), follow_redirects=False)
        assert response.status_code == 200, response.text
        counts[page] = len(sent)
    return counts


def repeat_first_round(rig: Rig) -> str:
    """Add final rounds, each with a fault and built on the previous one; return the last model."""
    with rig.database.write() as unit:
        (task,), (first,) = unit[ProjectionRepository].tasks(), unit[ProjectionRepository].final_rounds(1)
        model = task.parent_digest
        for number in range(2, ROUNDS + 1):
            parent, model = model, sha256_digest(model.encode())
            fault = ResultState(1, number, first.voters[0], 1, 0, Fault.SILENT)
            again = replace(
                first, round=number, parent_digest=parent, aggregate_digest=model, results=(fault,)
            )
            unit[ProjectionRepository].save(again, fault)
        unit[ProjectionRepository].save(
            replace(task, rounds_requested=ROUNDS, rounds_closed=ROUNDS, parent_digest=model)
        )
    return model


def test_many_rounds_take_as_many_statements_as_one(rig: Rig) -> None:
    rig.start_task(rounds=1)
    silent = rig.round_in("training")["voters"][0]
    of_one = count_statements(rig, rig.play_round(1, silent)["aggregate_digest"])
    assert all(0 < count <= MAX_STATEMENTS for count in of_one.values()), of_one
    model = repeat_first_round(rig)
    assert count_statements(rig, model) == of_one
    assert len(rig.get(f"/v1/models/{model}")["lineage"]) == ROUNDS + 1
    # Although they are loaded together, each round still has its own data.
    listed = rig.get("/v1/tasks/1/rounds?limit=3")["items"]
    assert [bool(each["gas"]) for each in listed] == [True, False, False]
    assert [[fault["round"] for fault in each["faults"]] for each in listed] == [[1], [2], [3]]


def test_reading_one_round_does_not_load_the_others(rig: Rig) -> None:
    """The coordinator polls several times a second."""
    rig.start_task(rounds=1)
    rig.play_round(1)
    repeat_first_round(rig)
    with rig.database._reading.begin() as connection:
        connection.execute(
            update(DOCUMENTS).filter_by(kind="round", key=build_key(1, 3)).values(body="unreadable")
        )
    assert rig.auditor.get("/v1/tasks/1/rounds/3").status_code == 503
    assert [fault["round"] for fault in rig.get("/v1/tasks/1/rounds/2")["faults"]] == [2]


def test_postgresql_without_statistics_reads_each_label_once(postgresql_pool: DatabasePool) -> None:
    server = postgresql_pool.server
    name = server.create_database(postgresql_pool.template)
    engine = open_engine(server.url(name))
    faults = [ResultState(1, number, "0x" + "ab" * 20, 1, 0, Fault.SILENT) for number in range(500)]
    rows_read = text(
        "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relname ~ 'chain_'"
    )
    try:
        with Session(with_write_lock(engine)) as session:
            projection = ProjectionRepository(session)
            projection.save(*faults)
            before = session.scalar(rows_read)
            assert projection.results("fault", (), 500, 1, None) == faults
            assert len(faults) <= session.scalar(rows_read) - before < 10 * len(faults)
    finally:
        engine.dispose()
        server.drop_database(name)
