"""The hub's API and worker in one process, against the real contracts on Anvil."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
from fastapi.testclient import TestClient

from contracts.api.council import GovernanceActionResponse
from contracts.protocol.governance_actions import GovernanceActionFile
from orchestrator.app import create_app
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.audit.anchoring import AuditAnchoring
from orchestrator.chain.outbox.service import OutboxProcessor
from orchestrator.chain.ports import OutboxRules
from orchestrator.chain.signers import RpcContractSigners
from orchestrator.identity.tokens import TokenService
from orchestrator.options import AppOptions
from orchestrator.worker.indexer import Indexer
from orchestrator.worker.loop import Worker
from orchestrator.worker.metrics import WorkerMetrics
from orchestrator.worker.reconciler.service import Reconciler
from tests.chain.consortium import ChainConsortium
from tests.support.databases import new_database, open_test_database
from tests.support.orchestrator_double_rig import NO_LIMITS, ClockDouble
from tests.support.waiting import until


class Hub:
    """An in-process hub whose worker runs only when the test steps it."""

    def __init__(
        self, consortium: ChainConsortium, folder: Path, public_url: str = AppOptions.public_url
    ) -> None:
        self.consortium, reader, deployment = consortium, consortium.reader, consortium.deployment
        self.clock = clock = ClockDouble(reader.head().timestamp_unix_s)
        self.database = database = open_test_database(new_database(folder))
        store = FolderArtifactStore(folder / "stored", 1 << 16)
        signers = RpcContractSigners([consortium.anvil.rpc_url], deployment)
        options, rules = (
            AppOptions(public_url, NO_LIMITS, rpc_urls=(consortium.anvil.rpc_url,)),
            OutboxRules(confirmations=50),
        )
        self.app = create_app(database, store, deployment, clock, options, signers)
        self.client = TestClient(self.app)
        self.tokens = {role: TokenService(database, clock).issue(role, role) for role in ("admin", "auditor")}
        self.worker = Worker(
            indexer=Indexer(database, reader, clock, deployment.block, rules.confirmations),
            reconciler=Reconciler(
                database, reader, clock, starts_coordinators=False, treasury=deployment.treasury
            ),
            outbox=OutboxProcessor(database, consortium.lane, reader, clock, rules),
            anchoring=AuditAnchoring(database, clock, epoch_s=1 << 40, epoch_rows=1 << 20),
            coordinators=None,
            poll_s=0.01,
            metrics=WorkerMetrics(database, reader),
        )
        self.worker.indexer.run_once()

    def request(self, method: str, path: str, body: Any = None, role: str = "admin") -> httpx.Response:
        """Send an API request with the token of ``role``."""
        return self.client.request(
            method, path, json=body, headers={"Authorization": f"Bearer {self.tokens[role]}"}
        )

    def submit(self, file: GovernanceActionFile, role: str = "auditor") -> str:
        """Submit a governance action and return its status, or the error code."""
        response = self.request("POST", "/v1/governance-actions", file.model_dump(mode="json"), role)
        return str(response.json()["status" if response.is_success else "code"])

    def get_action(self, file: GovernanceActionFile) -> GovernanceActionResponse:
        """Return the hub's record of a governance action."""
        return GovernanceActionResponse.model_validate(
            self.request("GET", f"/v1/governance-actions/{file.action.digest}").json()
        )

    def step(self) -> None:
        """Advance the clock by ten seconds, mine a block, and run one worker iteration."""
        self.clock.unix_s += 10
        self.consortium.anvil.mine()
        self.worker.run_once()

    def until(self, file: GovernanceActionFile, status: str) -> GovernanceActionResponse:
        """Step until a governance action has the given status."""

        def has_it() -> bool:
            self.step()
            return self.get_action(file).status == status

        until(has_it)
        return self.get_action(file)


@contextmanager
def hub_on(consortium: ChainConsortium, folder: Path) -> Iterator[Hub]:
    """Yield a new hub, and roll the chain back afterwards."""
    with consortium.anvil.rolled_back(), consortium.restored():
        hub = Hub(consortium, folder)
        with hub.client:
            yield hub
        hub.database.close()
