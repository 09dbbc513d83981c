"""PostgreSQL drops its connections or crashes in each phase; a database is restored from a backup."""

from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import make_url

from tests.faults.conftest import ON_SQLITE
from tests.faults.hub import PHASES, eventually
from tests.faults.snapshot import Snapshot, initial_snapshot
from tests.support.postgresql import PostgresqlServer, running_postgresql

TICKS = 20


@pytest.mark.parametrize("initial", ["postgresql"], indirect=True)
def test_connections_are_dropped_repeatedly(snapshot: Snapshot, postgresql: PostgresqlServer) -> None:
    with snapshot.case(f"ended connections, {snapshot.phase}") as hub:
        hub.start_worker()
        name = make_url(hub.settings.database_url).database
        for _ in range(TICKS):
            postgresql.execute(
                f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'"
            )
            hub.tick()
        hub.play_to_the_end()
        assert hub.deaths == 0
        snapshot.assert_consistent(hub)


def test_a_server_that_dies_in_each_phase(postgresql: PostgresqlServer, tmp_path: Path) -> None:
    """The ``postgresql`` fixture only provides the skip; a separate server is killed."""
    with (
        running_postgresql() as server,
        initial_snapshot(tmp_path, server) as initial,
        initial.case("killed database server, every phase") as hub,
    ):
        # A copied database's sequences are safe from a crash only after the next checkpoint.
        server.execute("CHECKPOINT")
        hub.start_worker()
        for phase in PHASES:
            hub.play(lambda phase=phase: hub.phase() == phase)
            hub.act()
            server.kill()
            hub.act()
            server.start()
        hub.play_to_the_end()
        assert hub.deaths == 0
        initial.assert_consistent(hub)


@ON_SQLITE
def test_nodes_open_their_seals_when_the_hub_has_lost_the_openings(initial: Snapshot) -> None:
    with initial.at("opening") as snapshot:
        restored = replace(snapshot, database_url=initial.database_url)
        with restored.case("database restored from before the round, opening") as hub:
            hub.start_worker()
            eventually(hub.is_up_to_date)
            assert hub.phase() == "opening"
            assert hub.is_outbox_empty()
            hub.nodes_open = True
            hub.play_to_the_end()
            snapshot.assert_consistent(hub)
