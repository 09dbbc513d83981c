"""A real coordinator and real nodes in a `MemoryConsortium`; hub, Flower and training are simulated.

Time advances only in the coordinator's ticks. A node can be killed at any step (``Crash``): it loses its
connection and its reply, and reconnects under a new connection id with its state on disk.
"""

import math
import sqlite3
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, Literal
from unittest.mock import patch

import numpy as np
from safetensors.numpy import load

from collegium.common.hub_errors import HubRejectedError
from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import FloatArray, Manifest, TensorSpec
from contracts.api.lifecycle import AbsenceCause, DetailedWait
from contracts.api.rounds import AggregateChecksResponse, RoundResponse
from contracts.digests import sha256_digest
from contracts.job import Job, JobFiles
from contracts.protocol.messages import Attestation, Commit, Opening, Proposal, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from contracts.protocol.terms import Terms
from contracts.protocol.views import NodeView, RoundView, TaskView
from contracts.task import TaskSpec
from contracts.task.proposal import get_proposal_format
from orchestrator.chain import ports
from tests.chain.evm import MIN_PHASE_S, RevertError
from tests.chain.wallets import recover_account
from tests.support.api_examples import build_round_response
from tests.support.candidates import build_adapters
from tests.support.chain_double import ChainDouble
from tests.support.memory_consortium import DOMAIN, POLICY_DIGEST, TASK, MemoryConsortium, SimClock
from tests.support.orchestrator_rig import Network, build_terms
from tests.support.task_specs import task_spec
from tier_global.coordinator.coordinator import Coordinator
from tier_global.coordinator.journal import JournalEntry
from tier_global.coordinator.mailbox import RequestOutcome
from tier_global.coordinator.roster import NodeIdCache
from tier_global.keys import SigningKey
from tier_global.node.database import NodeDatabase, StoredVote
from tier_global.node.inner import EvaluationResult, TrainingResult
from tier_global.node.node import Node
from tier_global.rounds.checks import HOLD_S
from tier_global.rounds.exchange import RoundMessage, RoundReply, RoundRequest
from tier_global.rounds.stages import STAGE_PHASES, Stage
from tier_global.signer.signing import KeySigner

ROUND = 1
GRANT = "a-grant"
"""A grant that is always valid."""
MANIFEST = Manifest(
    tensors=(
        TensorSpec(name="layer.a", dtype="F32", shape=(2, 3)),
        TensorSpec(name="layer.b", dtype="F16", shape=(4,)),
    )
)
PHASE_S = MIN_PHASE_S
MIN_TICK_S = 1.0
"""The coordinator's minimum tick; longer than in production, so that waiting takes few iterations."""

CrashPoint = Literal[
    "before the work", "after the work", "before the record", "after the record", "before the reply"
]


class Crash(BaseException):
    """The node's process is killed here."""


def make_adapter(seed: int, level: float = 0.0) -> bytes:
    """Return a random adapter with values as small as after training."""
    random = np.random.default_rng(seed)
    tensors: dict[str, FloatArray] = {
        "layer.a": random.normal(level, scale=0.1, size=(2, 3)).astype(np.float32),
        "layer.b": random.normal(scale=0.1, size=4).astype(np.float16),
    }
    return MANIFEST.encode(tensors)


INITIAL_ADAPTER = make_adapter(0)


def make_spec() -> TaskSpec:
    """A valid task over the small manifest."""
    return task_spec(MANIFEST, name="simulated", initial_adapter_digest=sha256_digest(INITIAL_ADAPTER))


SPEC = make_spec()
SPEC_BYTES = SPEC.canonical_bytes()


@dataclass
class SimChainView:
    """A node's ``JsonRpcChainView`` of the in-memory chain."""

    chain: ChainDouble

    def round(self, task: int, round_number: int) -> RoundView:
        return self.chain.state.round(task, round_number).view()

    def task(self, task: int) -> TaskView:
        return self.chain.state.tasks[task].view()

    def approved_policy_digest(self, task: int, node: str) -> str:
        return POLICY_DIGEST

    def node(self, address: str) -> NodeView:
        return self.chain.state.nodes[address]

    def clock_ahead_s(self) -> float:
        return 0.0


