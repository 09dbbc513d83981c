"""Drives a consortium on Anvil, with real signatures and tiny adapters.

Unlike ``world``, it uses no orchestrator code: only the contracts and Anvil.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
import numpy as np
from eth_abi.abi import encode
from eth_utils.abi import collapse_if_tuple
from eth_utils.address import to_checksum_address
from eth_utils.crypto import keccak
from web3.types import Nonce
from web3.utils.address import get_create_address

from contracts.adapter.manifest import FloatArray, Manifest, TensorSpec
from contracts.aggregation import Contribution
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.protocol import abi
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import (
    Admit,
    CreateTask,
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
)
from contracts.protocol.messages import (
    BROKEN_SCORE,
    ZERO_ADDRESS,
    Approval,
    Attestation,
    Commit,
    GroupConsent,
    Opening,
    Proposal,
    Reveal,
    Revocation,
    Rotation,
)
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from contracts.protocol.signatures import derive_address, sign
from contracts.protocol.terms import DAY_S, Terms
from contracts.protocol.views import RoundView, calldata
from contracts.task import TaskSpec
from contracts.task.parent import next_parent, read_parent
from contracts.task.proposal import decode_proposal, get_proposal_format, weigh_proposals
from tests.chain.anvil import Anvil
from tests.support.task_specs import task_spec
from tests.support.views import Views

TOKEN = 10**18
RELAYER = "0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266"
"""Anvil's first development account."""
FUNDER = to_checksum_address("0x" + "c0ffee" + "00" * 16 + "01")
FOUNDERS = tuple(keccak(text=f"member {number}") for number in range(3))
"""The keys of the founding council, whose threshold is two."""
COUNCIL_LINE = f"council 2 {' '.join(map(derive_address, FOUNDERS))}"
"""The line of a signers file that pins the founding council."""
APPEAL_S = 2_000
PHASE_S = 1_000
NO_EXPIRY_UNIX_S = 1 << 40
MINED_TIMEOUT_S = 30.0
_GAS = 12_000_000
MANIFEST = Manifest(
    tensors=(
        TensorSpec(name="layer.a", dtype="F32", shape=(2, 3)),
        TensorSpec(name="layer.b", dtype="F16", shape=(4,)),
    )
)


def adapter_file(*seed: int) -> bytes:
    """Return a random adapter that is deterministic in the seed."""
    random = np.random.default_rng(list(seed))
    tensors: dict[str, FloatArray] = {
        "layer.a": random.normal(size=(2, 3)).astype(np.float32),
        "layer.b": random.normal(size=4).astype(np.float16),
    }
    return MANIFEST.encode(tensors)


@dataclass(frozen=True)
class RoundScript:
    """What the drawn nodes do in one round; the default is an honest round that becomes final."""

    silent_proposers: frozenset[str] = frozenset()
    unopened: frozenset[str] = frozenset()
    silent_voters: frozenset[str] = frozenset()
    """Voters that never commit."""
    hiding_voters: frozenset[str] = frozenset()
    """Voters that commit and never reveal."""
    silent_attesters: frozenset[str] = frozenset()
    broken: frozenset[str] = frozenset()
    """Proposers that submit an invalid adapter, which every voter scores as broken."""
    harmful: frozenset[str] = frozenset()
    """Proposers whose adapter every voter finds harmful."""
    objecting: frozenset[str] = frozenset()
    """Voters that attest that the aggregate is worse than the parent."""
    attested: Mapping[str, str] = field(default_factory=dict)
    """The digest that a voter attests, if it differs from the aggregate's."""
    ended_early: frozenset[Phase] = frozenset()
    """The phases that the hub ends before their deadline."""


