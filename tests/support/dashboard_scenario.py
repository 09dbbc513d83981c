"""Scripted chain events for dashboard tests.

Events pass through the real indexer into a real database, and calls into the real outbox; only the
chain is scripted. Time advances only with a step: the scenario is the clock, and sets block times.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from hashlib import sha256
from html import unescape
from pathlib import Path
from typing import Any

from fastapi import FastAPI
from fastapi.testclient import TestClient

from contracts.adapter.manifest import Manifest
from contracts.api.identity import Role
from contracts.api.ledger import IntentStatus
from contracts.digests import sha256_digest
from contracts.protocol import events, settlement
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import ZERO_ADDRESS, Attestation, Opening
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import Terms
from orchestrator.app import create_app
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import Advance, Block, Call, IndexedEvent, RelayAttestation, RelayProposal
from orchestrator.chain.projection.names import NameRepository
from orchestrator.dashboard.translator import get_translator
from orchestrator.identity.sessions import SESSION_S, SessionService
from orchestrator.models.validation import ValidationService
from orchestrator.options import AppOptions
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.access.api_limits import Limits
from orchestrator.web.access.principal import Principal
from orchestrator.worker.indexer import Indexer
from orchestrator.worker.waits import RoundPrerequisites, WaitTracker
from tests.support.databases import new_database, open_test_database
from tests.support.task_specs import task_spec
from tests.support.validation_reports import build_report, sum_metrics

TASK = 1
TOKEN = 10**18
START_UNIX_S = 1_795_000_000
APPEAL_S = 3_600
STUCK_AFTER_S = 300
FINE = 50 * TOKEN
MEMBER_KEYS = [bytes([number]) * 32 for number in (1, 2, 3)]
SIGNATURE = "0x" + "11" * 65


def digest(name: str) -> str:
    """Return a deterministic digest for a name."""
    return "0x" + sha256(name.encode()).hexdigest()


def address(number: int) -> str:
    """Return a test address; higher numbers sort later."""
    return "0x" + f"{number:02d}" * 20


AARE, BIRS, CASSARATE, DOUBS = (address(number) for number in (11, 22, 33, 44))
NAMES = {AARE: "Aare Clinics", BIRS: "Birs Hospitals", CASSARATE: "Cassarate Care", DOUBS: "Doubs Health"}
PROPOSERS = (DOUBS, AARE, CASSARATE)
VOTERS = (BIRS, DOUBS, AARE, CASSARATE)
PROPOSED = (AARE, CASSARATE, DOUBS)
"""The proposers sorted by address, which is the order of scores in a vote."""

CONTRACT = address(99)
DEPLOYMENT = Deployment(
    contract_version=CONTRACT_VERSION,
    chain_id=31337,
    council=CONTRACT,
    registry=CONTRACT,
    tasks=CONTRACT,
    rounds=CONTRACT,
    lens=CONTRACT,
    anchors=CONTRACT,
    settlement=CONTRACT,
    randomness=CONTRACT,
    treasury=CONTRACT,
    block=0,
)
STRATA = ("breathing", "tumours", "injuries", "heart", "eyes")
SPEC = task_spec(
    Manifest.model_validate_json(
        json.dumps({"tensors": [{"name": "a", "dtype": "F32", "shape": [1600, 1024]}]})
    ),
    name="discharge-codes",
    purpose="Finds the chapter that a diagnosis in a discharge letter belongs to.",
    base_model={"source": {"kind": "folder", "name": "SmolLM2-135M-Instruct"}, "digest": digest("base")},
    initial_adapter_digest=digest("initial adapter"),
    data={"kind": "choices", "prompt": "{text}\nWhich chapter is this?", "labels": STRATA, "max_tokens": 128},
    example={"text": "Acute bronchitis after a cold.", "completion": "breathing"},
    training={"steps": 400, "batch_size": 16, "learning_rate": 0.001, "seed": 1},
)
REPORT = json.dumps(
    {"network": "n", "sites": 2, "records": 22_150, "steps_per_site": 400}
    | {"first_loss_nats": 1.74, "last_loss_nats": 1.38, "seconds": 290}
).encode()
TERMS = Terms(
    spec_digest=SPEC.digest,
    initial_adapter_digest=digest("initial adapter"),
    rounds=3,
    proposers=3,
    voters=4,
    min_seats=4,
    tolerance_micronats=250_000,
    early_stopping_rounds=0,
    min_improvement_micronats=5_000,
    training_s=600,
    committing_s=300,
    revealing_s=60,
    attesting_s=60,
    appeal_s=APPEAL_S,
    notice_s=APPEAL_S,
    not_before_unix_s=0,
    gate=ZERO_ADDRESS,
)
HONEST = {
    BIRS: (113_400, 41_200, 248_100),
    DOUBS: (98_000, 64_000, 0),
    AARE: (0, 38_500, 252_700),
    CASSARATE: (141_000, 0, 231_000),
}
"""Scores by voter, in the order of PROPOSED."""
POISONED = {voter: (*scores[:2], -2_210_000) for voter, scores in HONEST.items()}
"""Scores for a round in which the proposal of Doubs is harmful."""
WITHOUT_BIRS = {voter: scores for voter, scores in HONEST.items() if voter != BIRS}


@dataclass
class ScriptedChain:
    """A ``ChainReader`` over blocks that the test adds."""

    mined: list[Block] = field(default_factory=list)
    indexed: list[IndexedEvent] = field(default_factory=list)

    def add_block(self, timestamp_unix_s: int, happened: Sequence[events.Event]) -> None:
        """Append a block with these events."""
        number = len(self.mined)
        block = Block(number, digest(f"block {number}"), digest(f"block {number - 1}"), timestamp_unix_s)
        self.mined.append(block)
        self.indexed += [
            IndexedEvent(event, number, block.hash, digest(f"transaction {number} {index}"), index)
            for index, event in enumerate(happened)
        ]

    def head(self) -> Block:
        """The newest block."""
        return self.mined[-1]

    def block(self, number: int) -> Block:
        """The block at a height."""
        return self.mined[number]

    def blocks(self, first_block: int, last_block: int) -> Sequence[Block]:
        """The blocks of a range."""
        return self.mined[first_block : last_block + 1]

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        """The events of a range of blocks."""
        return [each for each in self.indexed if first_block <= each.block_number <= last_block]

    def find_event_blocks(self, first_block: int, last_block: int) -> set[int]:
        """The blocks of a range that have events."""
        return {each.block_number for each in self.events(first_block, last_block)}

    def is_due(self, task: int) -> bool:
        """Not used by these tests."""
        raise NotImplementedError

    def seats(self, task: int) -> tuple[str, ...]:
        """Not used by these tests."""
        raise NotImplementedError


class Scenario:
    """Drives a consortium step by step. Each step is indexed, and so visible, when its method returns."""

    def __init__(self, folder: Path, database_url: str | None = None) -> None:
        self.time_unix_s = START_UNIX_S
        self.database = open_test_database(database_url or new_database(folder))
        self.artifacts = FolderArtifactStore(folder / "artifacts", 1 << 20)
        for data in (SPEC.canonical_bytes(), REPORT):
            self.artifacts.put(sha256_digest(data), [data])
        self.chain = ScriptedChain()
        self._indexer = Indexer(self.database, self.chain, self, first_block=0, confirmations=12)
        self.parent = TERMS.initial_adapter_digest
        self._indexes = True
        self.readiness = RoundPrerequisites()
        self._tracker = WaitTracker(self.database, self, STUCK_AFTER_S, lambda: self.readiness)

    def now_unix_s(self) -> int:
        """Return the scenario's time; the scenario serves as the hub's `Clock`."""
        return self.time_unix_s

    def emit(self, *happened: events.Event, after_s: int = 1) -> None:
        """Advance time by `after_s`, then add and index a block with these events."""
        self.time_unix_s += after_s
        self.chain.add_block(self.time_unix_s, happened)
        if self._indexes:
            self._indexer.run_once()

    def track_waits(self, after_s: int = 2, seats: Mapping[int, Sequence[str]] | None = None) -> None:
        """Advance time by `after_s`, then update the stored waits as the worker does."""
        self.time_unix_s += after_s
        self._tracker.run_once(seats or {})

    @contextmanager
    def batched(self) -> Iterator[None]:
        """Index the blocks of many steps together, which is quicker."""
        self._indexes = False
        yield
        self._indexes = True
        self._indexer.run_once()

    def set_up_task(
        self, approved: Sequence[str] = tuple(NAMES), pool: int | None = None, **changes: int
    ) -> None:
        """Admit four networks and create the task.

        Args:
            approved: The nodes that approve the task.
            pool: The task's budget in base units, or None for a task without payouts.
            **changes: Overrides of the task's terms.
        """
        terms = TERMS.model_copy(update={**changes, "gate": ZERO_ADDRESS if pool is None else CONTRACT})
        with self.database.write() as unit:
            for named, name in {**NAMES, TERMS.spec_digest: SPEC.name}.items():
                unit[NameRepository].set_name(named, name)
            unit[SpecRepository].upsert(SPEC.digest, SPEC)
        with self.batched():
            self.set_up_council()
            for group, node in enumerate(NAMES, start=1):
                self.emit(events.NodeAdmitted(node, node, group, self.time_unix_s))
            self.emit(events.TaskCreated(TASK, TERMS.spec_digest, terms, self.time_unix_s))
            for node in approved:
                self.approve(node)
            if pool:
                deposits = (events.Deposited(TASK, node, 1000 * TOKEN) for node in approved)
                self.emit(events.Funded(TASK, address(88), pool), *deposits)

    def set_up_council(self) -> None:
        """Set up a council of three members with a threshold of two."""
        self.emit(events.CouncilChanged(settlement.sort_addresses(map(derive_address, MEMBER_KEYS)), 2))

    def approve(self, node: str) -> None:
        """A node approves the task."""
        self.emit(events.Approved(TASK, node, digest("policy"), 0, 0, "0x"))

    def enter(self, number: int, phase: Phase, ttl_s: int = 0, after_s: int = 1) -> None:
        """Move round `number` to a phase whose deadline is `ttl_s` away."""
        deadline = self.time_unix_s + after_s + ttl_s if ttl_s else 0
        self.emit(events.PhaseChanged(TASK, number, phase, "0x" + "01" * 16, deadline), after_s=after_s)

    def request(self, number: int) -> None:
        """A round is requested."""
        deadline = self.time_unix_s + TERMS.training_s
        self.emit(events.RoundRequested(TASK, number, self.parent, 7, deadline, tuple(NAMES)))

    def draw(self, number: int) -> None:
        """Proposers and voters are drawn, and training begins."""
        self.spend(number, "draw", Advance(TASK), 212_345)
        self.emit(events.Drawn(TASK, number, digest("seed"), PROPOSERS, VOTERS), after_s=2)
        self.enter(number, Phase.TRAINING, TERMS.training_s, after_s=0)

    def propose(self, number: int, node: str) -> None:
        """Submit one proposer's sealed proposal, whose opening the hub holds."""
        adapter, report = digest(f"adapter {number} {node}"), sha256_digest(REPORT)
        payload = Opening(
            node=node,
            task=TASK,
            round=number,
            context="0x" + "01" * 16,
            adapter_digest=adapter,
            report_digest=report,
        ).proposal(self.parent)
        self.spend(number, f"proposal {node}", RelayProposal(payload, SIGNATURE, adapter, report), 94_210)
        self.emit(events.Proposed(TASK, number, node, payload.seal, "0x"), after_s=29)

    def open(self, number: int, nodes: Sequence[str] = PROPOSED) -> None:
        """Training ends, and these seals are opened."""
        self.enter(number, Phase.OPENING, TERMS.revealing_s)
        for node in nodes:
            self.emit(
                events.Opened(TASK, number, node, digest(f"adapter {number} {node}"), sha256_digest(REPORT))
            )

    def train(self, number: int) -> None:
        """A round from its request until all proposals are opened."""
        self.request(number)
        self.draw(number)
        for node in PROPOSED:
            self.propose(number, node)
        self.open(number)

    def commit(self, number: int, voters: Sequence[str] = VOTERS) -> None:
        """Committing begins, and these voters commit."""
        self.enter(number, Phase.COMMITTING, TERMS.committing_s)
        for voter in voters:
            self.emit(events.Committed(TASK, number, voter, digest(f"commitment {voter}"), "0x"), after_s=10)

    def reveal(self, number: int, scores: settlement.Reveals) -> None:
        """Revealing begins, and these voters show their scores."""
        self.enter(number, Phase.REVEALING, TERMS.revealing_s)
        for voter, given in scores.items():
            self.emit(events.Revealed(TASK, number, voter, tuple(given), digest("salt")))

    def tally(self, number: int, scores: settlement.Reveals) -> None:
        """The votes are counted."""
        tallies = settlement.tally(PROPOSED, VOTERS, scores, TERMS.tolerance_micronats)
        standings, effects = zip(*((each.standing, each.effect_micronats) for each in tallies), strict=True)
        self.emit(events.Tallied(TASK, number, PROPOSED, standings, effects))

    def attest(self, number: int, voters: Sequence[str] = VOTERS) -> None:
        """Attesting begins, and these voters attest the round's aggregate."""
        self.enter(number, Phase.ATTESTING, TERMS.attesting_s, after_s=0)
        for place, voter in enumerate(voters):
            score = (640_000 + 40_000 * place) // number**2
            self.emit(events.Attested(TASK, number, voter, digest(f"aggregate {number}"), score, "0x"))

    def close(self, number: int, phase: Phase, results: Sequence[settlement.Result] = ()) -> None:
        """The round closes."""
        if phase is Phase.FINAL:
            self.parent = digest(f"aggregate {number}")
        self.enter(number, phase)
        settled = events.Settled(
            TASK,
            number,
            tuple(each.node for each in results),
            tuple(each.points for each in results),
            tuple(each.fault for each in results),
        )
        self.emit(settled, events.RoundClosed(TASK, number, phase, self.parent, self.time_unix_s), after_s=0)

    def vote(self, number: int, scores: settlement.Reveals = HONEST) -> None:
        """From the opened proposals to a final round; a voter without scores commits and does not reveal."""
        self.commit(number)
        self.reveal(number, scores)
        self.tally(number, scores)
        self.attest(number)
        faults = {voter: Fault.UNREVEALED for voter in VOTERS if voter not in scores}
        votes = settlement.Votes(PROPOSED, VOTERS, PROPOSED, scores, TERMS.tolerance_micronats)
        self.close(number, Phase.FINAL, settlement.build_results(settlement.compute_points(votes), faults))

    def play_round(self, number: int, scores: settlement.Reveals = HONEST) -> None:
        """A whole round."""
        with self.batched():
            self.train(number)
            self.vote(number, scores)

    def fine(self, number: int, node: str) -> None:
        """The treasury fines a node that did not reveal."""
        until_unix_s = self.time_unix_s + APPEAL_S
        self.emit(events.Fined(TASK, number, node, Fault.UNREVEALED, FINE, until_unix_s), after_s=0)

    def spend(self, number: int, key: str, call: Call, gas: int) -> None:
        """Record a mined transaction for the round."""
        with self.database.write() as unit:
            intent = unit[OutboxRepository].add(f"{key} {number}", call, number, self.time_unix_s)
            unit[OutboxRepository].save(
                replace(intent, status=IntentStatus.MINED, gas_used=gas), IntentStatus.QUEUED
            )

    def refuse_attestation(self, number: int, node: str) -> None:
        """The chain refuses a node's attestation."""
        payload = Attestation(
            node=node,
            task=TASK,
            round=number,
            context="0x" + "00" * 16,
            aggregate_digest=digest(f"aggregate {number}"),
            score_micronats=1,
        )
        with self.database.write() as unit:
            call = RelayAttestation(payload, SIGNATURE)
            intent = unit[OutboxRepository].add(
                f"attestation {number} {node}", call, number, self.time_unix_s
            )
            refused = replace(intent, status=IntentStatus.REFUSED, error="WrongPhase")
            unit[OutboxRepository].save(refused, IntentStatus.QUEUED)

    def validate(self, number: int, **metrics: float) -> None:
        """Have one network report these metrics of a round's model."""
        report = build_report(SPEC.digest, digest(f"aggregate {number}"), each=sum_metrics(100, **metrics))
        ValidationService(self.database, self).record(TASK, AARE, report)


