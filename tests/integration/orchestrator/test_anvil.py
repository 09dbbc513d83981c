"""The control plane as processes over a real chain: two rounds, with messages signed by test keys.

One node's signing key is a contract wallet (ERC-1271), whose owner that key belongs to.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest
from eth_account import Account

from collegium.common.system import forking
from contracts.digests import sha256_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import GovernanceActionFile
from contracts.protocol.terms import Terms
from deploy.consortium.deployed.ports import reserve_port
from tests.chain.anvil import Anvil, running_anvil
from tests.chain.consortium import COUNCIL_KEYS, MEMBERS, THRESHOLD
from tests.chain.wallets import HOSTILE, deploy_wallet
from tests.support.orchestrator_rig import (
    BY_ADDRESS,
    INITIAL_ADAPTER,
    NETWORKS,
    REPORT,
    TERMS,
    Network,
    adapter,
    task_spec,
)

pytestmark = pytest.mark.usefixtures("forks")

COLLEGIUM = str(Path(sys.executable).with_name("collegium"))
DEADLINE_S = 90.0


@dataclass
class Hub:
    """Running processes of the control plane, and an admin's session with them."""

    folder: Path
    environment: dict[str, str]
    session: httpx.Client
    deployment: Deployment
    chain: Anvil
    worker: subprocess.Popen[bytes]
    wallet: str
    """The signing key of the last network."""

    def command(self, *arguments: str) -> Any:
        """Run a CLI command and return its result."""
        return run_command(self.environment, *arguments)

    def get(self, path: str) -> Any:
        """GET a resource."""
        response = self.session.get(path)
        assert response.is_success, response.text
        return response.json()

    def post(self, path: str, body: dict[str, Any]) -> Any:
        """POST a request and return the response."""
        response = self.session.post(path, json=body)
        assert response.is_success, response.text
        return response.json()

    def sign(self, drafted: dict[str, Any]) -> None:
        """Sign a drafted governance action as two council members."""
        file = (
            GovernanceActionFile.model_validate(drafted["file"])
            .signed(COUNCIL_KEYS[0])
            .signed(COUNCIL_KEYS[1])
        )
        self.post("/v1/governance-actions", file.model_dump(mode="json"))

    def put(self, data: bytes) -> str:
        """Store an artifact and return its digest."""
        digest = sha256_digest(data)
        response = self.session.put(f"/v1/artifacts/{digest}", content=data)
        assert response.is_success, response.text
        return digest

    def round_in(self, task: int, number: int, *phases: str) -> Any:
        """Wait until a round is in one of the phases and return it."""
        path = f"/v1/tasks/{task}/rounds/{number}"

        def poll() -> Any:
            response = self.session.get(path)
            state = response.json() if response.is_success else {}
            return state if state.get("phase") in phases else None

        return eventually(poll)

    def admit(self, node: str, signer: str, group: int, name: str) -> None:
        """Submit the governance action that admits a node."""
        self.sign(self.post("/v1/nodes", {"node": node, "signer": signer, "group": group, "name": name}))

    def kill_worker(self) -> None:
        """Kill the worker without notice and start another."""
        self.worker.kill()
        self.worker.wait()
        self.worker = start(self.environment, self.folder, "worker")


def eventually(poll: Callable[[], Any]) -> Any:
    """Poll ``condition`` until it returns a result or the deadline passes."""
    deadline_s = time.monotonic() + DEADLINE_S
    while not (found := poll()):
        assert time.monotonic() < deadline_s, "it did not happen in time"
        time.sleep(0.1)
    return found


def run_command(environment: dict[str, str], *arguments: str) -> Any:
    done = forking.run([COLLEGIUM, *arguments, "--json"], DEADLINE_S, env=environment, stderr=subprocess.PIPE)
    assert done.returncode == 0, done.stderr.decode()
    return json.loads(done.stdout)["data"]


