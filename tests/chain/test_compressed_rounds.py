"""Compressed proposals through real nodes, hub, contracts and verifier. Only training is simulated."""

import shutil
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

from collegium.common.hub_errors import HubRejectedError
from collegium.common.system.clock import Clock
from collegium.verify import verify_task
from collegium.verify.cli import app as verify_app
from collegium.verify.verdict import Suspect
from contracts.adapter.delta_file import MAGIC
from contracts.adapter.manifest import Manifest
from contracts.digests import sha256_digest
from contracts.job import Job, JobFiles
from contracts.protocol.messages import BROKEN_SCORE
from contracts.protocol.phase import Phase
from contracts.task import TaskSpec
from contracts.task.parent import open_parent
from contracts.task.proposal import get_proposal_format
from deploy.consortium.traffic import estimate_traffic
from orchestrator.identity.tokens import TokenService
from tests.chain.consortium import ChainConsortium
from tests.chain.hub_on_anvil import Hub, hub_on
from tests.chain.scripted_nodes import RoundScript
from tests.support.candidates import build_adapters
from tests.support.orchestrator_server import serving
from tests.support.task_specs import task_spec
from tests.support.waiting import until
from tier_global.coordinator.aggregates import AggregatePublisher
from tier_global.keys import SigningKey
from tier_global.node.database import NodeDatabase
from tier_global.node.inner import EvaluationResult, TrainingResult
from tier_global.node.node import Node
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.exchange import (
    AttestRequest,
    CommitRequest,
    RefusalReply,
    RevealRequest,
    TrainRequest,
)
from tier_global.rounds.hub_client import HttpHub, HttpStore
from tier_global.signer.signing import KeySigner

TASK = 1
A, B = "m.lora_A.weight", "m.lora_B.weight"
TARGET = {
    name: np.random.default_rng(shape).standard_normal(shape, np.float32) / 4
    for name, shape in ((A, (16, 64)), (B, (64, 16)))
}
MANIFEST = Manifest.from_tensors(TARGET)
INITIAL_ADAPTER = MANIFEST.encode(TARGET | {B: np.zeros_like(TARGET[B])})
SPEC = task_spec(
    MANIFEST,
    initial_adapter_digest=sha256_digest(INITIAL_ADAPTER),
    aggregation={"rule": "mean", "space": "updates"},
    compression={"method": "quantized_delta"},
)
PROPOSAL_BYTES = get_proposal_format(SPEC).file_bytes
MALFORMED = (MAGIC + struct.pack("<f", -1.0)).ljust(PROPOSAL_BYTES, b"\0")


class Inner:
    """Takes a noisy step towards ``TARGET``; no two jobs give the same adapter."""

    def __init__(self) -> None:
        self._random = np.random.default_rng(0)

    def train(self, job: Job, files: JobFiles, out: Path) -> TrainingResult:
        trained: dict[str, Any] = {
            name: x + self._random.random(x.shape, np.float32) * (TARGET[name] - x)
            for name, x in open_parent(job.spec, job.parent_digest, files[job.parent_digest]).adapter.items()
        }
        return TrainingResult(adapter=MANIFEST.encode(trained), report=b"{}")

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        adapters = {name: MANIFEST.decode(data) for name, data in build_adapters(job, files).items()}
        goal = TARGET[B] @ TARGET[A]
        return EvaluationResult(
            {name: float(np.square(x[B] @ x[A] - goal).mean()) for name, x in adapters.items()}
        )


