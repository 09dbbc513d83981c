"""A `MemoryConsortium` whose blocks pass through the hub's real indexer into a real database."""

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from html import unescape
from pathlib import Path
from typing import Any, ClassVar

from fastapi import FastAPI
from fastapi.testclient import TestClient

from contracts.adapter.manifest import Manifest
from contracts.api.identity import Role
from contracts.api.ledger import IntentStatus
from contracts.api.lineage import hash_aggregate_inputs
from contracts.digests import sha256_digest
from contracts.protocol import settlement
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.phase import Phase
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from orchestrator.app import create_app
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import Advance, Call, RelayCommit, RelayProposal
from orchestrator.chain.projection.lookups import require_round
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.state import build_state_key
from orchestrator.dashboard.translator import get_translator
from orchestrator.identity.sessions import SESSION_S, SessionService
from orchestrator.models.validation import ValidationService
from orchestrator.options import AppOptions
from orchestrator.rounds.tables import AggregateRecord
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.access.api_limits import Limits
from orchestrator.web.access.principal import Principal
from orchestrator.worker.indexer import Indexer
from orchestrator.worker.waits import RoundPrerequisites, WaitTracker
from tests.chain.evm import HELPER
from tests.chain.reference import Reference
from tests.support.databases import new_database, open_test_database
from tests.support.memory_consortium import TASK, MemoryConsortium, digest
from tests.support.orchestrator_rig import BY_ADDRESS, DEPLOYMENT, build_terms
from tests.support.task_specs import task_spec
from tests.support.validation_reports import build_report, sum_metrics

APPEAL_S = 3_600
STUCK_AFTER_S = 300

AARE, BIRS, CASSARATE, DOUBS = settlement.sort_addresses(BY_ADDRESS)
NAMES = {AARE: "Aare Clinics", BIRS: "Birs Hospitals", CASSARATE: "Cassarate Care", DOUBS: "Doubs Health"}
PROPOSERS = (DOUBS, AARE, CASSARATE)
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
TERMS = Terms.parse(
    build_terms(
        SPEC, rounds=3, training_s=600, committing_s=300, attesting_s=60, appeal_s=APPEAL_S, notice_s=APPEAL_S
    )
)
HONEST = {
    BIRS: (113_400, 41_200, 248_100),
    DOUBS: (98_000, 64_000, 0),
    AARE: (0, 38_500, 252_700),
    CASSARATE: (141_000, 0, 231_000),
}
"""Scores by voter, for the proposals of Aare, Cassarate and Doubs."""
POISONED = {voter: (*scores[:2], -2_210_000) for voter, scores in HONEST.items()}
"""Scores for a round in which the proposal of Doubs is harmful."""
WITHOUT_BIRS = {voter: scores for voter, scores in HONEST.items() if voter != BIRS}


_GAS = {Advance: 212_345, RelayProposal: 94_210}
"""The calls that are recorded in the hub's outbox, and their gas."""


class Scenario(MemoryConsortium):
    """Four named networks. Each step is indexed, and so visible, when its method returns."""

    delays_s: ClassVar[Mapping[type, int]] = {RelayProposal: 29, RelayCommit: 10}

    def __init__(self, folder: Path, database_url: str | None = None, spec: TaskSpec = SPEC) -> None:
        super().__init__(BY_ADDRESS[node] for node in (*PROPOSERS, BIRS))
        self.spec, self.report_digest = spec, sha256_digest(REPORT)
        self.database = open_test_database(database_url or new_database(folder))
        self.artifacts = FolderArtifactStore(folder / "artifacts", 1 << 20)
        for data in (spec.canonical_bytes(), REPORT):
            self.artifacts.put(sha256_digest(data), [data])
        self._indexer = Indexer(self.database, self.chain, self, DEPLOYMENT.block, confirmations=12)
        self._indexes = True
        self.readiness = RoundPrerequisites()
        self._tracker = WaitTracker(self.database, self, STUCK_AFTER_S, lambda: self.readiness)

    def mine(
        self,
        change: Callable[[Reference], None] = lambda _: None,
        after_s: int | None = None,
        sender: str = HELPER,
    ) -> None:
        """Mine a block and index it."""
        super().mine(change, after_s, sender)
        if self._indexes:
            self._indexer.run_once()

    def send(self, call: Call) -> None:
        """Make a call, and record those of `_GAS` as the hub's own."""
        if type(call) in _GAS:
            key = f"call {self.chain.head().number}"
            with self.database.write() as unit:
                intent = unit[OutboxRepository].add(key, call, self.round_number, self.time_unix_s)
                mined = replace(
                    intent, status=IntentStatus.MINED, gas_used=_GAS[type(call)], transaction_hash=digest(key)
                )
                unit[OutboxRepository].save(mined, IntentStatus.QUEUED)
        super().send(call)

    def track_waits(self, after_s: int = 2, seats: Mapping[int, Sequence[str]] | None = None) -> None:
        """Advance time by `after_s`, then update the stored waits as the worker does."""
        self.time_unix_s += after_s
        self._tracker.run_once(seats or {})

    @contextmanager
    def batched(self) -> Iterator[None]:
        """Index the blocks of many steps together, which is quicker."""
        indexed, self._indexes = self._indexes, False
        yield
        self._indexes = indexed
        if indexed:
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
        gate = ZERO_ADDRESS if pool is None else DEPLOYMENT.treasury
        terms = TERMS.model_copy(update={"spec_digest": self.spec.digest, "gate": gate, **changes})
        with self.database.write() as unit:
            for named, name in {**NAMES, self.spec.digest: self.spec.name}.items():
                unit[NameRepository].set_name(named, name)
            unit[SpecRepository].upsert(self.spec.digest, self.spec)
        with self.batched():
            self.start_task(terms, approved)
            if pool:
                self.pay_in(pool, approved)

    def play_round(self, scores: settlement.Reveals | None = HONEST, outcome: Phase = Phase.FINAL) -> None:
        """Play a whole round, and index it at its end."""
        with self.batched():
            super().play_round(scores, outcome)

    def start_round(self, phase: Phase = Phase.TRAINING, scores: settlement.Reveals | None = None) -> None:
        """Request a round and play it until a phase begins."""
        with self.batched():
            self.request()
            self.play_until(phase, scores)

    def report_voter_metric(
        self,
        number: int,
        value: float,
        name: str = "auroc",
        source: str = "probes",
        initial: float | None = None,
        **others: object,
    ) -> None:
        """Store a final round's metric, with an interval of ±0.05."""
        metric = {"name": name, "source": source, "value": value, "low": value - 0.05, "high": value + 0.05}
        metric |= {"initial": initial and {"value": initial, "low": initial - 0.05, "high": initial + 0.05}}
        metric |= others
        with self.database.write() as unit:
            state = require_round(unit, TASK, number)
            inputs, model = (
                hash_aggregate_inputs(state.parent_digest, state.accepted),
                str(state.aggregate_digest),
            )
            unit.merge(AggregateRecord(build_state_key(state), inputs, model, voter_metric=metric))

    def validate(self, number: int, **metrics: float) -> None:
        """Have one network report these metrics of a round's model."""
        report = build_report(
            self.spec.digest, digest(f"aggregate {number}"), each=sum_metrics(100, **metrics)
        )
        ValidationService(self.database, self.artifacts, self).record(TASK, AARE, report)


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
