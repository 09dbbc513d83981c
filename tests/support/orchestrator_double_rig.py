"""The hub in one process, with a real database and an in-memory chain."""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
from fastapi import FastAPI
from fastapi.testclient import TestClient

from collegium.client.api import Client
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import GovernanceActionFile, GovernanceCall
from orchestrator.app import create_app
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.audit.anchoring import AuditAnchoring
from orchestrator.chain.outbox.service import OutboxProcessor
from orchestrator.chain.ports import ChainError, OutboxRules, TransactionLane
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.rules import SignatureClaim
from orchestrator.database import Database
from orchestrator.database.lease import LeasedDatabase, WorkerLease
from orchestrator.identity.tokens import TokenService
from orchestrator.options import AppOptions
from orchestrator.rounds.flower.coordinators import CoordinatorRuns
from orchestrator.rounds.flower.ports import FlowerError, FlowerRunNotFoundError, FlowerRuns, RunStatus
from orchestrator.web.access.api_limits import Limits
from orchestrator.worker.indexer import Indexer
from orchestrator.worker.loop import Worker
from orchestrator.worker.metrics import WorkerMetrics
from orchestrator.worker.quality import QualityReviewer
from orchestrator.worker.reconciler.service import Reconciler
from tests.chain.wallets import recover_account
from tests.support.chain_double import LaneDouble
from tests.support.databases import new_database, open_test_database
from tests.support.memory_consortium import DOMAIN, MemoryConsortium
from tests.support.orchestrator_rig import (
    BY_ADDRESS,
    COUNCIL_KEYS,
    DEPLOYMENT,
    FIRST_BLOCK_UNIX_S,
    INITIAL_ADAPTER,
    NETWORKS,
    POOL,
    REPORT,
    adapter,
    build_terms,
    task_spec,
    task_terms,
)

ARTIFACT_LIMIT_BYTES = 1 << 16
NO_LIMITS = Limits(requests=None, contract_signatures="1000000/second", auth_failure_interval_s=0.0)
"""No rate limits, because tests send many requests from one address."""
_NO_LIMITS = AppOptions(limits=NO_LIMITS)
MAX_STEPS = 60
LEASE_S = 15
RULES = OutboxRules(confirmations=3)


@dataclass
class ClockDouble:
    """A clock that the test sets."""

    unix_s: int = FIRST_BLOCK_UNIX_S

    def now_unix_s(self) -> int:
        return self.unix_s


@dataclass
class FlowerDouble:
    """A fake ``FlowerRuns`` that records the submitted runs."""

    submitted: list[tuple[int, int]] = field(default_factory=list)
    statuses: dict[str, RunStatus] = field(default_factory=dict)
    is_down: bool = False

    def submit(self, task: int, round_number: int) -> str:
        """Start a run."""
        if self.is_down:
            raise FlowerError("the SuperLink is down")
        self.submitted.append((task, round_number))
        run_id = str(len(self.submitted))
        self.statuses[run_id] = "running"
        return run_id

    def status(self, run_id: str) -> RunStatus:
        """Return a run's status."""
        if run_id not in self.statuses:
            raise FlowerRunNotFoundError(f"run {run_id} is not known")
        return self.statuses[run_id]


@dataclass
class ContractSignersDouble:
    """A fake ``ContractSigners`` in which each wallet accepts the signatures of one owner."""

    owners: dict[str, str] = field(default_factory=dict)
    """Owner by wallet."""
    calls: int = 0
    is_down: bool = False

    def have_signed(self, claim: SignatureClaim) -> bool:
        """Whether the account's key, or that of the wallet's owner, signed."""
        self.calls += 1
        if self.is_down:
            raise ChainError("the chain is down")
        signer = recover_account(claim.digest, claim.signature)
        return signer is not None and signer in (claim.account, self.owners.get(claim.account))


def confirm_link(browser: TestClient, url: str) -> httpx.Response:
    """Submit the form of a sign-in link's confirmation page."""
    origin = {"Origin": str(browser.base_url).rstrip("/")}
    return browser.post(
        "/login/link", data={"ticket": url.partition("ticket=")[2]}, headers=origin, follow_redirects=False
    )


