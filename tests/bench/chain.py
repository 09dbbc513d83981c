"""200 nodes, 20 rounds: signed messages through API, outbox and Anvil, and what became of each.

``collegium serve`` and ``collegium worker`` run on SQLite as operators run them; Anvil seals each transaction
at once, and four blocks a second without any. A round draws 16 proposers and 64 voters, the most that the
contracts draw: 208 messages, of 80 nodes at most. So that all nodes have work, they approve two tasks, whose
rounds run side by side, ten each. What a node has to say is signed here, with its own key, and posted by 64
clients at a time, as the voters of a round do.

The rate is the messages of all rounds by the time from the last approval on chain until the last round is
closed: drawing, closing and waiting for blocks are in it. Lost is a message that the API took and the chain
does not hold; doubled is one that the chain holds more than once, or that nobody sent. Both are counted in
the chain's own events, not in what the hub says of itself.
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
from deploy.demo.ports import free_ports
from orchestrator.chain.deploy import deploy
from orchestrator.chain.factory import open_reader
from orchestrator.common.clock import SystemClock
from orchestrator.database import connect_database
from orchestrator.identity.tokens import TokenService
from orchestrator.migrations.migrate import migrate
from tests.bench._hub import process, wait_until_ready
from tests.bench._rows import Row
from tests.chain.anvil import Anvil, running_anvil
from tests.chain.world import COUNCIL_KEYS, MEMBERS, THRESHOLD
from tests.support.orchestrator_rig import INITIAL_ADAPTER, REPORT, Network, adapter, build_terms, task_spec

NODES, TASKS, ROUNDS, PROPOSERS, VOTERS = 200, 2, 20, 16, 64
CLIENTS = 64
"""Who posts at the same time: the drawn voters do, in life each from a hospital of its own."""
UPLOADS = 8
"""Fewer at a time than the hub takes."""
PHASE_S = 3_600
MIN_PER_S = 30.0
DEADLINE_S = 1_800.0
POLL_S = 0.02
BLOCK_S = 0.25
"""Between blocks that nobody asks for; a draw waits for two, and the chain's pace is not what is measured."""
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
    """Where the time went, as a client sees it."""

    seconds: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    _lock: Lock = field(default_factory=Lock)

    @contextmanager
    def timed(self, name: str) -> Iterator[None]:
        """Count the block's time under a name."""
        start_s = time.perf_counter()
        yield
        with self._lock:
            self.seconds[name] += time.perf_counter() - start_s

    def __str__(self) -> str:
        return ", ".join(f"{name} {elapsed_s:.0f} s" for name, elapsed_s in self.seconds.items())


@dataclass
class Consortium:
    """A hub, its chain, and the keys of everybody."""

    anvil: Anvil
    deployment: Deployment
    session: httpx.Client
    networks: dict[str, Network]
    clients: ThreadPoolExecutor
    uploads: ThreadPoolExecutor
    database_url: str
    pids: dict[str, int]
    """Of ``serve`` and ``worker``."""
    times: Times = field(default_factory=Times)
    sent: list[MessageKey] = field(default_factory=list)

    def get(self, path: str) -> Any:
        """A resource, or None while there is none."""
        response = self.session.get(path)
        if response.status_code == 404:
            return None
        return _parse_response(response)

    def post(self, path: str, body: dict[str, Any]) -> Any:
        """The answer to a post."""
        return _parse_response(self.session.post(path, json=body))

    def sign(self, drafted: dict[str, Any]) -> None:
        """Two members of the council sign a drafted order."""
        file = (
            GovernanceActionFile.model_validate(drafted["file"])
            .signed(COUNCIL_KEYS[0])
            .signed(COUNCIL_KEYS[1])
        )
        self.post("/v1/governance-actions", file.model_dump(mode="json"))

    def put(self, data: bytes) -> str:
        """Store an artifact; its digest."""
        digest = sha256_digest(data)
        _parse_response(self.session.put(f"/v1/artifacts/{digest}", content=data))
        return digest

    def until(self, poll: Callable[[], Any]) -> Any:
        """What ``look`` finds, before a deadline."""
        deadline_s = time.monotonic() + DEADLINE_S
        while not (found := poll()):
            if time.monotonic() >= deadline_s:
                raise RuntimeError("the benchmark's round does not move")
            time.sleep(POLL_S)
        return found

    def wait_for_phase(self, task: int, number: int, *phases: str) -> Any:
        """A round of a task once it is in one of the phases."""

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
        """Post a message of each node in a round, some at a time."""
        task, number = state["task"], state["round"]

        def one(node: str) -> None:
            self.post(f"/v1/tasks/{task}/rounds/{number}/{kind}", message(self.networks[node]))

        with self.times.timed(f"posting {kind}"):
            list(self.clients.map(one, nodes))
        self.sent += [(kind, task, number, node) for node in nodes]


