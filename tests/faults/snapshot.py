"""Snapshots of a chain and a hub database. Every fault case starts from a copy of one."""

import shutil
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from sqlalchemy import make_url

from contracts.digests import sha256_digest
from contracts.protocol.views import calldata
from orchestrator.chain.projection.tables import PROJECTION_TABLES
from orchestrator.common.clock import SystemClock
from orchestrator.database import connect_database
from orchestrator.identity.tokens import TokenService
from orchestrator.migrations.migrate import migrate
from orchestrator.settings import Settings
from orchestrator.worker.loop import build_worker
from tests.chain.consortium import RELAYER_KEY, ChainConsortium, write_key
from tests.faults.chain import Chain, snapshot_chain
from tests.faults.hub import DEEPEST_REORGANISATION, PHASES, ROUND, TASK, TICK_S, Hub, eventually
from tests.support.databases import all_rows, new_database
from tests.support.postgresql import PostgresqlServer

PHASE_S = 20_000
"""Longer than any reorganisation or clock jump in a test advances the chain's time."""
NETWORKS = 4
PROPOSERS = 3
_PROJECTION = [table.name for table in PROJECTION_TABLES]

cases: Counter[str] = Counter()
"""How many cases of each fault this session tried."""


class Databases:
    """Creates, copies and drops SQLite files or PostgreSQL databases."""

    def __init__(self, server: PostgresqlServer | None) -> None:
        self._server = server

    def new(self, folder: Path) -> str:
        """Create a migrated database and return its URL."""
        url = f"sqlite:///{folder}/hub.sqlite3"
        if self._server is not None:
            url = self._server.url(self._server.create_database())
        migrate(url)
        return url

    def copy(self, url: str, folder: Path) -> str:
        """Copy a database that nobody is writing to, and return the copy's URL."""
        source = make_url(url).database
        assert source is not None
        if self._server is None:
            with (
                closing(sqlite3.connect(source)) as old,
                closing(sqlite3.connect(folder / "hub.sqlite3")) as new,
            ):
                old.backup(new)
            return f"sqlite:///{folder}/hub.sqlite3"
        self._server.execute(
            f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{source}'"
        )
        return self._server.url(self._server.create_database(source))

    def drop(self, url: str) -> None:
        """Remove a database."""
        if self._server is not None:
            name = make_url(url).database
            assert name is not None
            self._server.drop_database(name)


@dataclass
class Snapshot:
    """A chain and a database at one moment; each case plays on a copy."""

    chain: Chain
    consortium: ChainConsortium
    databases: Databases
    database_url: str
    environment: dict[str, str]
    folder: Path
    token: str
    mark: str
    first_block: int
    """The first block after the setup."""
    phase: str = PHASES[0]
    _copies: int = 0

    @contextmanager
    def case(
        self,
        name: str,
        *,
        resend_after_s: float | None = None,
        rpc_url: str | None = None,
        second_rpc_url: str | None = None,
        **environment: str,
    ) -> Iterator[Hub]:
        """Yield a hub on a copy of this snapshot, without a worker, and count the case under ``name``.

        ``rpc_url`` overrides the hub's RPC endpoint; ``environment`` adds settings.
        """
        cases[name] += 1
        self._copies += 1
        folder = self.folder / f"case-{self._copies}"
        folder.mkdir()
        self._rewind()
        url = self.databases.copy(self.database_url, folder)
        environment = self.environment | environment | {"COLLEGIUM_DATABASE_URL": url}
        if rpc_url is not None:
            environment["COLLEGIUM_RPC_URL"] = rpc_url
        if second_rpc_url is not None:
            environment["COLLEGIUM_SECOND_RPC_URL"] = second_rpc_url
        hub = Hub(self.chain, self.consortium, environment, folder, self.token, resend_after_s)
        try:
            yield hub
        except BaseException as error:
            error.add_note(f"{name}, case {self._copies}; its files are in {folder}")
            raise
        finally:
            hub.close()
            self.databases.drop(url)
        # Not reached when a case fails, so that its files remain for debugging.
        shutil.rmtree(folder)

    def saved(self, folder: Path) -> Path:
        """Dump the snapshot's chain to a file from which another node can start."""
        self._rewind()
        return self.chain.save(folder)

    def _rewind(self) -> None:
        self.mark = self.chain.revert_to(self.mark)

    @contextmanager
    def at(self, phase: str) -> Iterator["Snapshot"]:
        """Play the round up to a phase, and yield a snapshot of that moment."""
        self._copies += 1
        folder = self.folder / f"{phase}-{self._copies}"
        folder.mkdir()
        self._rewind()
        url = self.databases.copy(self.database_url, folder)
        environment = self.environment | {"COLLEGIUM_DATABASE_URL": url}
        hub = Hub(self.chain, self.consortium, environment, folder, self.token)
        hub.silent_in = phase
        if phase == "opening":
            _play_to_opening(hub)
        elif phase != PHASES[0]:
            hub.start_worker()
            hub.play(lambda: hub.phase() == phase)
            eventually(hub.is_up_to_date)
            hub.stop_worker()
        hub.close()
        try:
            yield replace(
                self,
                database_url=url,
                environment=environment,
                folder=folder,
                mark=self.chain.mark(),
                phase=phase,
                _copies=0,
            )
        finally:
            self.databases.drop(url)

    def assert_consistent(self, hub: Hub) -> None:
        """Assert that the round is final, nothing is lost or duplicated, and the projection is right."""
        state = hub.get(ROUND)
        assert state["phase"] == "final"
        assert (
            len(state["proposals"]) == len(state["proposers"]) == min(PROPOSERS, len(self.consortium.nodes))
        )
        assert [vote["revealed"] for vote in state["votes"]] == [True] * len(self.consortium.nodes)
        assert state["faults"] == []
        assert state["aggregate_digest"] == sha256_digest(
            hub.script_round(state).compute_aggregate(hub.artifact)
        )
        assert "unexpected error" not in (hub.folder / "worker.log").read_text()
        self._assert_exactly_once(hub)
        self.assert_projection_rebuilds(hub)

    def _assert_exactly_once(self, hub: Hub) -> None:
        advance = "0x" + calldata("Rounds", "advance", TASK).hex()
        succeeded = Counter(
            transaction["input"]
            for transaction, receipt in self.chain.transactions(self.first_block)
            if receipt["status"] == "0x1"
        )
        # One `advance` per phase; every other transaction is unique.
        assert succeeded.pop(advance) == len(PHASES)
        assert set(succeeded.values()) == {1}
        state, task = hub.get(ROUND), hub.get(f"/v1/tasks/{TASK}")
        earned = {each["group"]: each["points"] for each in state["points"]}
        for group in range(1, len(self.consortium.nodes) + 1):
            on_chain = hub.views.read(int, "Rounds", "pointsOf", TASK, group)
            assert task["points"].get(str(group), 0) == earned.get(group, 0) == on_chain
        assert sum(earned.values()) > 0
        assert task["rounds_requested"] == task["rounds_played"] == 1

    def assert_projection_rebuilds(self, hub: Hub) -> None:
        """Assert that every projection table equals one rebuilt from the first block."""
        folder = hub.folder / "rebuilt"
        folder.mkdir()
        url = new_database(folder)
        # Read from the chain directly, whichever endpoints the hub uses.
        settings = {"database_url": url, "rpc_url": self.chain.anvil.rpc_url, "second_rpc_url": None}
        _index(hub.settings.model_copy(update=settings))
        found, rebuilt = all_rows(hub.settings.database_url), all_rows(url)
        for table in _PROJECTION:
            assert found[table] == rebuilt[table], table