class Rig:
    """API, worker and doubles. Uses a new SQLite database unless ``database_url`` is given."""

    def __init__(
        self,
        folder: Path,
        database_url: str | None = None,
        prepare: Callable[[FastAPI], None] = lambda _: None,
        options: AppOptions = _NO_LIMITS,
    ) -> None:
        self.database_url = database_url or new_database(folder)
        self.clock = ClockDouble()
        self.consortium = MemoryConsortium()
        self.chain = self.consortium.chain
        self.lane = LaneDouble(self.chain)
        self.database = open_test_database(self.database_url)
        self.artifacts = FolderArtifactStore(folder / "artifacts", ARTIFACT_LIMIT_BYTES)
        tokens = TokenService(self.database, self.clock)
        self.signers = ContractSignersDouble()
        self.app = create_app(
            self.database,
            self.artifacts,
            DEPLOYMENT,
            self.clock,
            options,
            self.signers,
        )
        prepare(self.app)
        self._open = ExitStack()
        self.clients: dict[str, TestClient] = {
            role: self._client(tokens.issue(role, role)) for role in ("admin", "coordinator", "auditor")
        }
        self.anonymous = self._client("none")
        del self.anonymous.headers["Authorization"]
        self.flower = FlowerDouble()
        self.anchoring = AuditAnchoring(self.database, self.clock, epoch_s=1 << 40, epoch_rows=1 << 20)
        self.worker = self.new_worker()

    @property
    def admin(self) -> TestClient:
        """The admin's client."""
        return self.clients["admin"]

    @property
    def coordinator(self) -> TestClient:
        """The coordinator's session."""
        return self.clients["coordinator"]

    @property
    def auditor(self) -> TestClient:
        """A session that only reads."""
        return self.clients["auditor"]

    def operator(self, node: str) -> TestClient:
        """The session of a node's operator."""
        if node not in self.clients:
            token = TokenService(self.database, self.clock).issue("operator", "operator", node=node)
            self.clients[node] = self._client(token)
        return self.clients[node]

    def make_node_client(self, node: str) -> Client:
        """Return the ``Client`` that a node would use, authenticated as its operator."""

        def forward(request: httpx.Request) -> httpx.Response:
            found = self.operator(node).request(
                request.method,
                str(request.url),
                content=request.read(),
                headers={"Content-Type": "application/json"},
            )
            return httpx.Response(found.status_code, content=found.content)

        return Client("http://testserver", None, transport=httpx.MockTransport(forward))

    def new_worker(self, lane: TransactionLane | None = None) -> Worker:
        """Return a newly started worker that uses no lease."""
        return self._worker(self.database, lane or self.lane, self.flower, None)

    def new_worker_among_others(self, name: str) -> Worker:
        """Return a newly started worker that acts only while it holds the lease."""
        lease = WorkerLease(self.database, self.clock, name, LEASE_S)
        database, lane = LeasedDatabase(self.database, lease), lease.with_check(self.lane, "broadcast")
        return self._worker(database, lane, lease.with_check(self.flower, "submit"), lease)

    def _worker(
        self,
        database: Database,
        lane: TransactionLane,
        flower: FlowerRuns,
        lease: WorkerLease | None,
    ) -> Worker:
        return Worker(
            lease=lease,
            indexer=Indexer(database, self.chain, self.clock, 1, RULES.confirmations),
            reconciler=Reconciler(
                database, self.chain, self.clock, starts_coordinators=True, treasury=DEPLOYMENT.treasury
            ),
            outbox=OutboxProcessor(database, lane, self.chain, self.clock, RULES),
            coordinators=CoordinatorRuns(database, flower, self.clock, follow_every_s=10),
            anchoring=self.anchoring,
            poll_s=0.01,
            metrics=WorkerMetrics(self.database, self.chain),
            artifacts=self.artifacts,
            quality=QualityReviewer(database, self.artifacts, self.clock),
        )

    def close(self) -> None:
        """Close the database and stop the threads."""
        assert self.worker.coordinators is not None
        self.worker.coordinators.close()
        self._open.close()
        self.database.close()

    def step(self) -> None:
        """Run the worker, mine a block, and run the worker again."""
        self.worker.run_once()
        self._mine_and_work()

    def _mine_and_work(self) -> None:
        self.chain.mine()
        self.clock.unix_s = max(self.clock.unix_s, self.chain.head().timestamp_unix_s)
        self.worker.run_once()

    def step_until(self, condition: Callable[[], Any]) -> Any:
        """Step until the condition returns a truthy value, and return that."""
        for step in (self.step, *[self._mine_and_work] * MAX_STEPS):
            if found := condition():
                return found
            step()
        raise AssertionError("it did not happen")

    def get(self, path: str) -> Any:
        """GET a resource as the admin; it must exist."""
        response = self.admin.get(path)
        assert response.is_success, response.text
        return response.json()

    def put(self, data: bytes) -> str:
        """Upload an artifact and return its digest."""
        digest = sha256_digest(data)
        response = self.coordinator.put(f"/v1/artifacts/{digest}", content=data)
        assert response.is_success, response.text
        return digest

    def post(self, path: str, body: dict[str, Any], headers: dict[str, str] | None = None) -> Any:
        """POST as the admin and return the response, which must be a success."""
        response = self.admin.post(path, json=body, headers=headers)
        assert response.is_success, response.text
        return response.json()

    def index_council(self) -> None:
        """Index the first block, which creates the council."""
        if self.chain.head().number == 0:
            self.chain.mine()
        self.worker.indexer.run_once()

    def sign_action(self, drafted: dict[str, Any], headers: dict[str, str] | None = None) -> Any:
        """Sign a drafted governance action as two members, and return its new state."""
        file = (
            GovernanceActionFile.model_validate(drafted["file"])
            .signed(COUNCIL_KEYS[0])
            .signed(COUNCIL_KEYS[1])
        )
        self.index_council()
        return self.post("/v1/governance-actions", file.model_dump(mode="json"), headers)

    def execute_action(self, call: GovernanceCall) -> None:
        """Execute a governance action directly on the chain, and run the worker once."""
        self.consortium.execute(call)
        self.worker.run_once()

    def draft_admission(self, index: int) -> Any:
        """Draft a network's admission and return the governance action."""
        network = NETWORKS[index]
        body = {"node": network.address, "signer": network.address, "group": index + 1, "name": network.name}
        return self.post("/v1/nodes", body)

    def execute_admission(self, index: int) -> None:
        """Draft and sign a network's admission."""
        self.index_council()
        self.sign_action(self.draft_admission(index))

    def admit_networks(self) -> None:
        """Admit and name every network directly on the chain, each in its own block and group."""
        with self.database.write() as unit:
            for group, network in enumerate(NETWORKS, start=1):
                self.consortium.admit(network, group)
                unit[NameRepository].set_name(network.address, network.name)
        self.worker.indexer.run_once()

    def execute_create_task(self, **changes: Any) -> Any:
        """Upload a task's artifacts, draft and sign its creation, and return the action."""
        spec = task_spec()
        self.put(spec.canonical_bytes())
        self.put(INITIAL_ADAPTER)
        self.index_council()
        return self.sign_action(
            self.post("/v1/tasks", {"name": spec.name, "terms": build_terms(spec, **changes)})
        )

    def start_task(self, **changes: Any) -> int:
        """Create a task on chain that every network approves."""
        self.admit_networks()
        self.execute_create_task(**changes)
        self.step_until(lambda: self.chain.state.tasks)
        for network in NETWORKS:
            body = network.approval(DEPLOYMENT, 1, task_terms(**changes).digest, self.clock.unix_s + 10_000)
            self.post("/v1/tasks/1/approvals", body)
        self.put(REPORT)
        return 1

    def start_task_with_money(self, **changes: Any) -> int:
        """Like ``start_task``, with ``POOL`` funded and all collateral deposited."""
        task = self.start_task(gate=DEPLOYMENT.treasury, **changes)
        self.step()
        self.consortium.pay_in(POOL, BY_ADDRESS)
        return task

    def round_in(self, phase: str, number: int = 1) -> Any:
        """Step until a round of task 1 is in a phase, and return it."""

        def condition() -> Any:
            response = self.admin.get(f"/v1/tasks/1/rounds/{number}")
            return response.json() if response.is_success and response.json()["phase"] == phase else None

        return self.step_until(condition)

    def propose_all(self, number: int = 1) -> Any:
        """Submit all proposals, and return the round as it was before."""
        state = self.round_in("training", number)
        for node in state["proposers"]:
            self.put(BY_ADDRESS[node].adapter(number))
            self.post(f"/v1/tasks/1/rounds/{number}/proposals", BY_ADDRESS[node].proposal(DOMAIN, state))
        return state

    def commit_all(self, number: int = 1, silent: str | None = None) -> Any:
        """Submit the commitments of all voters but ``silent``, and return the round as it was before."""
        state = self.round_in("committing", number)
        for node in (voter for voter in state["voters"] if voter != silent):
            self.post(f"/v1/tasks/1/rounds/{number}/commits", BY_ADDRESS[node].commit(DOMAIN, state))
        return state

    def reveal_all(self, number: int = 1) -> Any:
        """Reveal all commitments, and return the round as it was before."""
        state = self.round_in("revealing", number)
        for node in (vote["node"] for vote in state["votes"] if vote["committed"]):
            self.post(f"/v1/tasks/1/rounds/{number}/reveals", BY_ADDRESS[node].reveal(state))
        return state

    def attest_all(self, number: int = 1, score_micronats: int = 50_000) -> Any:
        """Submit all attestations, and return the round as it was before."""
        state = self.round_in("attesting", number)
        digest = self.put(adapter(9.0 + number))
        for node in state["voters"]:
            body = BY_ADDRESS[node].attestation(DOMAIN, state, digest, score_micronats)
            self.post(f"/v1/tasks/1/rounds/{number}/attestations", body)
        return state

    def play_round(self, number: int = 1, silent: str | None = None) -> Any:
        """Play a whole round, optionally with one silent voter, and return the final round."""
        self.propose_all(number)
        self.commit_all(number, silent)
        if silent is not None:
            self.step()
            self.chain.mine(seconds=task_terms().committing_s + 1)
        self.reveal_all(number)
        self.attest_all(number)
        return self.round_in("final", number)

    def _client(self, token: str) -> TestClient:
        client = self._open.enter_context(TestClient(self.app, raise_server_exceptions=False))
        client.headers["Authorization"] = f"Bearer {token}"
        return client
