"""A round in one process, with a real coordinator and nodes; chain, hub, Flower and training are simulated.

The simulated chain tallies and settles with ``contracts.protocol.settlement``. Time advances only in the
coordinator's ticks. A node can be killed at any step (``Crash``): it loses its connection and its reply, and
reconnects under a new connection id with its state on disk.
"""

import math
import sqlite3
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, Literal
from unittest.mock import patch

import numpy as np
from eth_utils.crypto import keccak
from safetensors.numpy import load

from collegium.common.hub_errors import HubRejectedError
from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import FloatArray, Manifest, TensorSpec
from contracts.api.lifecycle import AbsenceCause, DetailedWait
from contracts.api.rounds import AggregateChecksResponse, RoundResponse
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.job import Job, JobFiles
from contracts.protocol import settlement
from contracts.protocol.messages import ZERO_ADDRESS, Attestation, Commit, Domain, Opening, Proposal, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import ProposalTally, Standing, is_majority, sort_addresses
from contracts.protocol.terms import Terms
from contracts.protocol.views import (
    AttestationView,
    NodeView,
    ProposalView,
    RoundView,
    SealView,
    TaskView,
    VoteView,
)
from contracts.task import TaskSpec
from contracts.task.proposal import get_proposal_format
from tests.chain.wallets import recover_account
from tests.support.api_examples import build_round_response
from tests.support.candidates import build_adapters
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
from tier_global.rounds.exchange import Reply, Request, RoundMessage
from tier_global.rounds.stages import STAGE_PHASES, Stage
from tier_global.signer.signing import KeySigner

TASK, ROUND = 1, 1
GRANT = "a-grant"
"""A grant that is always valid."""
DOMAIN = Domain(chain_id=31337, verifying_contract="0x5FbDB2315678afecb367f032d93F642f64180aa3")
MANIFEST = Manifest(
    tensors=(
        TensorSpec(name="layer.a", dtype="F32", shape=(2, 3)),
        TensorSpec(name="layer.b", dtype="F16", shape=(4,)),
    )
)
START_UNIX_S = 1_000_000.0
PHASE_S = 40
POLICY_DIGEST = "0x" + "ab" * 32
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


class SimClock:
    """A clock that advances only in ``sleep``."""

    def __init__(self) -> None:
        self.time_unix_s = START_UNIX_S

    def now_unix_s(self) -> float:
        return self.time_unix_s

    def monotonic_s(self) -> float:
        return self.time_unix_s - START_UNIX_S

    def sleep(self, seconds: float) -> None:
        self.time_unix_s += seconds