def _index(settings: Settings) -> None:
    """Index the chain into a database, without the worker's other jobs."""
    worker = build_worker(settings)
    assert worker.lease is not None
    assert worker.lease.hold()
    worker.indexer.run_once()
    worker.lease.release()


def _play_to_opening(hub: Hub) -> None:
    """Reach Opening with no worker running, which would send the held openings immediately."""
    hub.start_worker()
    hub.play(lambda: hub.phase() == "training")
    hub.stop_worker()
    while hub.phase() == "training":
        hub.act()
        # A transaction from the previous worker would end the wait before this one can stop gracefully.
        if not hub.chain.waiting():
            hub.start_worker()
            eventually(hub.chain.waiting)
            hub.stop_worker()
        hub.chain.seal()
        _index(hub.settings)
    assert hub.phase() == "opening"


@contextmanager
def initial_snapshot(
    folder: Path,
    server: PostgresqlServer | None,
    running_chain: Callable[[Path], AbstractContextManager[Chain]] = snapshot_chain,
    networks: int = NETWORKS,
    pool: int = 0,
) -> Iterator[Snapshot]:
    """Yield a hub with admitted nodes and an unapproved task, which is funded if ``pool`` is set."""
    with running_chain(folder) as chain:
        anvil = chain.anvil
        (own := folder / "consortium").mkdir()
        groups = range(1, networks + 1)
        consortium = ChainConsortium.deploy(anvil, own, groups=groups, collateral=0 if pool else None)
        consortium.create_task(pool=pool, is_approved=False, **build_terms(networks))
        (folder / "deployment.json").write_bytes(consortium.deployment.to_json())
        databases = Databases(server)
        url = databases.new(folder)
        environment = {
            "COLLEGIUM_DATABASE_URL": url,
            "COLLEGIUM_ARTIFACT_FOLDER": str(folder / "artifacts"),
            "COLLEGIUM_RPC_URL": anvil.rpc_url,
            "COLLEGIUM_DEPLOYMENT_FILE": str(folder / "deployment.json"),
            "COLLEGIUM_RELAYER_KEY_FILE": str(write_key(folder / "relayer", RELAYER_KEY)),
            "COLLEGIUM_POLL_S": str(TICK_S),
            "COLLEGIUM_CONFIRMATIONS": "12",
        }
        database = connect_database(url)
        token = TokenService(database, SystemClock()).issue("admin", "admin")
        database.close()
        chain.rpc("evm_setAutomine", False)
        # Bury the setup deeper than any later reorganisation.
        chain.seal(DEEPEST_REORGANISATION)
        with closing(Hub(chain, consortium, environment, folder, token)) as hub:
            spec = consortium.specs[TASK]
            hub.upload(spec.digest, spec.initial_adapter_digest)
            _index(hub.settings)
        yield Snapshot(
            chain, consortium, databases, url, environment, folder, token, chain.mark(), chain.head() + 1
        )


def build_terms(networks: int) -> dict[str, int]:
    """Return the terms of a task with one round, which begins when all networks have approved it."""
    phases = ("training", "committing", "revealing", "attesting", "appeal", "notice")
    return {f"{name}_s": PHASE_S for name in phases} | {
        "rounds": 1,
        "proposers": PROPOSERS,
        "min_seats": networks,
    }