@dataclass
class SimStore:
    """An in-memory ``HttpStore``; ``fetched`` lists the downloaded digests."""

    artifacts: dict[str, bytes]
    is_granted: bool = True
    fetched: list[str] = field(default_factory=list)

    def download(self, digest: str, file: Path, max_bytes: int) -> None:
        self._require_grant()
        if digest not in self.artifacts:
            raise HubRejectedError(digest, 404, "not_found")
        if sha256_digest(self.artifacts[digest]) != digest:
            raise HubRejectedError(digest, code="wrong_bytes")
        self.fetched.append(digest)
        atomic_write(file, self.artifacts[digest])

    def upload(self, digest: str, file: Path) -> None:
        self._require_grant()
        self.artifacts[digest] = file.read_bytes()

    def _require_grant(self) -> None:
        if not self.is_granted:
            raise HubRejectedError("the token is not known", 401, "unauthenticated")


class SimHub:
    """A fake hub that relays at once. Like the real one, it checks phases and digests.

    It checks nothing else, so a message that the coordinator should not have passed on raises `RevertError`.
    """

    def __init__(self, sim: "Sim") -> None:
        self.sim = sim
        self.submitted: list[RoundMessage] = []
        self.held: dict[str, Opening] = {}
        """The openings that the hub holds, and submits for the nodes."""
        self.absences: dict[Phase, dict[str, AbsenceCause]] = {}
        self.aggregates: dict[int, str] = {}
        self.grants: dict[str, str] = {}
        """The latest grant of each node."""
        self.wallets: dict[str, str] = {}
        """Owner by contract wallet."""
        self._numbers = count()

    def work(self) -> None:
        """Do what the hub's worker does: open the seals, and end a phase that is due."""
        while self.held and self.sim.round.phase is Phase.OPENING:
            self.sim.send(ports.RelayOpening(self.held.popitem()[1]))
        with suppress(RevertError):
            self.sim.send(ports.Advance(TASK))

    def round(self, task: int, round_number: int) -> RoundResponse:
        self.work()
        return build_round_response(task, round_number, self.sim.chain.state.round(task, round_number).view())

    def spec_digest(self, task: int) -> str:
        return self.sim.spec.digest

    def signers(self) -> Mapping[str, str]:
        return {node: each.signer for node, each in self.sim.chain.state.nodes.items()}

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        owner = self.wallets.get(self.signers()[node])
        return owner is not None and recover_account(digest, signature) == owner

    def has_artifact(self, digest: str) -> bool:
        return digest in self.sim.artifacts

    def grant(self, task: int, round_number: int, node: str) -> str:
        self.grants[node] = f"grant-{next(self._numbers)}"
        return self.grants[node]

    def download(self, digest: str, file: Path, max_bytes: int) -> None:
        SimStore(self.sim.artifacts).download(digest, file, max_bytes)

    def upload(self, digest: str, file: Path) -> None:
        SimStore(self.sim.artifacts).upload(digest, file)

    def submit(self, message: RoundMessage, signature: Any, opening: Any) -> None:
        match message:
            case Proposal():
                self.propose(message, signature, opening)
            case Opening():
                self._relay(Phase.OPENING, ports.RelayOpening(message))
            case Commit():
                self._relay(Phase.COMMITTING, ports.RelayCommit(message, signature))
            case Reveal():
                self._relay(Phase.REVEALING, ports.RelayReveal(message))
            case Attestation():
                self.attest(message, signature)

    def propose(self, proposal: Proposal, signature: str, opening: Opening) -> None:
        if not {opening.adapter_digest, opening.report_digest} <= self.sim.artifacts.keys():
            raise HubRejectedError(opening.node, 422, "artifact_missing")
        data = self.sim.artifacts[opening.adapter_digest]
        get_proposal_format(self.sim.spec).check_file(len(data), [data])
        call = ports.RelayProposal(proposal, signature, opening.adapter_digest, opening.report_digest)
        self._relay(Phase.TRAINING, call)
        self.held[proposal.node] = opening

    def attest(self, attestation: Attestation, signature: str) -> None:
        self._relay(Phase.ATTESTING, ports.RelayAttestation(attestation, signature))

    def report_absences(
        self, task: int, round_number: int, phase: Phase, notes: Sequence[DetailedWait]
    ) -> None:
        self.absences[phase] = {note.node: note.cause for note in notes}

    def report_aggregate(
        self, task: int, round_number: int, inputs_digest: str, digest: str, metric: object = None
    ) -> None:
        self.aggregates[round_number] = digest

    def aggregate_checks(self, task: int) -> AggregateChecksResponse:
        return AggregateChecksResponse(forged_round=None, unchecked_rounds=())

    def _relay(self, phase: Phase, call: ports.RoundMessageCall) -> None:
        state, message = self.sim.round, call.message
        if state.phase is not phase:
            raise HubRejectedError(state.phase.label, 409, "wrong_phase")
        if message.context != state.context:
            raise HubRejectedError(message.context, 409, "wrong_context")
        if message not in self.submitted:
            self.sim.send(call)
            self.submitted.append(message)