@dataclass
class SimRound:
    """The chain: one round with the rules that matter here."""

    clock: SimClock
    nodes: dict[str, str]
    """Signing key by node."""
    proposers: tuple[str, ...]
    voters: tuple[str, ...]
    phase: Phase = Phase.REQUESTED
    deadline_unix_s: int = 0
    proposals: dict[str, Proposal] = field(default_factory=dict)
    openings: dict[str, Opening] = field(default_factory=dict)
    commits: dict[str, Commit] = field(default_factory=dict)
    reveals: dict[str, Reveal] = field(default_factory=dict)
    attestations: dict[str, Attestation] = field(default_factory=dict)
    refused: frozenset[str] = frozenset()
    """The nodes whose proposals are refused regardless of the votes."""
    wallets: dict[str, str] = field(default_factory=dict)
    """Owner by contract wallet."""
    spec: TaskSpec = SPEC
    rounds_played: int = 0
    earlier: dict[int, RoundView] = field(default_factory=dict)
    """The closed rounds before ``ROUND``."""
    tolerance_micronats: int = 100_000
    results: tuple[settlement.Result, ...] = ()
    parent_digest: str = sha256_digest(INITIAL_ADAPTER)
    artifacts: dict[str, bytes] = field(
        default_factory=lambda: {sha256_digest(INITIAL_ADAPTER): INITIAL_ADAPTER}
    )
    tallies: dict[str, ProposalTally] = field(default_factory=dict)
    grants: dict[str, str] = field(default_factory=dict)
    """The latest grant that the hub issued to each node."""

    def __post_init__(self) -> None:
        self.artifacts[self.spec.digest] = self.spec.canonical_bytes()

    @property
    def context(self) -> str:
        """The context, which differs between training, voting and attesting, as on chain."""
        step = {Phase.TRAINING: 1, Phase.OPENING: 1, Phase.COMMITTING: 2, Phase.REVEALING: 2}.get(
            self.phase, 3
        )
        return "0x" + keccak(text=f"{step}{sorted(self.openings) if step > 1 else ''}")[:16].hex()

    def advance(self) -> None:
        """Move on if the phase is complete or late."""
        late = bool(self.deadline_unix_s) and self.clock.now_unix_s() > self.deadline_unix_s
        quorum = settlement.proposal_quorum(len(self.proposers), len(self.nodes))
        match self.phase:
            case Phase.REQUESTED:
                self._enter(Phase.TRAINING)
            case Phase.TRAINING if late or self.proposals.keys() == set(self.proposers):
                has_quorum = len(self.proposals) >= quorum
                self._enter(Phase.OPENING if has_quorum else Phase.ABORTED)
            case Phase.OPENING if late or self.openings.keys() == self.proposals.keys():
                has_quorum = len(self.openings) >= quorum
                self._enter(Phase.COMMITTING if has_quorum else Phase.ABORTED)
            case Phase.COMMITTING if late or self.commits.keys() == set(self.voters):
                self._enter(
                    Phase.REVEALING if is_majority(len(self.commits), len(self.voters)) else Phase.ABORTED
                )
            case Phase.REVEALING if late or self.reveals.keys() == self.commits.keys():
                if is_majority(len(self.reveals), len(self.voters)):
                    tallies = settlement.tally(
                        self.openings, self.voters, self._scores(), self.tolerance_micronats
                    )
                    self.tallies = {each.node: each for each in tallies}
                self._enter(
                    settlement.phase_after_tally(self.tallies.values(), len(self.proposers), len(self.nodes))
                )
            case Phase.ATTESTING if late or self.attestations.keys() == set(self.voters):
                attested = [
                    (each.aggregate_digest, each.score_micronats) for each in self.attestations.values()
                ]
                self._enter(settlement.decide_outcome(attested, len(self.voters))[0])

    def _enter(self, phase: Phase) -> None:
        if phase.closed:
            faults = settlement.find_faults(
                last_phase=self.phase,
                proposers=self.proposers,
                voters=self.voters,
                sealed=self.proposals,
                opened=self.openings,
                committed=self.commits,
                revealed=self.reveals,
                tallies=self.tallies.values(),
            )
            points = settlement.compute_points(
                settlement.Votes(
                    self.proposers, self.voters, self.openings, self._scores(), self.tolerance_micronats
                )
            )
            self.results = settlement.build_results(points if phase is Phase.FINAL else {}, faults)
        self.phase = phase
        self.deadline_unix_s = 0 if phase.closed else int(self.clock.now_unix_s()) + PHASE_S

    def _scores(self) -> settlement.Reveals:
        return {node: reveal.scores_micronats for node, reveal in self.reveals.items()}

    # JsonRpcChainView

    def round(self, task: int, round_number: int) -> RoundView:
        if round_number in self.earlier:
            return self.earlier[round_number]
        assert (task, round_number) == (TASK, ROUND)
        return RoundView(
            phase=self.phase,
            parent_digest=self.parent_digest,
            aggregate_digest=ZERO_DIGEST,
            seed_block=1,
            seed=ZERO_DIGEST,
            context=self.context,
            deadline_unix_s=self.deadline_unix_s,
            closed_unix_s=0,
            is_voided=False,
            seats=sort_addresses(self.nodes),
            proposers=self.proposers,
            voters=self.voters,
            seals=tuple(
                SealView(node, self.proposals[node].seal)
                for node in sort_addresses(self.proposals.keys() - self.openings.keys())
            ),
            proposals=tuple(self._proposal(node) for node in sort_addresses(self.openings)),
            votes=tuple(self._vote(node) for node in self.voters),
            attestations=tuple(
                AttestationView(node, True, each.aggregate_digest, each.score_micronats)
                for node, each in self.attestations.items()
            ),
            results=self.results,
        )

    def task(self, task: int) -> TaskView:
        terms = Terms(
            spec_digest=self.spec.digest,
            initial_adapter_digest=self.spec.initial_adapter_digest,
            rounds=10,
            proposers=16,
            voters=64,
            min_seats=2,
            tolerance_micronats=self.tolerance_micronats,
            early_stopping_rounds=0,
            min_improvement_micronats=5_000,
            **dict.fromkeys(
                ("training_s", "committing_s", "revealing_s", "attesting_s", "appeal_s"), PHASE_S
            ),
            notice_s=0,
            not_before_unix_s=0,
            gate=ZERO_ADDRESS,
        )
        return TaskView(
            terms=terms,
            created_unix_s=1,
            ended_unix_s=0,
            rounds_requested=ROUND,
            rounds_closed=ROUND - 1,
            rounds_played=self.rounds_played,
            stagnant_rounds=0,
            is_paused=False,
            is_cancelled=False,
            parent_digest=self.parent_digest,
            approved=tuple(self.nodes),
        )

    def approved_policy_digest(self, task: int, node: str) -> str:
        return POLICY_DIGEST

    def node(self, address: str) -> NodeView:
        group = list(self.nodes).index(address) + 1
        return NodeView(address, self.nodes[address], group, admitted=True, admitted_unix_s=1)

    def clock_ahead_s(self) -> float:
        return 0.0

    def _proposal(self, node: str) -> ProposalView:
        tally = self.tallies.get(node, ProposalTally(node, Standing.NONE, 0))
        standing = Standing.REFUSED if self.tallies and node in self.refused else tally.standing
        return ProposalView(node, self.openings[node].adapter_digest, standing, tally.effect_micronats)

    def _vote(self, node: str) -> VoteView:
        committed, revealed = node in self.commits, node in self.reveals
        commitment = self.commits[node].commitment if committed and not revealed else ZERO_DIGEST
        return VoteView(node, committed, commitment, revealed, tuple(self._scores().get(node, ())))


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
    """A fake hub over a ``SimRound``. Like the real one, it checks phases and digests."""

    def __init__(self, chain: SimRound) -> None:
        self.chain = chain
        self.submitted: list[Proposal | Opening | Commit | Reveal | Attestation] = []
        self.held: dict[str, Opening] = {}
        """The openings that the hub holds, and submits for the nodes."""
        self.absences: dict[Phase, dict[str, AbsenceCause]] = {}
        self.aggregates: dict[int, str] = {}
        self.grants = chain.grants
        self._numbers = count()

    def round(self, task: int, round_number: int) -> RoundResponse:
        chain = self.chain
        if chain.phase is Phase.OPENING:
            chain.openings |= self.held
        chain.advance()
        return build_round_response(task, round_number, chain.round(task, round_number))

    def spec_digest(self, task: int) -> str:
        return self.chain.spec.digest

    def signers(self) -> Mapping[str, str]:
        return dict(self.chain.nodes)

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        owner = self.chain.wallets.get(self.chain.nodes[node])
        return owner is not None and recover_account(digest, signature) == owner

    def has_artifact(self, digest: str) -> bool:
        return digest in self.chain.artifacts

    def grant(self, task: int, round_number: int, node: str) -> str:
        self.grants[node] = f"grant-{next(self._numbers)}"
        return self.grants[node]

    def download(self, digest: str, file: Path, max_bytes: int) -> None:
        SimStore(self.chain.artifacts).download(digest, file, max_bytes)

    def upload(self, digest: str, file: Path) -> None:
        SimStore(self.chain.artifacts).upload(digest, file)

    def submit(self, message: RoundMessage, signature: Any, opening: Any) -> None:
        match message:
            case Proposal():
                self.propose(message, signature, opening)
            case Opening():
                self.open(message)
            case Commit():
                self.commit(message, signature)
            case Reveal():
                self.reveal(message)
            case Attestation():
                self.attest(message, signature)

    def propose(self, proposal: Proposal, signature: str, opening: Opening) -> None:
        if not {opening.adapter_digest, opening.report_digest} <= self.chain.artifacts.keys():
            raise HubRejectedError(opening.node, 422, "artifact_missing")
        data = self.chain.artifacts[opening.adapter_digest]
        get_proposal_format(self.chain.spec).check_file(len(data), [data])
        self._take(Phase.TRAINING, proposal)
        self.chain.proposals[proposal.node] = proposal
        self.held[proposal.node] = opening

    def open(self, opening: Opening) -> None:
        self._take(Phase.OPENING, opening)
        self.chain.openings[opening.node] = opening

    def commit(self, commit: Commit, signature: str) -> None:
        self._take(Phase.COMMITTING, commit)
        self.chain.commits[commit.node] = commit

    def reveal(self, reveal: Reveal) -> None:
        self._take(Phase.REVEALING, reveal)
        if self.chain.commits[reveal.node].commitment != reveal.commitment:
            raise HubRejectedError(reveal.node, 422, "wrong_commitment")
        self.chain.reveals[reveal.node] = reveal

    def attest(self, attestation: Attestation, signature: str) -> None:
        self._take(Phase.ATTESTING, attestation)
        self.chain.attestations[attestation.node] = attestation

    def report_absences(
        self, task: int, round_number: int, phase: Phase, notes: Sequence[DetailedWait]
    ) -> None:
        self.absences[phase] = {note.node: note.cause for note in notes}

    def report_aggregate(self, task: int, round_number: int, inputs_digest: str, digest: str) -> None:
        self.aggregates[round_number] = digest

    def aggregate_checks(self, task: int) -> AggregateChecksResponse:
        return AggregateChecksResponse(forged_round=None, unchecked_rounds=())

    def _take(self, phase: Phase, message: Proposal | Opening | Commit | Reveal | Attestation) -> None:
        if self.chain.phase is not phase:
            raise HubRejectedError(self.chain.phase.label, 409, "wrong_phase")
        if message.context != self.chain.context:
            raise HubRejectedError(message.context, 409, "wrong_context")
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
        self.key = SigningKey("0x" + keccak(text=f"node {index}").hex())
        self.address = self.key.address
        self.folder = folder
        self.clock = clock
        self.crash = CrashPlan()
        self.inner = SimInner(index + 1, self.crash)
        self.replies: list[Reply] = []
        self.fetched: list[str] = []

    def handle(self, request: Request, chain: SimRound) -> Reply:
        """Handle one request as a fresh process would."""
        with CrashingDatabase(self.folder / "node.sqlite", self.crash) as record:
            node = Node(
                KeySigner(self.address, self.key, DOMAIN),
                chain,
                self.inner,
                lambda grant: SimStore(
                    chain.artifacts, grant in (GRANT, *chain.grants.values()), self.fetched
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
        self.sent: list[tuple[int, Request]] = []
        self._message_count = 0
        self._queues: dict[int, deque[tuple[str, Request, float]]] = {}
        self._mine: set[str] = set()

    def connected(self) -> Mapping[int, str]:
        return {connection: self.sim.registered.get(connection, "") for connection in self.sim.connections}

    def send(self, request: Request, to: int) -> str:
        self._message_count += 1
        message_id = f"message {self._message_count}"
        self.sent.append((to, request))
        self._queues.setdefault(to, deque()).append((message_id, request, self.sim.clock.now_unix_s()))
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

    def _holds(self, entry: tuple[str, Request, float]) -> bool:
        _, request, sent_unix_s = entry
        wanted = STAGE_PHASES.get(Stage(request.stage))
        early = wanted is not None and self.sim.chain.phase + 1 == wanted
        return early and self.sim.clock.now_unix_s() - sent_unix_s < HOLD_S


class SimJournal:
    """An in-memory journal."""

    def __init__(self) -> None:
        self.entries: list[JournalEntry] = []

    def write(self, entry: JournalEntry) -> None:
        self.entries.append(entry)


class CoordinatorKilled(BaseException):
    """The coordinator's process is killed in this tick."""


class Sim:
    """Nodes, chain and hub, with coordinators that can be killed and restarted."""

    def __init__(
        self, folder: Path, nodes: int = 4, proposers: int = 3, spec: TaskSpec = SPEC, **chain: Any
    ) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.clock = SimClock()
        self.nodes = {
            node.address: node for node in (SimNode(i, folder / str(i), self.clock) for i in range(nodes))
        }
        addresses = tuple(self.nodes)
        self.chain = SimRound(
            self.clock,
            {address: address for address in addresses},
            addresses[:proposers],
            addresses,
            spec=spec,
            **chain,
        )
        self.hub = SimHub(self.chain)
        self.connections: dict[int, str] = {index + 1: address for index, address in enumerate(addresses)}
        self.registered: dict[int, str] = {}
        self.registered_only = False
        self._next_connection = nodes + 1
        self.journal = SimJournal()
        self.node_id_cache = NodeIdCache(folder / "connections.json")
        self.ticks = 0
        self.kill_coordinator_at: set[int] = set()
        self.mailbox = SimMailbox(self)

    def run(self, connection: int, request: Request) -> Reply | None:
        """Deliver a request and return the reply, or None if the node crashes."""
        node = self.nodes[self.connections[connection]]
        try:
            return node.handle(request, self.chain)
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
                ROUND,
                hub=self.hub,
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
        return self._sim.clock.now_unix_s()

    def monotonic_s(self) -> float:
        return self._sim.clock.monotonic_s()

    def sleep(self, seconds: float) -> None:
        self._sim.ticks += 1
        self._sim.clock.sleep(max(seconds, MIN_TICK_S))
        if self._sim.ticks in self._sim.kill_coordinator_at:
            self._sim.kill_coordinator_at.discard(self._sim.ticks)
            raise CoordinatorKilled
