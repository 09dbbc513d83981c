"""A consortium on a real chain with scripted nodes: complete rounds without any machine learning.

Nodes sign real messages; adapters are a few numbers. Everything goes through the orchestrator's own
chain adapter, so a round played here also exercises that.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

import numpy as np
from eth_utils.crypto import keccak
from web3 import HTTPProvider, Web3

from collegium.common.chain.transactions import SignedTransaction
from contracts.adapter.manifest import FloatArray, Manifest, TensorSpec
from contracts.aggregation import Contribution
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.protocol import abi
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import (
    Admit,
    CreateTask,
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
)
from contracts.protocol.messages import ZERO_ADDRESS, Approval, Attestation, GroupConsent, Opening, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from contracts.task.parent import next_parent, read_parent
from orchestrator.chain.calls import encode_deployment_call
from orchestrator.chain.deploy import deploy
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.ports import (
    Advance,
    Call,
    ExecuteAction,
    Receipt,
    RelayApproval,
    RelayAttestation,
    RelayCommit,
    RelayOpening,
    RelayProposal,
    RelayReveal,
    RequestRound,
)
from orchestrator.chain.reader import RpcChainReader
from orchestrator.governance.council.payer import Payer
from tests.chain.anvil import RICH_KEYS, Anvil
from tests.support.lanes import sign_call
from tests.support.task_specs import task_spec

TOKEN = 10**18
WAIT_TIMEOUT_S = 30.0
NO_EXPIRY_UNIX_S = 1 << 40
MANIFEST = Manifest(
    tensors=(
        TensorSpec(name="layer.a", dtype="F32", shape=(2, 3)),
        TensorSpec(name="layer.b", dtype="F16", shape=(4,)),
    )
)
INITIAL_ADAPTER = MANIFEST.encode(
    {"layer.a": np.zeros((2, 3), dtype=np.float32), "layer.b": np.zeros(4, dtype=np.float16)}
)
COUNCIL_KEYS = tuple("0x" + keccak(text=f"scripted member {index}").hex() for index in range(3))
MEMBERS = tuple(derive_address(key) for key in COUNCIL_KEYS)
THRESHOLD = 2
PAYER_KEY, RELAYER_KEY = RICH_KEYS
DEFAULT_TERMS = Terms(
    spec_digest=sha256_digest(b"no spec"),
    initial_adapter_digest=sha256_digest(INITIAL_ADAPTER),
    rounds=3,
    proposers=3,
    voters=4,
    min_seats=2,
    tolerance_micronats=250_000,
    early_stopping_rounds=0,
    min_improvement_micronats=5_000,
    training_s=1_000,
    committing_s=1_000,
    revealing_s=1_000,
    attesting_s=1_000,
    appeal_s=1_000,
    notice_s=1_000,
    not_before_unix_s=0,
    gate=ZERO_ADDRESS,
)


@dataclass(frozen=True)
class ScriptedNode:
    """A network's node: its account signs its messages."""

    address: str
    key: str
    group: int


@dataclass(frozen=True)
class Script:
    """What the drawn nodes do in one round; the default is an honest round that becomes final."""

    adapters: Mapping[str, bytes] = field(default_factory=dict)
    """Adapter files by proposer, overriding the default."""
    scores: Mapping[tuple[str, str], int] = field(default_factory=dict)
    """Scores by (voter, proposer), overriding the default."""
    silent_proposers: frozenset[str] = frozenset()
    unopened: frozenset[str] = frozenset()
    """Proposers whose seals nobody opens."""
    silent_voters: frozenset[str] = frozenset()
    """Voters that never commit."""
    hiding_voters: frozenset[str] = frozenset()
    """Voters that commit and never reveal."""
    silent_attesters: frozenset[str] = frozenset()
    attested: Mapping[str, str] = field(default_factory=dict)
    """The digest that a voter attests, if it differs from the aggregate's."""
    attested_score_micronats: int = 50_000


def wait_until(condition: Callable[[], bool], what: str) -> None:
    """Wait for a condition, and fail after a timeout."""
    give_up = time.monotonic() + WAIT_TIMEOUT_S
    while not condition():
        assert time.monotonic() < give_up, f"waited {WAIT_TIMEOUT_S} s for {what}"
        time.sleep(0.005)