def adapter_level(data: bytes) -> float:
    """Return the mean of an adapter's first tensor, which stands for training progress."""
    return float(load(bytes(data))["layer.a"].mean(dtype=np.float64))


def loss_nats(data: bytes) -> float:
    """Return a loss with its minimum at level 1. Far away it saturates, as for a ruined model."""
    distance = abs(1 - adapter_level(data))
    return distance if distance < 5 else 9 + 100 / distance if distance < 1e20 else math.nan


class SimInner:
    """Training without a model: a step towards level 1, with noise that depends on the node."""

    def __init__(self, seed: int, crash: "CrashPlan") -> None:
        self.seed = seed
        self.crash = crash
        self.jobs: Counter[str] = Counter()
        self.step = 0.3
        self.records = 0
        self.label_mix = None
        self.evaluated: list[str] = []
        self.received: list[Job] = []

    def train(self, job: Job, files: JobFiles, out: Path) -> TrainingResult:
        self.received.append(job)
        self.crash.at("before the work")
        self.jobs["train"] += 1
        # Training again does not give the same adapter, as on real machines.
        adapter = make_adapter(
            1000 * self.seed + self.jobs["train"],
            adapter_level(files[job.parent_digest].read_bytes()) + self.step,
        )
        self.crash.at("after the work")
        return TrainingResult(
            adapter=adapter,
            report=b'{"kind": "train"}',
            records=self.records,
            label_mix=self.label_mix,
        )

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        self.received.append(job)
        self.crash.at("before the work")
        self.jobs["evaluate"] += 1
        self.evaluated += list(job.candidates)
        losses = {name: loss_nats(data) for name, data in build_adapters(job, files).items()}
        self.crash.at("after the work")
        return EvaluationResult(losses)


@dataclass
class CrashPlan:
    """The steps at which a node is killed, once per occurrence in ``points``."""

    points: list[CrashPoint] = field(default_factory=list)

    def at(self, point: CrashPoint) -> None:
        if point in self.points:
            self.points.remove(point)
            raise Crash(point)


class CrashingDatabase(NodeDatabase):
    """A node database that can crash just before and just after storing a reply."""

    def __init__(self, path: Path, crash: CrashPlan) -> None:
        super().__init__(path)
        self._crash = crash

    def store(self, reply: Any, task: int, round_number: int, context: str) -> Any:
        self._crash.at("before the record")
        stored = super().store(reply, task, round_number, context)
        self._crash.at("after the record")
        return stored