def run() -> list[Row]:
    """The rows of ``chain``."""
    return measure(NODES, TASKS, ROUNDS)


def measure(nodes: int, tasks: int, rounds: int) -> list[Row]:
    """The rows for so many nodes, tasks at a time, and rounds of all tasks together."""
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
        f"{transactions} transactions; of all tasks: {consortium.times}"
    )
    found = f"{lost} lost, {doubled} doubled of {len(consortium.sent)}, counted in the chain's events"
    return [
        Row.at_least("chain.actions_per_s", rate, "1/s", MIN_PER_S, how),
        Row.at_most("chain.lost_or_doubled", lost + doubled, "", 0, found),
    ]


def set_up(stack: ExitStack, folder: Path, nodes: int, **settings: str) -> Consortium:
    """Everything up to admitted nodes; not measured."""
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
    port = free_ports(1)[0]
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
    server = stack.enter_context(process([COLLEGIUM, "serve"], folder, environment))
    worker = stack.enter_context(process([COLLEGIUM, "worker"], folder, environment))
    wait_until_ready(f"http://127.0.0.1:{port}/readyz", server)
    headers = {"Authorization": f"Bearer {token}"}
    limits = httpx.Limits(max_connections=CLIENTS, max_keepalive_connections=CLIENTS)
    session = httpx.Client(base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=120, limits=limits)
    stack.enter_context(session)
    # So far apart that no two propose the same, in whatever round.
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
    """A task that all nodes approve, whose first parent is stored; not measured."""
    consortium.put(spec.canonical_bytes())
    drawn = len(consortium.networks)
    terms = build_terms(
        spec,
        rounds=rounds,
        min_seats=voters,
        proposers=proposers,
        voters=voters,
        **dict.fromkeys(("training_s", "committing_s", "revealing_s", "attesting_s", "appeal_s"), PHASE_S),
    )
    body, terms_digest = {"name": spec.name, "terms": terms}, Terms.parse(terms).digest
    consortium.sign(consortium.post("/v1/tasks", body))
    consortium.until(lambda: consortium.get(f"/v1/tasks/{task}"))
    expiry_unix_s = int(time.time()) + 24 * 3600

    def approve(network: Network) -> None:
        approval = network.approval(consortium.deployment, task, terms_digest, expiry_unix_s, nonce=task - 1)
        consortium.post(f"/v1/tasks/{task}/approvals", approval)

    list(consortium.clients.map(approve, consortium.networks.values()))
    path = f"/v1/tasks/{task}/approvals?limit=200"
    consortium.until(lambda: len(consortium.get(path)["items"]) == drawn)


def _play_all(consortium: Consortium, task: int, rounds: int) -> None:
    """A task's rounds, one after the other."""
    for number in range(1, rounds + 1):
        _play(consortium, task, number)


def _play(consortium: Consortium, task: int, number: int) -> None:
    """A round in which every drawn node does what it should."""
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
    """Messages that the chain lacks, that it has more than once; and how many transactions there were."""
    reader = open_reader(consortium.anvil.rpc_url, consortium.deployment)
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