class Consortium:
    """Three networks that all propose and vote; the test passes their messages to the hub."""

    def __init__(self, hub: Hub, url: str, folder: Path, spec: TaskSpec = SPEC, rounds: int = 2) -> None:
        self.hub, self.scripted, self.url, self.folder = hub, hub.consortium, url, folder
        self.api = HttpHub(url, TokenService(hub.database, hub.clock).issue("coordinator", "coordinator"))
        self.inner = Inner()
        self.fetched_bytes: Counter[tuple[int, str]] = Counter()
        self.store(spec.canonical_bytes())
        self.store(INITIAL_ADAPTER)
        self.scripted.create_task(spec, rounds=rounds, min_seats=3)
        self.scripted.open_round(TASK)
        hub.worker.indexer.run_once()

    def store(self, data: bytes) -> str:
        digest = self.scripted.artifacts.store(data)
        HttpStore(self.url, self.hub.tokens["admin"]).upload(digest, self.scripted.artifacts.path(digest))
        return digest

    def send(self, address: str, kind: Any, number: int) -> Any:
        """Return the reply of a newly started node."""
        scripted, folder = self.scripted, self.folder / address
        grant = {} if kind is RevealRequest else {"grant": self.api.grant(TASK, number, address)}
        signer = KeySigner(
            address, SigningKey(scripted.nodes[address].key), scripted.deployment.rounds_domain
        )
        chain = JsonRpcChainView(scripted.anvil.rpc_url, scripted.deployment)
        fetched_bytes = self.fetched_bytes

        class CountingStore(HttpStore):
            def download(self, digest: str, file: Path, max_bytes: int) -> None:
                super().download(digest, file, max_bytes)
                fetched_bytes[number, address] += file.stat().st_size

        store = partial(CountingStore, self.url)
        with NodeDatabase(folder / "node.sqlite") as database:
            node = Node(signer, chain, self.inner, store, database, folder, Clock())
            return node.handle(kind(task=TASK, round=number, **grant))

    def ask(self, address: str, kind: Any, number: int) -> Any:
        """Like ``send``, but the node must not refuse."""
        reply = self.send(address, kind, number)
        assert not isinstance(reply, RefusalReply), reply
        return reply

    def await_phase(self, number: int, phase: Phase) -> None:
        def has_begun() -> bool:
            self.hub.step()
            return self.scripted.phase(TASK, number) is phase

        until(has_begun)
        self.hub.worker.indexer.run_once()

    def ask_all(self, kind: Any, number: int, phase: Phase) -> list[Any]:
        self.await_phase(number, phase)
        return [self.ask(node, kind, number) for node in self.scripted.nodes]

    def vote(self, number: int) -> None:
        for reply in self.ask_all(TrainRequest, number, Phase.TRAINING):
            assert self.ask(reply.opening.node, TrainRequest, number).opening == reply.opening
            self.api.submit(reply.proposal, reply.signature, reply.opening)
        for reply in self.ask_all(CommitRequest, number, Phase.COMMITTING):
            self.api.submit(reply.commit, reply.signature)
        for reply in self.ask_all(RevealRequest, number, Phase.REVEALING):
            self.api.submit(reply.reveal)

    def play(self, number: int) -> None:
        self.vote(number)
        for reply in self.ask_all(AttestRequest, number, Phase.ATTESTING):
            assert reply.attestation.score_micronats > 0
            self.api.submit(reply.attestation, reply.signature)
        publisher = AggregatePublisher(self.api, self.folder / f"coordinator-{number}", Clock())
        assert publisher.store(self.api.round(TASK, number))
        self.await_phase(number, Phase.FINAL)

    def propose_malformed_on_chain(self) -> None:
        """Bypass the hub's validation, and move on to the Committing phase."""
        self.store(MALFORMED)
        script = RoundScript(adapters=dict.fromkeys(self.scripted.nodes, MALFORMED))
        self.scripted.play_round(TASK, script, until=Phase.COMMITTING)


@pytest.fixture
def consortium(make_consortium: Callable[..., ChainConsortium], tmp_path: Path) -> Iterator[Consortium]:
    with hub_on(make_consortium(), tmp_path) as hub, serving(hub) as url:
        yield Consortium(hub, url, tmp_path)