class SimNode:
    """A node that can be killed and restarted; ``replies`` lists every reply that it sent."""

    def __init__(self, index: int, folder: Path, clock: SimClock) -> None:
        self.network = Network(f"node {index}")
        self.key = SigningKey("0x" + self.network.key.hex())
        self.address = self.network.address
        self.folder = folder
        self.clock = clock
        self.crash = CrashPlan()
        self.inner = SimInner(index + 1, self.crash)
        self.replies: list[RoundReply] = []
        self.fetched: list[str] = []

    def handle(self, request: RoundRequest, sim: "Sim", view: SimChainView | None = None) -> RoundReply:
        """Handle one request as a fresh process would, optionally with its own view of the chain."""
        with CrashingDatabase(self.folder / "node.sqlite", self.crash) as record:
            node = Node(
                KeySigner(self.address, self.key, DOMAIN),
                view or sim.view,
                self.inner,
                lambda grant: SimStore(
                    sim.artifacts, grant in (GRANT, *sim.hub.grants.values()), self.fetched
                ),
                record,
                self.folder,
                self.clock,
            )
            reply = node.handle(request)
        self.crash.at("before the reply")
        self.replies.append(reply)
        return reply

    def stored_scores(self) -> tuple[int, ...]:
        """The scores of the node's only vote."""
        return self._vote().reveal.scores_micronats

    def stored_salt(self) -> str:
        """The salt of the node's only vote."""
        return self._vote().reveal.salt

    def _vote(self) -> StoredVote:
        with closing(sqlite3.connect(self.folder / "node.sqlite")) as connection:
            ((body,),) = connection.execute("SELECT body FROM replies WHERE kind = 'vote'")
        return StoredVote.model_validate_json(body)


class SimMailbox:
    """Fake Flower: a node handles messages one at a time, and holds one that is a phase early."""

    def __init__(self, sim: "Sim") -> None:
        self.sim = sim
        self.sent: list[tuple[int, RoundRequest]] = []
        self._message_count = 0
        self._queues: dict[int, deque[tuple[str, RoundRequest, float]]] = {}
        self._mine: set[str] = set()

    def connected(self) -> Mapping[int, str]:
        return {connection: self.sim.registered.get(connection, "") for connection in self.sim.connections}

    def send(self, request: RoundRequest, to: int) -> str:
        self._message_count += 1
        message_id = f"message {self._message_count}"
        self.sent.append((to, request))
        self._queues.setdefault(to, deque()).append((message_id, request, self.sim.now_unix_s()))
        return message_id

    def collect(self) -> list[RequestOutcome]:
        deliveries = []
        for connection in list(self.sim.connections):
            queue = self._queues.get(connection)
            if queue and not self._holds(queue[0]):
                message_id, request, _ = queue.popleft()
                # The message was already held here while the other nodes continued; do not hold it again.
                with patch("tier_global.rounds.checks.HOLD_S", 0.0):
                    reply = self.sim.run(connection, request)
                if reply is not None:
                    deliveries.append(RequestOutcome(message_id, reply))
        return deliveries

    def wait(self, timeout_s: int) -> None:
        """Return at once: the simulated nodes work in ``collect``."""

    def _holds(self, entry: tuple[str, RoundRequest, float]) -> bool:
        _, request, sent_unix_s = entry
        wanted = STAGE_PHASES.get(Stage(request.stage))
        early = wanted is not None and self.sim.round.phase + 1 == wanted
        return early and self.sim.now_unix_s() - sent_unix_s < HOLD_S


class SimJournal:
    """An in-memory journal."""

    def __init__(self) -> None:
        self.entries: list[JournalEntry] = []

    def write(self, entry: JournalEntry) -> None:
        self.entries.append(entry)


class CoordinatorKilled(BaseException):
    """The coordinator's process is killed in this tick."""


