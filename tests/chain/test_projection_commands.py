"""``collegium hub projection …`` on a real chain: exit codes and audit log entries."""

import json
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from orchestrator.audit.queries import AuditRepository
from orchestrator.database import SqlDatabase
from orchestrator.database.tables import ONLY_ROW, Lease
from orchestrator.worker.indexer import Indexer
from tests.chain.consortium import ChainConsortium
from tests.support.databases import new_database, open_test_database
from tests.support.orchestrator_double_rig import ClockDouble

runner = CliRunner()


class Hub:
    """A hub's database that has read a chain, and its settings."""

    def __init__(self, consortium: ChainConsortium, folder: Path) -> None:
        self.url = new_database(folder)
        self.file = folder / "hub.sqlite3"
        self.scratch = folder / "scratch"
        self.scratch.mkdir()
        self.database: SqlDatabase = open_test_database(self.url)
        deployment = folder / "deployment.json"
        deployment.write_bytes(consortium.deployment.to_json())
        self.environment = {
            "COLLEGIUM_DATABASE_URL": self.url,
            "COLLEGIUM_RPC_URL": consortium.anvil.rpc_url,
            "COLLEGIUM_DEPLOYMENT_FILE": str(deployment),
            "COLLEGIUM_CONFIRMATIONS": "2",
        }
        Indexer(self.database, consortium.reader, ClockDouble(), consortium.deployment.block, 2).run_once()

    def run(self, *arguments: str, **environment: str) -> tuple[int, dict[str, Any]]:
        """Run a command and return its exit code and JSON output."""
        done = runner.invoke(
            app, ["hub", "projection", *arguments, "--json"], env={**self.environment, **environment}
        )
        envelope: dict[str, Any] = json.loads(done.stdout)
        return done.exit_code, envelope

    def execute(self, statement: str) -> None:
        """Change the database behind the hub's back."""
        with closing(sqlite3.connect(self.file)) as connection, connection:
            assert connection.execute(statement).rowcount > 0

    def audited(self) -> list[str]:
        """The operations in the audit log."""
        with self.database.read() as unit:
            return [row.operation for row in unit[AuditRepository].rows(1, 100)]


@pytest.fixture
def hub(played: ChainConsortium, tmp_path: Path) -> Iterator[Hub]:
    hub = Hub(played, tmp_path)
    yield hub
    hub.database.close()


def test_difference_is_detected_and_repaired(hub: Hub) -> None:
    code, envelope = hub.run()
    assert (code, envelope["ok"]) == (0, True)
    hub.execute(
        "UPDATE chain_documents SET body = json_set(body, '$.deadline_unix_s', 1) WHERE kind = 'round'"
    )
    code, envelope = hub.run()
    assert (code, envelope["error"]["code"]) == (1, "projection_differs")
    assert re.match(r"chain_documents\b.*round.*0000000001/0000000001", envelope["error"]["message"])
    assert "deadline_unix_s is 1," in envelope["error"]["message"]
    assert "collegium hub projection --rebuild" in envelope["error"]["message"]
    code, envelope = hub.run("--rebuild", "--scratch", str(hub.scratch))
    assert (code, envelope["ok"]) == (0, True)
    assert list(hub.scratch.iterdir()) == []
    assert hub.run()[0] == 0
    assert hub.audited() == ["check_projection", "check_projection", "rebuild_projection", "check_projection"]
    with hub.database.read() as unit:
        lease = unit.get(Lease, ONLY_ROW)
    assert lease is not None
    assert lease.expires_unix_s == 0, "a worker takes over at once"


def test_unreachable_chain_is_a_chain_error(hub: Hub) -> None:
    for command in ([], ["--rebuild", "--scratch", str(hub.scratch)]):
        code, envelope = hub.run(*command, COLLEGIUM_RPC_URL="http://127.0.0.1:1")
        assert (code, envelope["error"]["code"]) == (1, "chain_error")
    assert hub.audited() == []


def test_setup_errors_have_specific_codes(hub: Hub, tmp_path: Path) -> None:
    code, envelope = hub.run(COLLEGIUM_DATABASE_URL=f"sqlite:///{tmp_path}/other.sqlite3")
    assert (code, envelope["error"]["code"]) == (2, "not_migrated")
    code, envelope = hub.run(COLLEGIUM_DATABASE_URL="postgresql://ada:secret@127.0.0.1:1/hub")
    assert (code, envelope["error"]["code"]) == (1, "database")
    assert "secret" not in envelope["error"]["message"]
    code, envelope = hub.run(COLLEGIUM_DEPLOYMENT_FILE=str(tmp_path / "none.json"))
    assert (code, envelope["error"]["code"]) == (2, "bad_settings")
