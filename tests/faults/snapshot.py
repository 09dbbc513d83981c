"""Scenes: a chain and a database at a certain moment; every case of a fault starts from a copy of one."""

import shutil
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from eth_account import Account
from sqlalchemy import make_url

from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import (
    Admit,
    CreateTask,
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
)
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import DAY_S, Terms
from contracts.protocol.views import calldata
from contracts.task import TaskSpec
from orchestrator.chain.deploy import deploy
from orchestrator.chain.projection.tables import PROJECTION_TABLES
from orchestrator.common.clock import SystemClock
from orchestrator.database import connect_database
from orchestrator.identity.tokens import TokenService
from orchestrator.migrations.migrate import migrate
from orchestrator.settings import Settings
from orchestrator.worker.loop import build_worker
from tests.chain.anvil import Anvil
from tests.faults.chain import Chain, snapshot_chain
from tests.faults.hub import DEEPEST_REORGANISATION, PHASES, ROUND, TASK, Hub, compute_aggregate, eventually
from tests.support.databases import all_rows, new_database
from tests.support.orchestrator_rig import (
    COUNCIL_KEYS,
    INITIAL_ADAPTER,
    NETWORKS,
    REPORT,
    Network,
    build_terms,
    task_spec,
)
from tests.support.postgresql import PostgresqlServer

PHASE_S = 20_000
"""Longer than any reorganisation or jump of a clock in a test takes the chain."""
PROPOSERS = 3
THRESHOLD = 2
_PROJECTION = [table.name for table in PROJECTION_TABLES]

cases: Counter[str] = Counter()
"""How many cases of each fault this session tried."""


class Databases:
    """SQLite files or PostgreSQL databases that are copied from one another."""

    def __init__(self, server: PostgresqlServer | None) -> None:
        self._server = server

    def new(self, folder: Path) -> str:
        """A migrated database's URL."""
        url = f"sqlite:///{folder}/hub.sqlite3"
        if self._server is not None:
            url = self._server.url(self._server.create_database())
        migrate(url)
        return url

    def copy(self, url: str, folder: Path) -> str:
        """A copy, for a database that nobody writes to now."""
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
    databases: Databases
    database_url: str
    environment: dict[str, str]
    folder: Path
    token: str
    mark: str
    first_block: int
    """The block after the one at which the nodes were ready."""
    phase: str = PHASES[0]
    networks: Sequence[Network] = NETWORKS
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
        """A hub at that moment, without a worker; counted under the fault's name.

        ``rpc_url`` takes the place of the chain's for the hub; ``environment`` has more of its settings.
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
        hub = Hub(self.chain, environment, folder, self.token, resend_after_s, networks=self.networks)
        try:
            yield hub
        except BaseException as error:
            error.add_note(f"{name}, case {self._copies}; its files are in {folder}")
            raise
        finally:
            hub.close()
            self.databases.drop(url)
        # Kept when a case fails, for whoever looks into it.
        shutil.rmtree(folder)

    def saved(self, folder: Path) -> Path:
        """The chain at that moment, as a file for another node."""
        self._rewind()
        return self.chain.save(folder)

    def _rewind(self) -> None:
        self.mark = self.chain.revert_to(self.mark)

    @contextmanager
    def at(self, phase: str) -> Iterator["Snapshot"]:
        """The same scene when the round has reached a phase."""
        self._copies += 1
        folder = self.folder / f"{phase}-{self._copies}"
        folder.mkdir()
        self._rewind()
        url = self.databases.copy(self.database_url, folder)
        environment = self.environment | {"COLLEGIUM_DATABASE_URL": url}
        hub = Hub(self.chain, environment, folder, self.token, networks=self.networks)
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
        """After any fault: the round is final, nothing is lost or doubled, the projection is the chain's."""
        state = hub.get(ROUND)
        assert state["phase"] == "final"
        assert len(state["proposals"]) == len(state["proposers"]) == min(PROPOSERS, len(self.networks))
        assert [vote["revealed"] for vote in state["votes"]] == [True] * len(self.networks)
        assert state["faults"] == []
        assert state["aggregate_digest"] == sha256_digest(compute_aggregate(hub, state))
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
        # One out of each phase; what else is sent is different each time.
        assert succeeded.pop(advance) == len(PHASES)
        assert set(succeeded.values()) == {1}
        state, task = hub.get(ROUND), hub.get(f"/v1/tasks/{TASK}")
        earned = {each["group"]: each["points"] for each in state["points"]}
        for group in range(1, len(self.networks) + 1):
            on_chain = hub.views.read(int, "Rounds", "pointsOf", TASK, group)
            assert task["points"].get(str(group), 0) == earned.get(group, 0) == on_chain
        # Of two seats each has one score, and that earns nothing.
        assert (sum(earned.values()) > 0) == (len(self.networks) > 2)
        assert task["rounds_requested"] == task["rounds_played"] == 1

    def assert_projection_rebuilds(self, hub: Hub) -> None:
        """The projection is that of a hub that reads the chain from its first block, table by table."""
        folder = hub.folder / "rebuilt"
        folder.mkdir()
        url = new_database(folder)
        # From the chain itself, whatever the hub was told.
        settings = {"database_url": url, "rpc_url": self.chain.anvil.rpc_url, "second_rpc_url": None}
        _index(hub.settings.model_copy(update=settings))
        found, rebuilt = all_rows(hub.settings.database_url), all_rows(url)
        for table in _PROJECTION:
            assert found[table] == rebuilt[table], table