def start(environment: dict[str, str], folder: Path, name: str) -> subprocess.Popen[bytes]:
    log = (folder / f"{name}.log").open("ab")
    return forking.popen([COLLEGIUM, "hub", "start", "--only", name], env=environment, stdout=log, stderr=log)


def write_key(path: Path, chain: Anvil) -> str:
    key = "0x" + bytes(Account.create().key).hex()
    path.touch(mode=0o600)
    path.write_text(key)
    chain.give_gas(Account.from_key(key).address)
    return key


@pytest.fixture
def hub(tmp_path: Path) -> Iterator[Hub]:
    with (
        running_anvil(tmp_path / "anvil.log", "--block-time", "0.25") as chain,
        running_hub(tmp_path, chain) as hub,
    ):
        yield hub


@contextmanager
def running_hub(tmp_path, chain):
    port = reserve_port()
    environment = os.environ | {"COLLEGIUM_CONFIG": str(tmp_path / "hub.toml")}
    settings = {"mode": "development", "port": port, "relayer_key_file": "relayer"}
    write_key(tmp_path / "relayer", chain)
    run_command(
        environment,
        *("hub", "init", f"--public-url=http://127.0.0.1:{port}", f"--rpc-url={chain.rpc_url}"),
        *(f"--set={name}={value}" for name, value in settings.items()),
        *(f"--member={member}" for member in MEMBERS),
        *(f"--threshold={THRESHOLD}", "--min-phase-s=1"),
    )
    # This test coordinates the rounds itself.
    written = (tmp_path / "hub.toml").read_text()
    (tmp_path / "hub.toml").write_text(written.replace("\nflower_home =", "\n#flower_home ="))
    server = start(environment, tmp_path, "api")
    worker = start(environment, tmp_path, "worker")
    token = (tmp_path / "tokens" / "admin").read_text().strip()
    deployment = Deployment.parse((tmp_path / "deployment.json").read_bytes())
    session = httpx.Client(
        base_url=f"http://127.0.0.1:{port}", headers={"Authorization": f"Bearer {token}"}, timeout=30
    )
    wallet = deploy_wallet(chain, NETWORKS[-1].address)
    hub = Hub(tmp_path, environment, session, deployment, chain, worker, wallet)
    try:
        eventually(lambda: _is_ready(session))
        for group, network in enumerate(NETWORKS, start=1):
            signer = wallet if network is NETWORKS[-1] else network.address
            hub.admit(network.address, signer, group, network.name)
        eventually(lambda: len(hub.get("/v1/nodes")["items"]) == len(NETWORKS))
        yield hub
    finally:
        session.close()
        for process in (hub.worker, server):
            process.send_signal(signal.SIGTERM)
        codes = [process.wait(20) for process in (hub.worker, server)]
    # uvicorn shuts down gracefully and then re-raises the signal.
    assert codes == [0, -signal.SIGTERM]


def _is_ready(session: httpx.Client) -> bool:
    try:
        return session.get("/readyz").is_success
    except httpx.TransportError:
        return False


def play_round(hub: Hub, task: int, number: int, *, kill: bool = False) -> Any:
    """Send the messages of every drawn node and return the closed round."""
    path = f"/v1/tasks/{task}/rounds/{number}"
    state = hub.round_in(task, number, "training")
    proposers: list[Network] = [BY_ADDRESS[node] for node in state["proposers"]]
    for network in proposers:
        hub.put(network.adapter(number))
        hub.post(f"{path}/proposals", network.proposal(hub.deployment.rounds_domain, state))
        if kill:
            hub.kill_worker()
    state = hub.round_in(task, number, "committing")
    voters: list[Network] = [BY_ADDRESS[node] for node in state["voters"]]
    for network in voters:
        hub.post(f"{path}/commits", network.commit(hub.deployment.rounds_domain, state))
    hub.round_in(task, number, "revealing")
    for network in voters:
        hub.post(f"{path}/reveals", network.reveal(state))
    state = hub.round_in(task, number, "attesting")
    values = [
        BY_ADDRESS[proposal["node"]].value_in(number)
        for proposal in state["proposals"]
        if proposal["standing"] == "accepted"
    ]
    digest = hub.put(adapter(sum(values) / len(values)))
    for network in voters:
        hub.post(f"{path}/attestations", network.attestation(hub.deployment.rounds_domain, state, digest))
    closed = hub.round_in(task, number, "final", "rejected", "aborted")
    assert closed["aggregate_digest"] == digest
    return closed