class ChainDriver:
    """A deployment with admitted nodes that can play rounds. ``collateral`` adds a treasury."""

    def __init__(
        self,
        anvil: Anvil,
        artifacts: Path,
        groups: Sequence[int] = (1, 2, 3),
        *,
        collateral: int | None = None,
        founders: Sequence[bytes] = FOUNDERS,
        deployment: Deployment | None = None,
    ) -> None:
        self.anvil = anvil
        self.artifacts = artifacts
        artifacts.mkdir(exist_ok=True)
        self.specs: dict[int, TaskSpec] = {}
        # A persistent connection, because a history takes thousands of calls.
        self._client = httpx.Client(timeout=10)
        self.rpc("anvil_autoImpersonateAccount", True)
        self.council = {derive_address(key): key for key in founders[:2]}
        """The members that sign governance actions, and their keys."""
        self.deployment = deployment or self._deploy([derive_address(key) for key in founders], collateral)
        self.views = Views(self.deployment, self._call)
        self.account_keys: dict[str, bytes] = {}
        self.signing_keys: dict[str, bytes] = {}
        self.nodes: list[str] = []
        for group in groups:
            self.admit(group)

    # --- the chain

    def rpc(self, method: str, *parameters: object) -> Any:
        """Make a JSON-RPC call and return its result."""
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": list(parameters)}
        response = self._client.post(self.anvil.rpc_url, json=body).json()
        assert "error" not in response, response
        return response["result"]

    def block(self) -> int:
        """Return the latest block number."""
        return int(self.rpc("eth_blockNumber"), 16)

    def send(
        self, contract: abi.ContractName, function: str, *arguments: object, sender: str = RELAYER
    ) -> None:
        """Send a transaction; it must succeed."""
        self.transact(sender, self.deployment.addresses[contract], calldata(contract, function, *arguments))

    def rounds(self, function: str, *arguments: object, sender: str = RELAYER) -> None:
        """Send a call of the rounds contract."""
        self.send("Rounds", function, *arguments, sender=sender)

    def send_as_council(self, call: GovernanceCall) -> None:
        """Impersonate the council without a signed action, as only the owner of a fake chain can."""
        self.rpc("anvil_setBalance", self.deployment.council, hex(10**21))
        self.transact(self.deployment.council, self.deployment.addresses[call.CONTRACT], call.calldata)

    def execute_action(self, call: GovernanceCall) -> None:
        """Sign a governance action with the council's keys and execute it."""
        now_unix_s = int(self.rpc("eth_getBlockByNumber", "latest", False)["timestamp"], 16)
        action = GovernanceAction.draft(call, self.deployment, expiry_unix_s=now_unix_s + DAY_S)
        signatures = {
            member: sign(bytes.fromhex(action.digest[2:]), key) for member, key in self.council.items()
        }
        self.transact(
            RELAYER,
            self.deployment.council,
            GovernanceActionFile(action=action, signatures=signatures).calldata,
        )

    # --- nodes and tasks

    def admit(self, group: int) -> str:
        """Admit a new node, whose signing key is not its account's."""
        account_key = keccak(text=f"node {len(self.nodes)} of {self.deployment.rounds}")
        node = derive_address(account_key)
        self.nodes.append(node)
        self.account_keys[node], self.signing_keys[node] = account_key, keccak(account_key)
        signer = derive_address(self.signing_keys[node])
        if self.views.read(str, "Registry", "ownerOf", group) in self.nodes:
            self.send_as_owner("consent", GroupConsent, group, member=node, signer=signer)
        self.execute_action(Admit(node=node, signer=signer, group=group))
        return node

    def send_as_owner(self, function: str, kind: Any, group: int, **fields: str) -> None:
        """Send the registry a message that the group's owner signs."""
        owner = self.views.read(str, "Registry", "ownerOf", group)
        message = kind(group=group, **fields, **self._next("Registry", owner))
        signature = message.sign(self.deployment.registry_domain, self.account_keys[owner])
        self.send("Registry", function, message, signature)

    def rotate(self, node: str, signer: str | None = None) -> None:
        """Rotate a node to a new key, or to the wallet ``signer`` for which its key signs."""
        if signer is None:
            self.signing_keys[node] = keccak(self.signing_keys[node])
        rotation = Rotation(
            signer=signer or derive_address(self.signing_keys[node]), **self._next("Registry", node)
        )
        self.send(
            "Registry",
            "rotate",
            rotation,
            rotation.sign(self.deployment.registry_domain, self.account_keys[node]),
        )

    def create_task(self, *, rounds: int, spec: Mapping[str, object] | None = None, **changes: object) -> int:
        """Create a task that all nodes approve. ``spec`` and ``changes`` override spec and terms."""
        number = self.views.read(int, "Tasks", "taskCount") + 1
        initial_adapter_digest = self.store(adapter_file(0))
        parts = {"name": f"task-{number}", "initial_adapter_digest": initial_adapter_digest, **(spec or {})}
        self.specs[number] = task_spec(MANIFEST, **parts)
        terms = {
            "spec_digest": self.store(self.specs[number].canonical_bytes()),
            "initial_adapter_digest": initial_adapter_digest,
            "rounds": rounds,
            "proposers": 5,
            "voters": 5,
            "min_seats": 2,
            "tolerance_micronats": 250_000,
            "early_stopping_rounds": 0,
            "min_improvement_micronats": 5_000,
            "training_s": PHASE_S,
            "committing_s": PHASE_S - 10,
            "revealing_s": PHASE_S - 20,
            "attesting_s": PHASE_S - 30,
            "appeal_s": APPEAL_S,
            "notice_s": APPEAL_S,
            "not_before_unix_s": 0,
            "gate": ZERO_ADDRESS,
        }
        self.execute_action(CreateTask(terms=Terms.parse(terms | changes)))
        for node in self.nodes:
            self.approve(number, node)
        return number

    def approve(self, task: int, node: str) -> None:
        """Send a node's approval of a task."""
        digest = self.views.task(task).terms.digest
        message = Approval(
            task=task, terms_digest=digest, policy_digest=ZERO_DIGEST, **self._next("Tasks", node)
        )
        self.send(
            "Tasks", "approve", message, message.sign(self.deployment.tasks_domain, self.signing_keys[node])
        )

    def revoke(self, task: int, node: str) -> None:
        """Revoke a node's approval of a task."""
        message = Revocation(task=task, **self._next("Tasks", node))
        self.send(
            "Tasks", "revoke", message, message.sign(self.deployment.tasks_domain, self.signing_keys[node])
        )

    # --- rounds

    def view(self, task: int, number: int) -> RoundView:
        """Return a round from the Lens contract."""
        return self.views.round(task, number)

    def open_round(self, task: int) -> int:
        """Request the task's next round and draw it."""
        number = self.request_round(task)
        self.rpc("evm_mine")
        self.rounds("advance", task)
        return number

    def request_round(self, task: int) -> int:
        """Request the task's next round."""
        self.rounds("requestRound", task)
        return self.views.task(task).rounds_requested

    def play(self, task: int, number: int, script: RoundScript, *, until: Phase | None = None) -> int:
        """Play a drawn round to its close, or until it enters a phase; returns its number."""
        while not (phase := self.view(task, number).phase).closed and phase is not until:
            self.submit_phase(task, number, script)
            if phase in script.ended_early:
                self.rounds("endPhaseEarly", task, number, phase)
                continue
            if not self.views.read(bool, "Rounds", "isDue", task):
                self.rpc("evm_increaseTime", PHASE_S + 1)
            self.rounds("advance", task)
        return number

    def submit_phase(self, task: int, number: int, script: RoundScript) -> None:
        """Relay all node messages of the round's current phase in one batch."""
        view = self.view(task, number)
        match view.phase:
            case Phase.TRAINING:
                sealed = [each.proposal(view.parent_digest) for each in self.openings(task, number, script)]
                calls = [self.signed("propose", each) for each in sealed]
            case Phase.OPENING:
                openings = self.openings(task, number, script)
                calls = [
                    calldata("Rounds", "open", each) for each in openings if each.node not in script.unopened
                ]
            case Phase.COMMITTING:
                calls = [self.signed("commit", each.commit()) for each in self.reveals(task, number, script)]
            case Phase.REVEALING:
                reveals = self.reveals(task, number, script)
                calls = [
                    calldata("Rounds", "reveal", r) for r in reveals if r.node not in script.hiding_voters
                ]
            case _:
                calls = [self.signed("attest", each) for each in self._attestations(task, number, script)]
        self.rounds("relay", calls)

    def signed(self, function: str, message: Proposal | Commit | Attestation) -> bytes:
        """Return the calldata that submits a message with its node's signature."""
        signature = message.sign(self.deployment.rounds_domain, self.signing_keys[message.node])
        return calldata("Rounds", function, message, signature)

    def openings(self, task: int, number: int, script: RoundScript) -> list[Opening]:
        """Return the participating proposers' openings, and store their artifacts."""
        view = self.view(task, number)
        # In a task that is weighted by size, each network states the first bytes of its address.
        header_bytes = get_proposal_format(self.specs[task]).header_bytes
        return [
            Opening(
                node=node,
                task=task,
                round=number,
                context=view.context,
                adapter_digest=self.store(
                    f"no adapter of {node}".encode()
                    if node in script.broken
                    else bytes.fromhex(node[2:6]).ljust(8, b"\0")[:header_bytes]
                    + adapter_file(int(node, 16), number)
                ),
                report_digest=self.store(f"report of {node} for {task}/{number}".encode()),
            )
            for node in view.proposers
            if node not in script.silent_proposers
        ]

    def reveals(self, task: int, number: int, script: RoundScript) -> list[Reveal]:
        """Return the participating voters' reveals."""
        view = self.view(task, number)
        bad = dict.fromkeys(script.broken, BROKEN_SCORE) | dict.fromkeys(script.harmful, -5_000_000)
        return [
            Reveal(
                node=voter,
                task=task,
                round=number,
                context=view.context,
                scores_micronats=tuple(
                    bad.get(proposal.node, 20_000 + 2_000 * place + int(voter, 16) % 1_000)
                    for place, proposal in enumerate(view.proposals)
                ),
                salt="0x" + keccak(text=f"salt of {voter} in {task}/{number}").hex(),
            )
            for voter in view.voters
            if voter not in script.silent_voters
        ]

    def _attestations(self, task: int, number: int, script: RoundScript) -> list[Attestation]:
        view = self.view(task, number)
        aggregate = self.store(self.aggregate_of_accepted(task, number))
        return [
            Attestation(
                node=voter,
                task=task,
                round=number,
                context=view.context,
                aggregate_digest=script.attested.get(voter, aggregate),
                score_micronats=-50_000 if voter in script.objecting else 50_000,
            )
            for voter in view.voters
            if voter not in script.silent_attesters
        ]

    def aggregate_of_accepted(
        self, task: int, number: int, instead: Mapping[str, str] | None = None
    ) -> bytes:
        """Return the aggregate of the accepted adapters; ``instead`` substitutes digests."""
        view = self.view(task, number)
        spec = self.specs[task]
        accepted = [p for p in view.proposals if p.standing is Standing.ACCEPTED]
        digests = {p.node: (instead or {}).get(p.adapter_digest, p.adapter_digest) for p in accepted}
        files = {digest: self.path(digest).read_bytes() for digest in digests.values()}
        weights = weigh_proposals(spec, files, lambda digest, size: files[digest][:size])
        parent = read_parent(spec, view.parent_digest, self.path(view.parent_digest).read_bytes())
        contributions = [
            Contribution(node, digest, decode_proposal(spec, parent.adapter, files[digest]), weights[digest])
            for node, digest in digests.items()
        ]
        return bytes(next_parent(spec, parent, contributions).data)

    # --- artifacts

    def store(self, data: bytes) -> str:
        """Put an artifact into the folder and return its digest."""
        digest = sha256_digest(data)
        self.path(digest).parent.mkdir(exist_ok=True)
        self.path(digest).write_bytes(data)
        return digest

    def path(self, digest: str) -> Path:
        """The file of an artifact."""
        return self.artifacts / digest[2:4] / digest[2:]

    # --- steps

    def _next(self, contract: abi.ContractName, node: str) -> dict[str, Any]:
        nonce = self.views.read(int, contract, "nonces", node)
        return {"node": node, "nonce": nonce, "expiry_unix_s": NO_EXPIRY_UNIX_S}

    def _call(self, address: str, data: bytes) -> bytes:
        return bytes.fromhex(self.rpc("eth_call", {"to": address, "data": "0x" + data.hex()}, "latest")[2:])

    def _deploy(self, members: list[str], collateral: int | None) -> Deployment:
        self.rpc("anvil_setBalance", FUNDER, hex(10**21))
        first_block = self.block() + 1
        council = self._create(abi.load("Council"), members, 2)
        registry = self._create(abi.load("Registry"), council, RELAYER)
        randomness = self._create(abi.load("BlockhashRandomness"))
        settlement = self._create(abi.load("Settlement"))
        linked = abi.load("Rounds").link({"Settlement": settlement})
        nonce = int(self.rpc("eth_getTransactionCount", RELAYER, "latest"), 16)
        rounds_to_be = str(get_create_address(to_checksum_address(RELAYER), Nonce(nonce + 1)))
        tasks = self._create(abi.load("Tasks"), registry, rounds_to_be, 600)
        rounds = self._create(linked, registry, tasks, randomness)
        treasury = None
        if collateral is not None:
            token = self._create(abi.load("TestToken"), RELAYER)
            treasury = self._create(abi.load("Treasury"), rounds, token, collateral)
            self.transact(RELAYER, token, calldata("TestToken", "transfer", FUNDER, 10**6 * TOKEN))
            for account in (RELAYER, FUNDER):
                self.transact(account, token, calldata("TestToken", "approve", treasury, 10**6 * TOKEN))
        return Deployment(
            contract_version=CONTRACT_VERSION,
            chain_id=int(self.rpc("eth_chainId"), 16),
            council=council,
            registry=registry,
            tasks=tasks,
            rounds=rounds,
            lens=self._create(abi.load("Lens"), rounds),
            anchors=self._create(abi.load("Anchors")),
            settlement=settlement,
            randomness=randomness,
            treasury=treasury,
            block=first_block,
        )

    def _create(self, artifact: abi.ContractArtifact, *arguments: object) -> str:
        data = bytes.fromhex(artifact.bytecode[2:])
        constructor = next((entry for entry in artifact.abi if entry["type"] == "constructor"), None)
        if constructor is not None:
            data += encode([collapse_if_tuple(each) for each in constructor["inputs"]], arguments)
        receipt = self.transact(RELAYER, None, data)
        return str(to_checksum_address(receipt["contractAddress"]))

    def transact(self, sender: str, to: str | None, data: bytes) -> Any:
        """Send a transaction that must succeed, and return its receipt."""
        transaction = {"from": sender, "gas": hex(_GAS), "data": "0x" + data.hex()}
        if to is not None:
            transaction["to"] = to
        transaction_hash = self.rpc("eth_sendTransaction", transaction)
        give_up = time.monotonic() + MINED_TIMEOUT_S
        while (receipt := self.rpc("eth_getTransactionReceipt", transaction_hash)) is None:
            assert time.monotonic() < give_up, "the transaction is not mined"
        assert receipt["status"] == "0x1", f"{sender} was refused: 0x{data[:4].hex()} to {to}"
        return receipt
