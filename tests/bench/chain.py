"""Relays the signed messages of 200 nodes in 20 rounds through the API, the outbox and Anvil.

The hub's API and worker run on SQLite. Anvil mines each transaction immediately,
and also four blocks per second. Each round draws the contracts' maximum of 16 proposers and 64 voters, which
gives 208 messages from at most 80 nodes. To involve all nodes, two tasks of ten rounds run concurrently.
Messages are signed with each node's key and posted by 64 concurrent clients.

The rate is the number of messages divided by the time from the last on-chain approval to the close of the
last round, including draws and waiting for blocks. A message is lost if the API accepted it but the chain
lacks it. It is doubled if the chain has it more than once, or nobody sent it. Both are counted from the
chain's events, independently of the hub.
"""

import json
import os
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock
from typing import Any

import httpx
from eth_account import Account

from contracts.digests import sha256_digest
from contracts.protocol import events
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import GovernanceActionFile
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.chain.deploy import deploy
from orchestrator.chain.reader import RpcChainReader
from orchestrator.common.clock import SystemClock
from orchestrator.database import connect_database
from orchestrator.identity.tokens import TokenService
from orchestrator.migrations.migrate import migrate
from tests.bench._hub import process, wait_until_ready
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.chain.anvil import Anvil, running_anvil
from tests.chain.consortium import COUNCIL_KEYS, MEMBERS, THRESHOLD
from tests.support.orchestrator_rig import INITIAL_ADAPTER, REPORT, Network, adapter, build_terms, task_spec

NODES, TASKS, ROUNDS, PROPOSERS, VOTERS = (4, 2, 2, 2, 3) if TINY else (200, 2, 20, 16, 64)
CLIENTS = 64
"""Concurrent posts: one per drawn voter."""
UPLOADS = 8
"""Concurrent uploads; below the hub's concurrency limit."""
PHASE_S = 3_600
MIN_PER_S = 30.0
DEADLINE_S = 1_800.0
POLL_S = 0.02
BLOCK_S = 0.25
"""Interval between empty blocks. It is short because a draw waits for two blocks."""
COLLEGIUM = Path(sys.executable).with_name("collegium")
KINDS = {
    events.Proposed: "proposals",
    events.Committed: "commits",
    events.Revealed: "reveals",
    events.Attested: "attestations",
}

MessageKey = tuple[str, int, int, str]
"""Kind, task, round, node."""


@dataclass
class Times:
    """Time spent per activity, as seen by the client."""

    seconds: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    _lock: Lock = field(default_factory=Lock)

    @contextmanager
    def timed(self, name: str) -> Iterator[None]:
        """Add the duration of the block to the named total."""
        start_s = time.perf_counter()
        yield
        with self._lock:
            self.seconds[name] += time.perf_counter() - start_s

    def __str__(self) -> str:
        return ", ".join(f"{name} {elapsed_s:.0f} s" for name, elapsed_s in self.seconds.items())


@dataclass
class Consortium:
    """A hub, its chain, and the keys of all participants."""

    anvil: Anvil
    deployment: Deployment
    session: httpx.Client
    networks: dict[str, Network]
    clients: ThreadPoolExecutor
    uploads: ThreadPoolExecutor
    database_url: str
    pids: dict[str, int]
    """Process IDs of ``serve`` and ``worker``."""
    times: Times = field(default_factory=Times)
    sent: list[MessageKey] = field(default_factory=list)
    policy_digests: dict[str, str] = field(default_factory=dict)
    """The network policy with which each node approves tasks, if it has real hospitals."""

    def get(self, path: str) -> Any:
        """Return the resource, or None on 404."""
        response = self.session.get(path)
        if response.status_code == 404:
            return None
        return _parse_response(response)

    def post(self, path: str, body: dict[str, Any]) -> Any:
        """Post the body and return the parsed response."""
        return _parse_response(self.session.post(path, json=body))

    def sign(self, drafted: dict[str, Any]) -> None:
        """Sign a drafted governance action with two council keys and submit it."""
        file = (
            GovernanceActionFile.model_validate(drafted["file"])
            .signed(COUNCIL_KEYS[0])
            .signed(COUNCIL_KEYS[1])
        )
        self.post("/v1/governance-actions", file.model_dump(mode="json"))

    def put(self, data: bytes) -> str:
        """Upload an artifact and return its digest."""
        digest = sha256_digest(data)
        _parse_response(self.session.put(f"/v1/artifacts/{digest}", content=data))
        return digest

    def until(self, poll: Callable[[], Any]) -> Any:
        """Call ``poll`` until it returns a truthy value, and return that value."""
        deadline_s = time.monotonic() + DEADLINE_S
        while not (found := poll()):
            if time.monotonic() >= deadline_s:
                raise RuntimeError("timed out waiting for the benchmark's round")
            time.sleep(POLL_S)
        return found

    def wait_for_phase(self, task: int, number: int, *phases: str) -> Any:
        """Wait until the round is in one of the phases, and return it."""

        def poll() -> Any:
            state = self.get(f"/v1/tasks/{task}/rounds/{number}")
            return state if state is not None and state["phase"] in phases else None

        with self.times.timed(f"until {phases[0]}"):
            return self.until(poll)

    def post_messages(
        self,
        kind: str,
        state: dict[str, Any],
        nodes: Sequence[str],
        message: Callable[[Network], dict[str, Any]],
    ) -> None:
        """Post one message per node, concurrently."""
        task, number = state["task"], state["round"]

        def one(node: str) -> None:
            self.post(f"/v1/tasks/{task}/rounds/{number}/{kind}", message(self.networks[node]))

        with self.times.timed(f"posting {kind}"):
            list(self.clients.map(one, nodes))
        self.sent += [(kind, task, number, node) for node in nodes]


