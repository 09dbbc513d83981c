"""The scripted consortium on a real chain: contracts, a council, and nodes that play rounds.

Example:
    consortium = ChainConsortium.deploy(anvil, tmp_path)
    task = consortium.create_task(rounds=2)
    consortium.play_round(task)
    consortium.play_round(task, RoundScript(silent_voters=consortium.addresses[:1]))

It signs its own transactions and lets the contracts decide every outcome. So a history that it plays owes
nothing to the verifier, the indexer or the transaction lane, which are tested against it.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, Self

from eth_utils.crypto import keccak

from collegium.common.chain.safe_web3 import Account
from collegium.common.system.files import write_private
from contracts.digests import sha256_digest
from contracts.protocol import abi
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import (
    Admit,
    CreateTask,
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
)
from contracts.protocol.messages import ZERO_ADDRESS, GroupConsent, Revocation, Rotation
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import GRACE_PERIOD_S
from contracts.protocol.signatures import derive_address, sign
from contracts.protocol.terms import DAY_S, Terms
from contracts.protocol.views import calldata
from contracts.task import TaskSpec
from orchestrator.chain.deploy import deploy
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.reader import RpcChainReader
from tests.chain.anvil import EXTERNAL_URL, RICH_KEYS, Anvil
from tests.chain.scripted_nodes import (
    HONEST,
    INITIAL_ADAPTER,
    NO_EXPIRY_UNIX_S,
    POLICY_DIGEST,
    ArtifactFolder,
    RoundScript,
    RoundState,
    ScriptedNode,
    ScriptedRound,
    build_spec,
    create_nodes,
    derive_key,
)
from tests.support.views import Views

TOKEN = 10**18
PAYER_KEY, RELAYER_KEY = RICH_KEYS
"""The payer deploys, holds the tokens and sends most transactions. The relayer is the hub's account."""
PAYER, RELAYER = map(derive_address, RICH_KEYS)
OUTSIDER_KEY = derive_key("outsider")
OUTSIDER = derive_address(OUTSIDER_KEY)
"""An account without a role, and without gas."""
COUNCIL_KEYS = tuple(derive_key(f"member {number}") for number in range(3))
MEMBERS = tuple(map(derive_address, COUNCIL_KEYS))
THRESHOLD = 2
COUNCIL_LINE = f"council {THRESHOLD} {' '.join(MEMBERS)}"
"""The line of a signers file that pins the founding council."""
PHASE_S = 60 if EXTERNAL_URL else 1_000
"""The longest phase. Their lengths differ, so that a test notices if two are confused."""
APPEAL_S = 2_000
DEFAULT_TERMS = Terms(
    spec_digest=sha256_digest(b"no spec"),
    initial_adapter_digest=sha256_digest(INITIAL_ADAPTER),
    rounds=3,
    proposers=5,
    voters=5,
    min_seats=2,
    tolerance_micronats=250_000,
    early_stopping_rounds=0,
    min_improvement_micronats=5_000,
    training_s=PHASE_S,
    committing_s=PHASE_S - 10,
    revealing_s=PHASE_S - 20,
    attesting_s=PHASE_S - 30,
    appeal_s=APPEAL_S,
    notice_s=APPEAL_S,
    enrolment_s=0,
    not_before_unix_s=0,
    gate=ZERO_ADDRESS,
)
_GAS_AND_FEES = {"gas": 12_000_000, "maxFeePerGas": 10**11, "maxPriorityFeePerGas": 10**9}
_RELAY_SKIPPED = "0x" + keccak(text="RelaySkipped(uint256,bytes32,bytes4)").hex()


def write_key(file: Path, key: str) -> Path:
    """Write a private key file and return its path."""
    write_private(file, key)
    return file