def visible_text(html: str) -> str:
    """Return the text of an HTML fragment, with whitespace collapsed."""
    return unescape(re.sub(r"\s+", " ", re.sub(r"<[^>]*>", " ", html)).strip())


def message(message_id: str, /, **values: object) -> str:
    """Return the visible text of an English dashboard message, so that tests do not depend on its wording."""
    return visible_text(get_translator("en")(message_id, **values))


def open_session(scenario: Scenario, role: Role, node: str | None = None) -> str:
    """Open a session for a role and return its cookie value."""
    holder = Principal(f"an-{role}", role, scenario.time_unix_s + SESSION_S, node)
    return SessionService(scenario.database, scenario).open(holder)


def signed_in_client(scenario: Scenario, app: FastAPI, role: Role, node: str | None = None) -> TestClient:
    """Return an HTTP client with a session for a role, and the headers of a browser."""
    headers = {"origin": "http://hub.test", "accept": "text/html"}
    client = TestClient(app, base_url="http://hub.test", headers=headers)
    client.cookies.set("collegium_session", open_session(scenario, role, node))
    return client


def create_test_app(scenario: Scenario, **options: Any) -> FastAPI:
    """Create the hub's real application on the scenario's database."""
    chosen = AppOptions(**{"limits": Limits(requests=None), **options})
    return create_app(scenario.database, scenario.artifacts, DEPLOYMENT, scenario, chosen)