def test_rounds_verify_and_voters_download_only_proposals(consortium: Consortium, tmp_path: Path) -> None:
    scripted, hub = consortium.scripted, consortium.hub

    consortium.play(1)
    consortium.play(2)

    task_bytes = len(SPEC.canonical_bytes()) + len(INITIAL_ADAPTER)
    for node in scripted.nodes:
        assert consortium.fetched_bytes[1, node] == 2 * PROPOSAL_BYTES + task_bytes
        assert consortium.fetched_bytes[2, node] == 2 * PROPOSAL_BYTES
    uploaded_bytes = 6 * PROPOSAL_BYTES
    assert estimate_traffic(SPEC, 3, rounds=2) == consortium.fetched_bytes.total() + uploaded_bytes
    transfers = hub.request("GET", f"/v1/tasks/{TASK}/processing-record").json()["transfers"]
    assert [each["size_bytes"] for each in transfers if each["kind"] == "adapter"] == [uploaded_bytes]
    assert verify_task(
        scripted.anvil.rpc_url, consortium.url, scripted.deployment, TASK, token=hub.tokens["auditor"]
    ).ok
    (tmp_path / "bundle").write_bytes(hub.request("GET", f"/v1/tasks/{TASK}/evidence").content)
    (tmp_path / "deployment").write_bytes(scripted.deployment.to_json())
    options = [f"--{name}={tmp_path / name}" for name in ("bundle", "deployment")]
    result = CliRunner().invoke(
        verify_app, [*options, f"--task={TASK}", f"--rpc-url={scripted.anvil.rpc_url}"]
    )
    assert result.exit_code == 0, result.output


def test_node_without_the_parent_recomputes_it(consortium: Consortium) -> None:
    consortium.play(1)
    behind, newcomer, _ = consortium.scripted.nodes
    for file in (consortium.folder / behind / "rounds/1-1/files").iterdir():
        if file.name not in (SPEC.digest, SPEC.initial_adapter_digest):
            file.unlink()
    (consortium.folder / behind / "node.sqlite").unlink()
    shutil.rmtree(consortium.folder / newcomer)

    consortium.ask_all(TrainRequest, 2, Phase.TRAINING)

    assert consortium.fetched_bytes[2, behind] == 3 * PROPOSAL_BYTES
    assert (
        consortium.fetched_bytes[2, newcomer]
        == len(SPEC.canonical_bytes()) + len(INITIAL_ADAPTER) + 3 * PROPOSAL_BYTES
    )


def test_hub_refuses_malformed_and_uncompressed_proposals(consortium: Consortium) -> None:
    node = next(iter(consortium.scripted.nodes.values()))
    honest = consortium.ask(node.address, TrainRequest, 1).opening
    for data, code in ((MALFORMED, "invalid_scale"), (MANIFEST.encode(TARGET), "not_canonical")):
        opening = honest.model_copy(update={"adapter_digest": consortium.store(data)})
        proposal = opening.proposal(SPEC.initial_adapter_digest)
        signature = proposal.sign(consortium.scripted.deployment.rounds_domain, node.key)
        with pytest.raises(HubRejectedError) as refusal:
            consortium.api.submit(proposal, signature, opening)
        assert (refusal.value.status, refusal.value.code) == (422, code)


def test_voters_score_a_malformed_proposal_as_broken(consortium: Consortium) -> None:
    consortium.propose_malformed_on_chain()
    for reply in consortium.ask_all(CommitRequest, 1, Phase.COMMITTING):
        consortium.api.submit(reply.commit, reply.signature)
    for reply in consortium.ask_all(RevealRequest, 1, Phase.REVEALING):
        assert sorted(reply.reveal.scores_micronats) == [BROKEN_SCORE, BROKEN_SCORE, 0]


def test_verifier_reports_an_accepted_malformed_proposal(consortium: Consortium) -> None:
    scripted = consortium.scripted
    consortium.propose_malformed_on_chain()
    scripted.play_round(TASK, until=Phase.ATTESTING)

    wrong = verify_task(scripted.anvil.rpc_url, scripted.artifacts.folder, scripted.deployment, TASK).wrong

    assert wrong is not None
    assert wrong.suspect is Suspect.NODE
    assert wrong.node in scripted.nodes