def refused_wallets(hub: Hub, task: int, terms_digest: str) -> list[str]:
    """Return the hub's response to each misbehaving contract wallet used as a node's signer."""
    responses = []
    for index, response in enumerate(HOSTILE):
        network = Network(f"hostile {index}", 9.0)
        signer = deploy_wallet(hub.chain, network.address, response)
        hub.admit(network.address, signer, 10 + index, network.name)
        where = f"/v1/nodes/{network.address}"
        eventually(lambda where=where: hub.session.get(where).is_success)
        body = network.approval(hub.deployment, task, terms_digest, int(time.time()) + 600)
        refusal = hub.session.post(f"/v1/tasks/{task}/approvals", json=body)
        assert refusal.status_code == 422, refusal.text
        responses.append(refusal.json()["code"])
    return responses


def start_task(hub, tmp_path):
    """Create a task that every network approves, and return its number and the digest of its terms."""
    spec = task_spec()
    (tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    (tmp_path / "adapter.safetensors").write_bytes(INITIAL_ADAPTER)
    (tmp_path / "terms.json").write_text(json.dumps(TERMS))
    created = hub.command(
        *("submit", str(tmp_path)),
        *("--terms", str(tmp_path / "terms.json")),
    )
    hub.sign(created)
    task = eventually(lambda: hub.get(f"/v1/governance-actions/{created['action']}")["task"])
    terms_digest = Terms.parse(hub.get(f"/v1/tasks/{task}")["terms"]).digest
    hub.put(REPORT)
    for network in NETWORKS:
        body = network.approval(hub.deployment, task, terms_digest, int(time.time()) + 600)
        hub.post(f"/v1/tasks/{task}/approvals", body)
    return task, terms_digest


def test_a_task_of_two_rounds(hub: Hub, tmp_path: Path) -> None:
    task, terms_digest = start_task(hub, tmp_path)
    assert refused_wallets(hub, task, terms_digest) == ["bad_signature"] * len(HOSTILE)
    first = play_round(hub, task, 1)
    # A block that Anvil mines during a reorganisation leaves a gap in its chain.
    hub.chain.rpc("evm_setIntervalMining", 0)
    hub.chain.rpc("evm_mine")
    hub.chain.rpc("anvil_reorg", 3, [])
    hub.chain.rpc("evm_setIntervalMining", 1)
    first = hub.round_in(task, 1, "final")
    second = play_round(hub, task, 2, kill=True)
    first = hub.round_in(task, 1, "final")

    assert [first["phase"], second["phase"]] == ["final", "final"]
    assert hub.get(f"/v1/nodes/{NETWORKS[-1].address}")["signer"] == hub.wallet
    assert NETWORKS[-1].address in {attestation["node"] for attestation in second["attestations"]}
    assert second["parent_digest"] == first["aggregate_digest"]
    kinds = {"request_round", "advance", "proposal", "opening", "commit", "reveal", "attestation"}
    assert set(first["gas"]) == kinds
    assert min(first["gas"].values()) > 0
    finished = hub.get(f"/v1/tasks/{task}")
    assert finished["status"] == "finished"
    credited = sum(line["points"] for state in (first, second) for line in state["points"])
    assert sum(finished["points"].values()) == credited > 0
    status = hub.command("hub", "status")
    assert (status["running"]["api"], status["running"]["worker"], status["not_ready"]) == (True, True, [])
    assert task in [each["task"] for each in status["tasks"]]
    assert hub.command("task", "watch", "--task", str(task))["rounds"][1]["phase"] == "final"