def default_adapter(node: str, round_number: int) -> bytes:
    """Return a random adapter that is deterministic in the node and round."""
    random = np.random.default_rng([int(node, 16), round_number])
    tensors: dict[str, FloatArray] = {
        "layer.a": random.normal(size=(2, 3)).astype(np.float32),
        "layer.b": random.normal(size=4).astype(np.float16),
    }
    return MANIFEST.encode(tensors)


def default_score(voter: str, proposer: str) -> int:
    """Return a voter's default score for a proposal: a small improvement."""
    return 10_000 + int.from_bytes(keccak(text=voter + proposer)[:2], "big")


def make_spec(initial_adapter_digest: str, name: str = "scripted", **changes: object) -> TaskSpec:
    """A valid task spec over the scripted manifest, with some of its fields changed."""
    return task_spec(MANIFEST, name=name, initial_adapter_digest=initial_adapter_digest, **changes)


def write_key(file: Path, key: str) -> Path:
    """Write a private key file and return its path."""
    file.touch(mode=0o600)
    file.write_text(key)
    return file


class World:
    """A deployment with admitted nodes, and the means to play rounds on it."""

    def __init__(
        self, anvil: Anvil, folder: Path, deployment: Deployment, nodes: Sequence[ScriptedNode]
    ) -> None:
        self.anvil = anvil
        self.deployment = deployment
        self.nodes = {node.address: node for node in nodes}
        self.specs: dict[int, TaskSpec] = {}
        self.artifacts = folder / "artifacts"
        self.artifacts.mkdir(exist_ok=True)
        self.lane = RpcTransactionLane(anvil.rpc_url, deployment, write_key(folder / "relayer", RELAYER_KEY))
        self.payer = Payer(anvil.rpc_url, deployment, PAYER_KEY)
        self.views = self.payer.views
        self.openings: dict[tuple[int, int, str], Opening] = {}
        self.reader = RpcChainReader(anvil.rpc_url, deployment)
        self.web3 = Web3(HTTPProvider(anvil.rpc_url))
        self.rounds = self._contract("Rounds", deployment.rounds)
        self.tasks = self._contract("Tasks", deployment.tasks)
        self.registry = self._contract("Registry", deployment.registry)
        self.lens = self._contract("Lens", deployment.lens)

    @classmethod
    def build(
        cls,
        anvil: Anvil,
        folder: Path,
        *,
        groups: Sequence[int] = (1, 2, 3, 4),
        collateral: int | None = None,
    ) -> Self:
        """Deploy the contracts and admit a node for each entry of ``groups``.

        With a ``collateral`` there is a treasury, and the payer holds its tokens.
        """
        deployment = deploy(
            anvil.rpc_url,
            PAYER_KEY,
            MEMBERS,
            THRESHOLD,
            helper=derive_address(RELAYER_KEY),
            min_phase_s=1,
            test_token_holder=None if collateral is None else derive_address(PAYER_KEY),
            collateral=collateral or 0,
        )
        nodes = []
        for index, group in enumerate(groups):
            key = "0x" + keccak(text=f"scripted node {index}").hex()
            nodes.append(ScriptedNode(derive_address(key), key, group))
        world = cls(anvil, folder, deployment, nodes)
        for node in nodes:
            world.admit(node.address, node.group)
        return world

    def admit(self, node: str, group: int) -> None:
        """Admit a node that signs with its account's key; a scripted owner of the group consents first."""
        if owner := self.nodes.get(self.views.read(str, "Registry", "ownerOf", group)):
            self.send_as_owner(owner, "consent", GroupConsent, member=node, signer=node)
        self.execute_action(Admit(node=node, signer=node, group=group))

    def send_as_owner(self, owner: ScriptedNode, function: str, kind: Any, /, **fields: str) -> None:
        """Send the registry a message of a group's owner, directly: the hub does not relay these."""
        nonce = self.views.read(int, "Registry", "nonces", owner.address)
        message = kind(
            node=owner.address, group=owner.group, nonce=nonce, expiry_unix_s=NO_EXPIRY_UNIX_S, **fields
        )
        signature = message.sign(self.deployment.registry_domain, owner.key)
        self.payer.transact(encode_deployment_call(self.deployment, "Registry", function, message, signature))

    # --- sending and storing

    def signed(
        self, call: GovernanceCall, keys: Sequence[str] = COUNCIL_KEYS[:THRESHOLD]
    ) -> GovernanceActionFile:
        """Return a new governance action that is valid for a day, signed with ``keys``."""
        expiry_unix_s = self.reader.head().timestamp_unix_s + 24 * 3600
        file = GovernanceActionFile(
            action=GovernanceAction.draft(call, self.deployment, expiry_unix_s=expiry_unix_s)
        )
        for key in keys:
            file = file.signed(key)
        return file

    def execute_action(self, call: GovernanceCall) -> Receipt:
        """Sign and execute a governance action, which must succeed."""
        return self.send(ExecuteAction(self.signed(call)))

    def send(self, call: Call) -> Receipt:
        """Send a call; it must succeed."""
        receipt = self.receipt(self.broadcast(call))
        assert receipt.succeeded, call
        return receipt

    def broadcast(self, call: Call) -> SignedTransaction:
        """Sign a call and broadcast it."""
        lane = self.lane
        transaction = sign_call(lane, call, lane.next_nonce())
        lane.broadcast(transaction)
        return transaction

    def receipt(self, transaction: SignedTransaction) -> Receipt:
        """Wait until a transaction is mined, and return its receipt."""
        lane = self.lane
        wait_until(lambda: lane.receipt(transaction.hash) is not None, "the transaction to be mined")
        receipt = lane.receipt(transaction.hash)
        assert receipt is not None
        return receipt

    def store(self, data: bytes) -> str:
        """Put an artifact into the folder and return its digest."""
        digest = sha256_digest(data)
        path = self.artifact_path(digest)
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(data)
        return digest

    def artifact_path(self, digest: str) -> Path:
        """The file of an artifact."""
        return self.artifacts / digest[2:4] / digest[2:]

    # --- tasks and rounds

    def create_task(
        self, *, pool: int = 0, spec: Mapping[str, object] | None = None, **changes: object
    ) -> int:
        """Create a task that all nodes approve; where there is a treasury, with pool and collaterals.

        ``spec`` has fields of its spec, ``changes`` are fields of its terms.
        """
        initial_adapter_digest = self.store(INITIAL_ADAPTER)
        number = self.tasks.functions.taskCount().call() + 1
        self.specs[number] = make_spec(initial_adapter_digest, name=f"scripted-{number}", **(spec or {}))
        spec_digest = self.store(self.specs[number].canonical_bytes())
        given = {"spec_digest": spec_digest, "gate": self.deployment.treasury or ZERO_ADDRESS}
        terms = Terms.parse(DEFAULT_TERMS.model_dump() | given | changes)
        self.execute_action(CreateTask(terms=terms))
        if pool:
            self.payer.fund(number, pool)
        for node in self.nodes.values():
            self.approve(number, node)
            if terms.has_money:
                self.payer.deposit(number, node.address)
        return int(number)

    def approve(self, task: int, node: ScriptedNode, policy_digest: str = ZERO_DIGEST) -> None:
        """Relay a node's approval of a task."""
        approval = Approval(
            node=node.address,
            task=task,
            terms_digest=self.views.task(task).terms.digest,
            policy_digest=policy_digest,
            nonce=self.views.read(int, "Tasks", "nonces", node.address),
            expiry_unix_s=NO_EXPIRY_UNIX_S,
        )
        self.send(RelayApproval(approval, approval.sign(self.deployment.tasks_domain, node.key)))

    def view(self, task: int, round_number: int) -> Any:
        """``roundOf`` as a named tuple."""
        return self.lens.functions.roundOf(task, round_number).call()

    def phase(self, task: int, round_number: int) -> Phase:
        """The round's phase."""
        return self.views.round(task, round_number).phase

    def open_round(self, task: int) -> int:
        """Request the task's next round and draw it."""
        self.send(RequestRound(task))
        number = int(self.lens.functions.taskOf(task).call().roundsRequested)
        self.anvil.mine(2)
        self.send(Advance(task))
        return number

    def play_round(self, task: int, script: Script | None = None) -> int:
        """Play one round from request to close; time passes where a node stays silent."""
        script = script or Script()
        number = self.open_round(task)
        steps = (
            (Phase.TRAINING, self.propose_all),
            (Phase.OPENING, self.open_all),
            (Phase.COMMITTING, self.commit_all),
            (Phase.REVEALING, self.reveal_all),
            (Phase.ATTESTING, self.attest_all),
        )
        for phase, step in steps:
            if self.phase(task, number) is phase:
                step(task, number, script)
                self.close_phase(task)
        assert self.phase(task, number).closed
        return number

    def close_phase(self, task: int) -> None:
        """Advance, after the deadline if something is missing."""
        if not self.reader.is_due(task):
            self.anvil.pass_time(1_001)
        self.send(Advance(task))

    def propose_all(self, task: int, number: int, script: Script) -> None:
        """Submit a proposal for every drawn proposer that is not silent."""
        view = self.views.round(task, number)
        for node in view.proposers:
            if node not in script.silent_proposers:
                self.propose(task, number, node, script.adapters.get(node, default_adapter(node, number)))

    def propose(self, task: int, number: int, node: str, adapter: bytes) -> None:
        """Store an adapter and a report, and relay the proposal of them."""
        view = self.views.round(task, number)
        opening = Opening(
            node=node,
            task=task,
            round=number,
            context=view.context,
            adapter_digest=self.store(adapter),
            report_digest=self.store(f"report of {node} for {task}/{number}".encode()),
        )
        self.openings[task, number, node] = opening
        proposal = opening.proposal(view.parent_digest)
        signature = proposal.sign(self.deployment.rounds_domain, self.nodes[node].key)
        self.send(RelayProposal(proposal, signature, opening.adapter_digest, opening.report_digest))

    def open_all(self, task: int, number: int, script: Script) -> None:
        """Open every seal, except those in ``script.unopened``."""
        for seal in self.views.round(task, number).seals:
            if seal.node not in script.unopened:
                self.send(RelayOpening(self.openings[task, number, seal.node]))

    def reveals(self, task: int, number: int, script: Script) -> list[Reveal]:
        """Return the participating voters' reveals."""
        view = self.views.round(task, number)
        return [
            Reveal(
                node=voter,
                task=task,
                round=number,
                context=view.context,
                scores_micronats=tuple(
                    script.scores.get((voter, p.node), default_score(voter, p.node)) for p in view.proposals
                ),
                salt="0x" + keccak(text=f"salt of {voter} in {task}/{number}").hex(),
            )
            for voter in view.voters
            if voter not in script.silent_voters
        ]

    def commit_all(self, task: int, number: int, script: Script) -> None:
        """Submit a commitment for every drawn voter that is not silent."""
        for reveal in self.reveals(task, number, script):
            commit = reveal.commit()
            signature = commit.sign(self.deployment.rounds_domain, self.nodes[reveal.node].key)
            self.send(RelayCommit(commit, signature))

    def reveal_all(self, task: int, number: int, script: Script) -> None:
        """Reveal every commitment, except those of ``script.hiding_voters``."""
        for reveal in self.reveals(task, number, script):
            if reveal.node not in script.hiding_voters:
                self.send(RelayReveal(reveal))

    def aggregate_of_accepted(self, task: int, number: int) -> bytes:
        """Return the aggregate of the stored adapters that the chain accepted."""
        contributions = []
        view = self.views.round(task, number)
        for proposal in view.proposals:
            if proposal.standing == Standing.ACCEPTED:
                digest = proposal.adapter_digest
                tensors = MANIFEST.decode(self.artifact_path(digest).read_bytes(), digest=digest)
                contributions.append(Contribution(proposal.node, digest, tensors))
        spec, parent_digest = self.specs[task], view.parent_digest
        parent = read_parent(spec, parent_digest, self.artifact_path(parent_digest).read_bytes())
        return next_parent(spec, parent, contributions).data

    def attest_all(self, task: int, number: int, script: Script) -> None:
        """Store the aggregate, and submit an attestation for every drawn voter that is not silent."""
        view = self.views.round(task, number)
        data = self.aggregate_of_accepted(task, number)
        self.store(data)
        for voter in view.voters:
            if voter in script.silent_attesters:
                continue
            attestation = Attestation(
                node=voter,
                task=task,
                round=number,
                context=view.context,
                aggregate_digest=script.attested.get(voter, sha256_digest(data)),
                score_micronats=script.attested_score_micronats,
            )
            signature = attestation.sign(self.deployment.rounds_domain, self.nodes[voter].key)
            self.send(RelayAttestation(attestation, signature))

    def _contract(self, name: abi.ContractName, address: str) -> Any:
        return self.web3.eth.contract(
            address=Web3.to_checksum_address(address), abi=abi.load(name).abi, decode_tuples=True
        )