class ChainConsortium:
    """A deployment with its council, nodes and artifacts. Every transaction that it sends must succeed.

    Attributes:
        council: The keys that sign governance actions, by member.
        nodes: The scripted nodes by address, in the order of their admission.
        specs: The spec of each task that can be played.
    """

    def __init__(
        self, anvil: Anvil, folder: Path, deployment: Deployment, founders: Sequence[str] = COUNCIL_KEYS
    ) -> None:
        self.anvil, self.folder, self.deployment = anvil, folder, deployment
        self.artifacts = ArtifactFolder(folder / "artifacts")
        self.artifacts.folder.mkdir(exist_ok=True)
        self.views = Views(deployment, anvil.call)
        self.council = {derive_address(key): key for key in founders[:THRESHOLD]}
        self.nodes: dict[str, ScriptedNode] = {}
        self.specs: dict[int, TaskSpec] = {}

    @classmethod
    def deploy(
        cls,
        anvil: Anvil,
        folder: Path,
        *,
        groups: Iterable[int] = (1, 2, 3),
        collateral: int | None = None,
        founders: Sequence[str] = COUNCIL_KEYS,
    ) -> Self:
        """Deploy the contracts and admit a node for each entry of `groups`. `collateral` adds a treasury."""
        deployment = deploy(
            anvil.rpc_url,
            PAYER_KEY,
            [derive_address(key) for key in founders],
            THRESHOLD,
            helper=RELAYER,
            min_phase_s=1,
            test_token_holder=None if collateral is None else PAYER,
            collateral=collateral or 0,
        )
        consortium = cls(anvil, folder, deployment, founders)
        consortium.add_nodes(create_nodes(groups))
        return consortium

    @property
    def addresses(self) -> list[str]:
        """The addresses of the scripted nodes."""
        return list(self.nodes)

    @cached_property
    def reader(self) -> RpcChainReader:
        """The hub's reader of this deployment, for the tests of the hub."""
        return RpcChainReader(self.anvil.rpc_url, self.deployment)

    @cached_property
    def lane(self) -> RpcTransactionLane:
        """The hub's transaction lane, for the tests of the hub."""
        key_file = write_key(self.folder / "relayer", RELAYER_KEY)
        return RpcTransactionLane(self.anvil.rpc_url, self.deployment, key_file)

    @contextmanager
    def restored(self) -> Iterator[None]:
        """Return to this very block and to these keys on exit."""
        snapshot, keys = self.anvil.rpc("evm_snapshot"), (dict(self.nodes), dict(self.council))
        try:
            yield
        finally:
            self.anvil.rpc("evm_revert", snapshot)
            self.nodes, self.council = keys

    # --- transactions

    def transact(self, to: str, data: bytes, key: str = PAYER_KEY) -> Any:
        """Sign and send a transaction, and return its receipt."""
        rpc = self.anvil.rpc
        fields = {
            "chainId": self.deployment.chain_id,
            "nonce": int(rpc("eth_getTransactionCount", derive_address(key), "latest"), 16),
            "to": to,
            "data": data,
            **_GAS_AND_FEES,
        }
        raw = bytes(Account.sign_transaction(fields, key).raw_transaction)
        return self.anvil.wait_for_success(rpc("eth_sendRawTransaction", "0x" + raw.hex()))

    def send(
        self, contract: abi.ContractName, function: str, *arguments: object, key: str = PAYER_KEY
    ) -> Any:
        """Call a contract's function in a transaction, and return its receipt."""
        data = calldata(contract, function, *arguments)
        return self.transact(self.deployment.addresses[contract], data, key)

    # --- the council

    def sign_action(self, call: GovernanceCall, keys: Sequence[str] | None = None) -> GovernanceActionFile:
        """Return a new governance action that is valid for a day, signed by `council` or with `keys`."""
        now_unix_s = int(self.anvil.rpc("eth_getBlockByNumber", "latest", False)["timestamp"], 16)
        action = GovernanceAction.draft(call, self.deployment, expiry_unix_s=now_unix_s + DAY_S)
        signers = self.council if keys is None else {derive_address(key): key for key in keys}
        signatures = {member: sign(bytes.fromhex(action.digest[2:]), key) for member, key in signers.items()}
        return GovernanceActionFile(action=action, signatures=signatures)

    def execute_action(self, call: GovernanceCall) -> None:
        """Sign and execute a governance action."""
        self.transact(self.deployment.council, self.sign_action(call).calldata)

    # --- nodes

    def add_nodes(self, nodes: Iterable[ScriptedNode]) -> None:
        """Admit scripted nodes."""
        for node in nodes:
            self.admit(node.address, node.group, node.signer)
            self.nodes[node.address] = node

    def admit(self, node: str, group: int, signer: str | None = None) -> None:
        """Admit any account, by default as its own signer. A scripted owner of the group consents first."""
        signer = signer or node
        if self.views.read(str, "Registry", "ownerOf", group) in self.nodes:
            self.send_as_owner("consent", GroupConsent, group, member=node, signer=signer)
        self.execute_action(Admit(node=node, signer=signer, group=group))

    def send_as_owner(self, function: str, kind: Any, group: int, /, **fields: str) -> None:
        """Send the registry a message that the group's owner signs."""
        owner = self.nodes[self.views.read(str, "Registry", "ownerOf", group)]
        message = kind(group=group, **fields, **self._header("Registry", owner.address))
        signature = message.sign(self.deployment.registry_domain, owner.account_key)
        self.send("Registry", function, message, signature)

    def rotate(self, node: str, signer: str | None = None) -> None:
        """Rotate a node to a new key, or to the wallet `signer` for which its key signs."""
        if signer is None:
            self.use_key(node, derive_key(self.nodes[node].key))
        rotation = Rotation(signer=signer or self.nodes[node].signer, **self._header("Registry", node))
        signature = rotation.sign(self.deployment.registry_domain, self.nodes[node].account_key)
        self.send("Registry", "rotate", rotation, signature)

    def use_key(self, node: str, key: str) -> None:
        """Make a node sign with another key, without telling the registry."""
        self.nodes[node] = replace(self.nodes[node], key=key)

    # --- tasks

    def draft_task(self, spec: TaskSpec, **terms: object) -> CreateTask:
        """Store a spec, and return the call that creates its task. The gate is the treasury, if any."""
        self.artifacts.store(INITIAL_ADAPTER)
        defaults = DEFAULT_TERMS.model_dump() | {
            "spec_digest": self.artifacts.store(spec.canonical_bytes()),
            "initial_adapter_digest": spec.initial_adapter_digest,
            "gate": self.deployment.treasury or ZERO_ADDRESS,
        }
        return CreateTask(terms=Terms.parse(defaults | terms))

    def create_task(
        self, spec: TaskSpec | None = None, *, pool: int = 0, is_approved: bool = True, **terms: object
    ) -> int:
        """Create a task and return its number.

        Args:
            spec: By default, one of `build_spec`.
            pool: The tokens to fund it with.
            is_approved: Whether every node approves it, and gets its collateral deposited if one is needed.
            **terms: Changes to `DEFAULT_TERMS`.
        """
        task = self.views.read(int, "Tasks", "taskCount") + 1
        self.specs[task] = spec or build_spec(f"scripted-{task}")
        self.execute_action(creation := self.draft_task(self.specs[task], **terms))
        if pool:
            self.fund(task, pool)
        for node in self.nodes if is_approved else ():
            self.approve(task, node)
            if creation.terms.has_money:
                self.deposit(task, node)
        return task

    def approve(self, task: int, node: str, policy_digest: str = POLICY_DIGEST) -> None:
        """Send a node's approval of a task."""
        terms, nonce = self.views.task(task).terms, self.views.read(int, "Tasks", "nonces", node)
        approval = self.nodes[node].sign_approval(self.deployment, task, terms.digest, nonce, policy_digest)
        self.transact(self.deployment.tasks, approval.calldata)

    def revoke(self, task: int, node: str) -> None:
        """Revoke a node's approval of a task."""
        message = Revocation(task=task, **self._header("Tasks", node))
        self.send(
            "Tasks", "revoke", message, message.sign(self.deployment.tasks_domain, self.nodes[node].key)
        )

    # --- money

    def fund(self, task: int, amount: int, key: str = PAYER_KEY) -> None:
        """Pay tokens into a task's pool."""
        self.send_to_token("approve", self.deployment.treasury, amount, key=key)
        self.send("Treasury", "fund", task, amount, key=key)

    def deposit(self, task: int, node: str) -> None:
        """Deposit a node's collateral, unless the treasury asks for none."""
        if collateral := self.views.read(int, "Treasury", "collateral"):
            self.send_to_token("approve", self.deployment.treasury, collateral)
            self.send("Treasury", "deposit", task, node)

    def send_to_token(self, function: str, *arguments: object, key: str = PAYER_KEY) -> None:
        """Call a function of the treasury's token."""
        token = self.views.read(str, "Treasury", "token")
        self.transact(token, calldata("TestToken", function, *arguments), key)

    # --- rounds

    def play_round(self, task: int, script: RoundScript = HONEST, *, until: Phase | None = None) -> int:
        """Play the task's open round, or else a new one, and return its number.

        It ends when the round closes or enters the phase `until`. Time passes where a node is silent.
        """
        view = self.views.task(task)
        number = (
            view.rounds_requested if view.rounds_requested > view.rounds_closed else self.open_round(task)
        )
        while not (state := self.views.round(task, number)).phase.closed and state.phase is not until:
            self._relay(self.script_round(task, number, script, state))
            if state.phase in script.ended_early:
                self.send("Rounds", "announceEarlyEnd", task, number, state.phase, key=RELAYER_KEY)
                self.anvil.pass_time(GRACE_PERIOD_S)
                self.send("Rounds", "endPhaseEarly", task, number, state.phase, key=RELAYER_KEY)
            else:
                self.close_phase(task)
        return number

    def request_round(self, task: int) -> int:
        """Request the task's next round and return its number."""
        self.send("Rounds", "requestRound", task, key=RELAYER_KEY)
        return self.views.task(task).rounds_requested

    def open_round(self, task: int) -> int:
        """Request the task's next round, draw it, and return its number."""
        number = self.request_round(task)
        self.anvil.mine()
        self.advance(task)
        return number

    def submit_phase(self, task: int, script: RoundScript = HONEST) -> None:
        """Relay the messages of the open round's current phase, and leave the phase open."""
        self._relay(self.script_round(task, self.views.task(task).rounds_requested, script))

    def close_phase(self, task: int) -> None:
        """Advance the open round, after its deadline if a message is missing."""
        if not self.reader.is_due(task):
            self.anvil.pass_time(PHASE_S + 1)
        self.advance(task)

    def advance(self, task: int) -> None:
        """Advance the open round, which must be due."""
        self.send("Rounds", "advance", task)

    def phase(self, task: int, number: int) -> Phase:
        """Return a round's phase."""
        return self.views.round(task, number).phase

    def script_round(
        self, task: int, number: int, script: RoundScript = HONEST, state: RoundState | None = None
    ) -> ScriptedRound:
        """Apply a script to a round, in the state that the chain has unless another is given."""
        state, spec = state or self.views.round(task, number), self.specs[task]
        return ScriptedRound(self.deployment, self.nodes, self.artifacts, spec, task, number, state, script)

    def _relay(self, scripted: ScriptedRound) -> None:
        calls = [scripted.build_submission(node).calldata for node in scripted.senders]
        logs = self.send("Rounds", "relay", calls)["logs"]
        reasons = [log["data"][:10] for log in logs if log["topics"][0] == _RELAY_SKIPPED]
        assert not reasons, f"messages of {scripted.state.phase.label} reverted with the errors {reasons}"

    def _header(self, contract: abi.ContractName, node: str) -> dict[str, Any]:
        nonce = self.views.read(int, contract, "nonces", node)
        return {"node": node, "nonce": nonce, "expiry_unix_s": NO_EXPIRY_UNIX_S}