class Sim(MemoryConsortium):
    """Nodes and a hub, with coordinators that can be killed and restarted.

    Args:
        folder: Holds the state of the nodes and the coordinators.
        nodes: The number of nodes, all of which vote.
        proposers: How many of them propose, starting with the first.
        spec: The task's spec.
        phase: The phase up to which the first round is scripted.
        phase_s: The length of every phase.
    """

    block_s = 0

    def __init__(
        self,
        folder: Path,
        nodes: int = 4,
        proposers: int = 3,
        spec: TaskSpec = SPEC,
        phase: Phase = Phase.REQUESTED,
        phase_s: int = PHASE_S,
    ) -> None:
        made = [SimNode(index, folder / str(index), self) for index in range(nodes)]
        super().__init__(each.network for each in made)
        folder.mkdir(parents=True, exist_ok=True)
        self.folder, self.spec = folder, spec
        self.nodes = {each.address: each for each in made}
        addresses = tuple(self.nodes)
        self.proposers = addresses[:proposers]
        self.voters = addresses[proposers:] + self.proposers
        """As in every draw, those that do not propose come first."""
        durations_s = dict.fromkeys(("training_s", "committing_s", "revealing_s", "attesting_s"), phase_s)
        sizes = {"rounds": 10, "proposers": proposers, "voters": nodes, "min_seats": 2}
        self.start_task(Terms.parse(build_terms(spec, tolerance_micronats=100_000, **sizes, **durations_s)))
        if phase is not Phase.NONE:
            self.request()
            self.play_until(phase)
        self.view = SimChainView(self.chain)
        self.artifacts = {
            spec.digest: spec.canonical_bytes(),
            sha256_digest(INITIAL_ADAPTER): INITIAL_ADAPTER,
        }
        self.hub = SimHub(self)
        self.connections: dict[int, str] = {index + 1: address for index, address in enumerate(addresses)}
        self.registered: dict[int, str] = {}
        self.registered_only = False
        self._next_connection = nodes + 1
        self.journal = SimJournal()
        self.node_id_cache = NodeIdCache(folder / "connections.json")
        self.ticks = 0
        self.kill_coordinator_at: set[int] = set()
        self.mailbox = SimMailbox(self)

    @property
    def standings(self) -> dict[str, Standing]:
        """The result of the latest round's vote, by proposer."""
        return {each.node: each.standing for each in self.round.tallies}

    @property
    def attested(self) -> set[str]:
        """The digests that were attested in the latest round."""
        return {digest for digest, _ in self.round.attestations.values()}

    def run(self, connection: int, request: RoundRequest) -> RoundReply | None:
        """Deliver a request and return the reply, or None if the node crashes."""
        node = self.nodes[self.connections[connection]]
        try:
            return node.handle(request, self)
        except Crash:
            self.reconnect(connection)
            return None

    def reconnect(self, connection: int) -> None:
        """Restart the node behind a connection, giving it a new connection id."""
        address = self.connections.pop(connection)
        self.connections[self._next_connection] = address
        self._next_connection += 1

    def coordinate(self) -> Phase:
        """Run coordinators until the round is closed."""
        while True:
            # A new coordinator is a new Flower run, so replies to the old one are lost.
            self.mailbox = SimMailbox(self)
            coordinator = Coordinator(
                TASK,
                self.round_number,
                hub=self.hub,
                # The simulated hub changes only between ticks.
                wait_for_event=lambda _: None,
                mailbox=self.mailbox,
                domain=DOMAIN,
                clock=TickingClock(self),
                journal=self.journal,
                node_id_cache=self.node_id_cache,
                folder=Path(mkdtemp(dir=self.folder)),
                registered_only=self.registered_only,
            )
            try:
                return coordinator.run()
            except CoordinatorKilled:
                continue


class TickingClock:
    """The coordinator's clock, which counts its ticks and kills it in some."""

    def __init__(self, sim: Sim) -> None:
        self._sim = sim

    def now_unix_s(self) -> float:
        return self._sim.now_unix_s()

    def monotonic_s(self) -> float:
        return self._sim.monotonic_s()

    def sleep(self, seconds: float) -> None:
        self._sim.ticks += 1
        self._sim.sleep(max(seconds, MIN_TICK_S))
        if self._sim.ticks in self._sim.kill_coordinator_at:
            self._sim.kill_coordinator_at.discard(self._sim.ticks)
            raise CoordinatorKilled