def _index(settings: Settings) -> None:
    """Read the chain into a database, and do nothing else that a worker would."""
    worker = build_worker(settings)
    assert worker.lease is not None
    assert worker.lease.hold()
    worker.indexer.run_once()
    worker.lease.release()


def _play_to_opening(hub: Hub) -> None:
    """No worker may see the phase begin: it would send the openings that it holds at once."""
    hub.start_worker()
    hub.play(lambda: hub.phase() == "training")
    hub.stop_worker()
    while hub.phase() == "training":
        hub.act()
        # What the worker before has sent would end the wait at once, before this one can be stopped in order.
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
    networks: Sequence[Network] = NETWORKS,
    pool: int = 0,
) -> Iterator[Snapshot]:
    """A hub with nodes that are admitted, and a task that nobody approved yet; with a pool it has money."""
    with running_chain(folder) as chain:
        anvil = chain.anvil
        key = _write_key(folder / "relayer", anvil)
        deployment = deploy(
            anvil.rpc_url,
            key,
            [derive_address(each) for each in COUNCIL_KEYS],
            THRESHOLD,
            helper=derive_address(key),
            min_phase_s=1,
            test_token_holder=chain.outsider if pool else None,
        )
        (folder / "deployment.json").write_bytes(deployment.to_json())
        databases = Databases(server)
        url = databases.new(folder)
        environment = {
            "COLLEGIUM_DATABASE_URL": url,
            "COLLEGIUM_ARTIFACT_FOLDER": str(folder / "artifacts"),
            "COLLEGIUM_RPC_URL": anvil.rpc_url,
            "COLLEGIUM_DEPLOYMENT_FILE": str(folder / "deployment.json"),
            "COLLEGIUM_RELAYER_KEY_FILE": str(folder / "relayer"),
            "COLLEGIUM_POLL_S": "0.01",
            "COLLEGIUM_CONFIRMATIONS": "12",
        }
        database = connect_database(url)
        token = TokenService(database, SystemClock()).issue("admin", "admin")
        database.close()
        hub = Hub(chain, environment, folder, token, networks=networks)
        _make_ready(hub, pool)
        hub.close()
        mark = chain.mark()
        yield Snapshot(
            *(chain, databases, url, environment, folder, token, mark, chain.head() + 1),
            networks=networks,
        )


def _make_ready(hub: Hub, pool: int) -> None:
    chain, spec = hub.chain, task_spec()
    chain.rpc("evm_setAutomine", False)
    for data in (spec.canonical_bytes(), INITIAL_ADAPTER, REPORT):
        hub.put(data)
    for group, network in enumerate(hub.networks, start=1):
        execute(hub, Admit(node=network.address, signer=network.address, group=group))
    execute(hub, one_round_task(hub, spec))
    if treasury := hub.deployment.treasury:
        chain.send(hub.views.read(str, "Treasury", "token"), calldata("TestToken", "approve", treasury, pool))
        chain.send(treasury, calldata("Treasury", "fund", TASK, pool))
    # What stands so far is deeper than any reorganisation that follows.
    chain.seal(DEEPEST_REORGANISATION)
    _index(hub.settings)


def one_round_task(hub: Hub, spec: TaskSpec) -> CreateTask:
    """A task that begins when all networks have approved it."""
    lengths = {
        f"{name}_s": PHASE_S
        for name in ("training", "committing", "revealing", "attesting", "appeal", "notice")
    }
    own = {
        "rounds": 1,
        "proposers": PROPOSERS,
        "min_seats": len(hub.networks),
        "gate": hub.deployment.treasury or ZERO_ADDRESS,
    }
    return CreateTask(terms=Terms.parse(build_terms(spec, **lengths, **own)))


def execute(hub: Hub, call: GovernanceCall) -> None:
    """The council signs an order, and it is sent past the hub."""
    file = GovernanceActionFile(
        action=GovernanceAction.draft(call, hub.deployment, expiry_unix_s=SystemClock().now_unix_s() + DAY_S)
    )
    for key in COUNCIL_KEYS[:THRESHOLD]:
        file = file.signed(key)
    hub.chain.send(hub.deployment.council, file.calldata)


def _write_key(path: Path, anvil: Anvil) -> str:
    key = "0x" + bytes(Account.create().key).hex()
    path.touch(mode=0o600)
    path.write_text(key)
    anvil.give_gas(str(Account.from_key(key).address))
    return key