def run() -> list[Row]:
    """Return the rows of ``chain``."""
    return measure(NODES, TASKS, ROUNDS)


def measure(nodes: int, tasks: int, rounds: int) -> list[Row]:
    """Return the rows for the given numbers of nodes, concurrent tasks and total rounds."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="collegium-bench-")))
        numbers = range(1, tasks + 1)
        consortium = set_up(stack, folder, nodes)
        for task in numbers:
            spec, voters = task_spec(f"task-{task}"), min(VOTERS, nodes)
            for data in (INITIAL_ADAPTER, REPORT):
                consortium.put(data)
            submit_task(
                consortium, task, spec, rounds=rounds // tasks, proposers=min(PROPOSERS, nodes), voters=voters
            )
        drivers = stack.enter_context(ThreadPoolExecutor(tasks))
        start_s = time.perf_counter()
        list(drivers.map(lambda task: _play_all(consortium, task, rounds // tasks), numbers))
        elapsed_s = time.perf_counter() - start_s
        lost, doubled, transactions = _compare_with_chain(consortium)
    rate = len(consortium.sent) / elapsed_s
    how = (
        f"{len(consortium.sent)} messages of {nodes} nodes in {rounds} rounds of {tasks} tasks "
        f"in {elapsed_s:.0f} s, "
        f"{transactions} transactions; summed over tasks: {consortium.times}"
    )
    found = f"{lost} lost, {doubled} doubled of {len(consortium.sent)}, counted in the chain's events"
    return [
        Row.at_least("chain.actions_per_s", rate, "1/s", MIN_PER_S, how),
        Row.at_most("chain.lost_or_doubled", lost + doubled, "", 0, found),
    ]


def set_up(stack: ExitStack, folder: Path, nodes: int, **settings: str) -> Consortium:
    """Start the chain and the hub and admit the nodes. This is not timed."""
    arguments = ("--mixed-mining", "--block-time", str(BLOCK_S))
    anvil = stack.enter_context(running_anvil(folder / "anvil.log", *arguments))
    key = _write_key(folder / "relayer", anvil)
    deployment = deploy(anvil.rpc_url, key, MEMBERS, THRESHOLD, helper=Account.from_key(key).address)
    (folder / "deployment.json").write_bytes(deployment.to_json())
    database_url = f"sqlite:///{folder}/hub.sqlite3"
    migrate(database_url)
    database = connect_database(database_url)
    token = TokenService(database, SystemClock()).issue("admin", "benchmark")
    database.close()
    port = reserve_port()
    environment = os.environ | {
        "COLLEGIUM_MODE": "development",
        "COLLEGIUM_RATE_LIMIT": "100000000/minute",
        "COLLEGIUM_DATABASE_URL": database_url,
        "COLLEGIUM_ARTIFACT_FOLDER": str(folder / "artifacts"),
        "COLLEGIUM_RPC_URL": anvil.rpc_url,
        "COLLEGIUM_DEPLOYMENT_FILE": str(folder / "deployment.json"),
        "COLLEGIUM_RELAYER_KEY_FILE": str(folder / "relayer"),
        "COLLEGIUM_PORT": str(port),
        **settings,
    }
    server = stack.enter_context(process([COLLEGIUM, "hub", "start", "--only=api"], folder, environment))
    worker = stack.enter_context(process([COLLEGIUM, "hub", "start", "--only=worker"], folder, environment))
    wait_until_ready(f"http://127.0.0.1:{port}/readyz", server)
    headers = {"Authorization": f"Bearer {token}"}
    limits = httpx.Limits(max_connections=CLIENTS, max_keepalive_connections=CLIENTS)
    session = httpx.Client(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=120, limits=limits)
    stack.enter_context(session)
    # The values are far enough apart that no two networks ever propose the same adapter.
    networks = [Network(f"network {number}", 1000.0 * number) for number in range(1, nodes + 1)]
    consortium = Consortium(
        anvil=anvil,
        deployment=deployment,
        session=session,
        networks={network.address: network for network in networks},
        clients=stack.enter_context(ThreadPoolExecutor(CLIENTS)),
        uploads=stack.enter_context(ThreadPoolExecutor(UPLOADS)),
        database_url=database_url,
        pids={"serve": server.pid, "worker": worker.pid},
    )
    _admit_nodes(consortium, networks)
    return consortium


def _admit_nodes(consortium: Consortium, networks: Sequence[Network]) -> None:
    for group, network in enumerate(networks, start=1):
        body = {"node": network.address, "signer": network.address, "group": group, "name": network.name}
        consortium.sign(consortium.post("/v1/nodes", body))
    consortium.until(lambda: len(consortium.get("/v1/nodes?limit=200")["items"]) == len(networks))


def submit_task(
    consortium: Consortium, task: int, spec: TaskSpec, *, rounds: int, proposers: int, voters: int
) -> None:
    """Create a task and have all nodes approve it. Its initial adapter must already be stored."""
    consortium.put(spec.canonical_bytes())
    drawn = len(consortium.networks)
    terms = build_terms(
        spec,
        rounds=rounds,
        min_seats=min(voters, drawn),
        proposers=proposers,
        voters=voters,
        **dict.fromkeys(("training_s", "committing_s", "revealing_s", "attesting_s", "appeal_s"), PHASE_S),
    )
    body, terms_digest = {"name": spec.name, "terms": terms}, Terms.parse(terms).digest
    consortium.sign(consortium.post("/v1/tasks", body))
    consortium.until(lambda: consortium.get(f"/v1/tasks/{task}"))
    expiry_unix_s = int(time.time()) + 24 * 3600

    def approve(network: Network) -> None:
        approval = network.approval(
            consortium.deployment,
            task,
            terms_digest,
            expiry_unix_s,
            nonce=task - 1,
            policy_digest=consortium.policy_digests.get(network.address),
        )
        consortium.post(f"/v1/tasks/{task}/approvals", approval)

    list(consortium.clients.map(approve, consortium.networks.values()))
    path = f"/v1/tasks/{task}/approvals?limit=200"
    consortium.until(lambda: len(consortium.get(path)["items"]) == drawn)


def _play_all(consortium: Consortium, task: int, rounds: int) -> None:
    """Play all rounds of a task in sequence."""
    for number in range(1, rounds + 1):
        _play(consortium, task, number)


def _play(consortium: Consortium, task: int, number: int) -> None:
    """Play one round in which every drawn node behaves honestly."""
    domain = consortium.deployment.rounds_domain
    state = consortium.wait_for_phase(task, number, "training")
    with consortium.times.timed("uploading adapters"):
        adapters = [consortium.networks[node].adapter(number) for node in state["proposers"]]
        list(consortium.uploads.map(consortium.put, adapters))
    training = state
    consortium.post_messages(
        "proposals", training, state["proposers"], lambda network: network.proposal(domain, training)
    )
    committing = consortium.wait_for_phase(task, number, "committing")
    consortium.post_messages(
        "commits", committing, committing["voters"], lambda network: network.commit(domain, committing)
    )
    revealing = consortium.wait_for_phase(task, number, "revealing")
    consortium.post_messages(
        "reveals", revealing, revealing["voters"], lambda network: network.reveal(revealing)
    )
    attesting = consortium.wait_for_phase(task, number, "attesting")
    digest = consortium.put(adapter(-float(number)))
    consortium.post_messages(
        "attestations",
        attesting,
        attesting["voters"],
        lambda network: network.attestation(domain, attesting, digest),
    )
    closed = consortium.wait_for_phase(task, number, "final", "rejected", "aborted")
    if closed["phase"] != "final":
        raise RuntimeError(f"round {number} of task {task} of the benchmark is {closed['phase']}")


def _compare_with_chain(consortium: Consortium) -> tuple[int, int, int]:
    """Return the numbers of lost messages, doubled messages and transactions."""
    reader = RpcChainReader(consortium.anvil.rpc_url, consortium.deployment)
    on_chain: Counter[MessageKey] = Counter()
    transactions = set()
    for indexed in reader.events(consortium.deployment.block, reader.head().number):
        transactions.add(indexed.transaction_hash)
        kind = KINDS.get(type(indexed.event))
        if kind is not None:
            event: Any = indexed.event
            on_chain[kind, event.task, event.round, event.node] += 1
    expected = Counter(consortium.sent)
    lost = sum((expected - on_chain).values())
    doubled = sum(count - 1 for count in on_chain.values()) + len(set(on_chain) - set(expected))
    return lost, doubled, len(transactions)


def _write_key(path: Path, chain: Anvil) -> str:
    key = "0x" + bytes(Account.create().key).hex()
    path.touch(mode=0o600)
    path.write_text(key)
    chain.give_gas(Account.from_key(key).address)
    return key


def _parse_response(response: httpx.Response) -> Any:
    if not response.is_success:
        raise RuntimeError(f"{response.request.method} {response.request.url}: {response.text}")
    return json.loads(response.content)
