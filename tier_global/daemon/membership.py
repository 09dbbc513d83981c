"""A node's signed messages outside of rounds: enrolment, task approvals, key rotations and group changes.

The signing key signs approvals and revocations. The node's own account signs rotations, so its key does not
have to be on the node's machine.
"""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from eth_utils.address import is_checksum_address, is_checksum_formatted_address

from collegium.common.system.clock import Clock
from collegium.common.system.retry import call_with_retry
from contracts.digests import sha256_digest
from contracts.protocol.abi import ContractName
from contracts.protocol.invite import Invite
from contracts.protocol.messages import (
    Approval,
    Enrolment,
    GroupConsent,
    OwnerChange,
    PayeeChange,
    Revocation,
    Rotation,
    SignedMessage,
)
from contracts.protocol.network_policy import NetworkPolicy
from contracts.protocol.terms import DAY_S, Terms
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.probes import NO_SCORES_NOTICE
from tier_global.errors import ChainUnavailableError, NodeRefusalError, SetupError
from tier_global.flower.key import read_public_flower_key
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.factory import build_hub_transport, connect_chain, load_signing_key, read_deployment
from tier_global.node.transaction import CONFIRMATION_TIMEOUT_S, transact
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.checks import NodeChecks
from tier_global.rounds.hub_client import HttpHub, NodeMessage

GroupMessage = GroupConsent | PayeeChange | OwnerChange
_Message = TypeVar("_Message", bound=SignedMessage)
_FUNCTION: dict[type[SignedMessage], tuple[ContractName, str]] = {
    Approval: ("Tasks", "approve"),
    Revocation: ("Tasks", "revoke"),
    Rotation: ("Registry", "rotate"),
    GroupConsent: ("Registry", "consent"),
    PayeeChange: ("Registry", "changePayee"),
    OwnerChange: ("Registry", "changeOwner"),
}


@dataclass(frozen=True)
class TaskFunding:
    """A paid task's reward pool and required collateral, in base units of `token`, and the group's payee."""

    token: str
    pool: int
    collateral: int
    payee: str


@dataclass(frozen=True)
class TaskReview:
    """A task's on-chain terms and spec, as shown to the operator before approval."""

    task: int
    name: str
    terms: Terms
    funding: TaskFunding | None
    spec: TaskSpec
    foreign_owner: str | None = None
    """The owner of the node's group, if that is another node."""

    def describe(self) -> str:
        """Format the task's purpose, terms and payments as text for the operator to read before approving it.

        Adds a warning if another account owns the node's group.
        """
        funding = self.funding
        sentences = self.terms.describe(f"{funding.collateral:,} base units" if funding else None)
        lines = [f"Task {self.task} ({self.name}), terms {self.terms.digest}:"]
        if self.spec.purpose is not None:
            lines.append(f"Purpose, as stated by its author: {sanitize_line(self.spec.purpose)}")
        lines += [f"{number:2}. {sentence}" for number, sentence in enumerate(sentences, start=1)]
        if not self.spec.has_scores:
            lines.append(f"Warning: {NO_SCORES_NOTICE}")
        if funding:
            lines += [
                f"The pool holds {funding.pool:,} base units of the token {funding.token}.",
                f"Your group's points are paid to {funding.payee}; collateral returns to the node's account.",
            ]
        if self.foreign_owner:
            lines.append(
                f"Warning: your group belongs to {self.foreign_owner}. You share a seat and points with it, "
                "and it decides who is paid. Approve only if that account is your organisation's."
            )
        return "\n".join(lines)


@dataclass(frozen=True)
class Group:
    """A group's state in the registry contract."""

    group: int
    owner: str
    payee: str
    is_pay_held: bool

    def describe(self) -> str:
        """Describe the node group's owner and payee, and any hold on its pay, as text for the terminal."""
        text = f"Group {self.group} is owned by {self.owner}, and its pay goes to {self.payee}."
        if self.is_pay_held:
            text += (
                " The pay is held because the owner or the payee is dismissed."
                " The owner releases it with `collegium node group --transfer` or `--payee`."
            )
        return text


class Member:
    """Signs a node's membership messages and gets them onto the chain.

    Every method may raise `SetupError`, `NodeRefusalError`, `ChainUnavailableError` or `HubError`.

    Args:
        config: The node's settings, which name its signing key.
        relayer: The hub, which relays messages, or the key of an account that pays to send them directly.
        ttl_s: The lifetime of a signed message.
    """

    def __init__(self, config: NodeConfig, relayer: HttpHub | SigningKey, ttl_s: int = DAY_S) -> None:
        self.config, self.relayer, self._ttl_s = config, relayer, ttl_s
        self.address, self.chain = config.address, connect_chain(config)

    def review_task(self, task: int, spec_file: Path | None) -> TaskReview:
        """Load a task's on-chain terms, spec and funding for review, and check that it can be approved.

        Signs and sends nothing.

        Args:
            task: The task ID.
            spec_file: A local copy of the spec. If None, it is fetched from the hub.

        Raises:
            NodeRefusalError: The task is over, the node is not admitted, the key is wrong, a contract other
                than the treasury controls who may take part, or the spec does not match the terms.
            InvalidTaskSpecError: The spec cannot be parsed.
            SetupError: There is neither a hub nor `spec_file`.
            OSError: `spec_file` cannot be read.
        """
        state = self.chain.task(task)
        if state.is_over:
            raise NodeRefusalError("task_over", f"task {task} is over: it will have no more rounds")
        self._load_registered_key()
        node, terms, funding = self.chain.node(self.address), state.terms, None
        if not node.admitted:
            raise NodeRefusalError("not_admitted", f"{self.address} is dismissed")
        if terms.has_money:
            if terms.gate != self.chain.deployment.treasury:
                raise NodeRefusalError(
                    "foreign_gate",
                    f"the contract {terms.gate} decides who has a seat in task {task}, "
                    "but it is not the treasury in your deployment file",
                )
            funding = TaskFunding(
                token=self.chain.read(str, "Treasury", "token"),
                pool=self.chain.read(int, "Treasury", "fundedOf", task),
                collateral=self.chain.read(int, "Treasury", "collateral"),
                payee=self.chain.read(str, "Registry", "payeeOf", node.group),
            )
        spec = TaskSpec.parse(self._spec_bytes(terms.spec_digest, spec_file))
        if spec.initial_adapter_digest != terms.initial_adapter_digest:
            raise NodeRefusalError(
                "wrong_parent", f"task {task} has different initial adapters on chain and in its spec"
            )
        owner = self.chain.read(str, "Registry", "ownerOf", node.group)
        return TaskReview(
            task, sanitize_line(spec.name), terms, funding, spec, None if owner == self.address else owner
        )

    def approve(self, review: TaskReview, policy: NetworkPolicy) -> Approval:
        """Sign the node's agreement to take part in a task on the reviewed terms, submit it and return it.

        If it goes through the hub, this does not wait until it is on chain. A direct transaction is waited
        for.

        Args:
            review: The task as it was shown to the operator.
            policy: The digests of the hospitals' policies, to which the approval is bound.
        """
        fields = {"task": review.task, "terms_digest": review.terms.digest, "policy_digest": policy.digest}
        return self._submit(Approval, self.address, self._load_registered_key(), fields)

    def wait_for_approval(self, task: int) -> None:
        """Wait until the node's approval is on chain. Raises `ChainUnavailableError` if it is late."""
        self._wait_for_chain("approval", lambda: self.address in self.chain.task(task).approved)

    def revoke(self, task: int) -> Revocation:
        """Sign and submit a revocation of the node's approval of a task, and return it once it is on chain.

        Raises:
            NodeRefusalError: The node has not approved the task, or its key is not the signing key on chain.
            ChainUnavailableError: The revocation did not appear on chain in time.
        """
        if self.address not in self.chain.task(task).approved:
            raise NodeRefusalError(
                "not_approved",
                f"{self.address} has signed no approval of task {task}; `collegium node refuse` keeps it so",
            )
        # The running node may not have seen its approval on chain yet, and would sign another.
        Decisions(self.config.file).mark_signed(task)
        revocation = self._submit(Revocation, self.address, self._load_registered_key(), {"task": task})
        self._wait_for_chain("revocation", lambda: self.address not in self.chain.task(task).approved)
        return revocation

    def leave(self) -> list[int]:
        """Withdraw the node from all unfinished tasks by revoking its approvals, and return the task IDs.

        A task that the operator has approved, but the node has not signed yet, is refused.

        Raises:
            NodeRefusalError: The node is a proposer or voter in an open round; nothing was revoked.
        """
        numbers = range(1, self.chain.read(int, "Tasks", "taskCount") + 1)
        tasks = {number: self.chain.task(number) for number in numbers}
        approved = [n for n, task in tasks.items() if self.address in task.approved and not task.is_over]
        for number in approved:
            if tasks[number].rounds_requested > tasks[number].rounds_closed:
                state = self.chain.round(number, tasks[number].rounds_requested)
                if self.address in (*state.proposers, *state.voters):
                    raise NodeRefusalError(
                        "has_a_seat",
                        f"the node has a seat in the open round of task {number}, and not replying can be a "
                        f"fault: leave after the round, or now with `collegium node revoke --task {number}`",
                    )
        decisions = Decisions(self.config.file)
        for number, task in tasks.items():
            if number not in approved and decisions.is_approved(number, task.terms.digest):
                decisions.write(number, "refused")
        for number in approved:
            self.revoke(number)
        return approved

    def rotate(self, signer: str, owner_key: SigningKey) -> Rotation:
        """Register a new signing key for the node, and return the signed change once it is on chain.

        Does not change the node's key file or settings.

        Args:
            signer: Address of the new signing key.
            owner_key: The key of the node's own account.

        Raises:
            NodeRefusalError: `owner_key` is not the node's account, or `signer` is its signing key already.
            ChainUnavailableError: The change did not appear on chain in time.
        """
        _require_own_account(self.config, owner_key)
        if self.chain.node(self.address).signer == signer:
            raise NodeRefusalError("same_key", f"{signer} is already this node's signing key")
        rotation = self._submit(Rotation, self.address, owner_key, {"signer": signer})
        self._wait_for_chain("rotation", lambda: self.chain.node(self.address).signer == signer)
        return rotation

    def change_group(
        self, kind: type[GroupMessage], addresses: Mapping[str, str], owner_key: SigningKey
    ) -> Group:
        """Send a message as the owner of the node's group, and return the group's new state.

        The relayer must be a paying account, so that this also works if the owner has been dismissed.
        """
        for address in addresses.values():
            # Pay that is sent to a mistyped address is lost.
            if is_checksum_formatted_address(address) and not is_checksum_address(address):
                raise NodeRefusalError(
                    "bad_checksum", f"{address} has a wrong checksum; check it for a typing error"
                )
        group = read_group(self.chain, self.address)
        if owner_key.address != group.owner:
            raise NodeRefusalError(
                "not_owner",
                f"group {group.group} is owned by {group.owner}, but the key is that of {owner_key.address}; "
                "pass the key of the owner's account with --owner-key-file",
            )
        self._submit(kind, group.owner, owner_key, {"group": group.group, **addresses})
        return read_group(self.chain, self.address)

    def _spec_bytes(self, digest: str, file: Path | None) -> bytes:
        if file is None:
            if not isinstance(self.relayer, HttpHub):
                raise SetupError(f"without the hub, pass the spec {digest} with --spec")
            return self.relayer.spec_bytes(digest)
        data = file.read_bytes()
        if sha256_digest(data) != digest:
            raise NodeRefusalError("wrong_spec", f"{file} is not the spec {digest} that the terms name")
        return data

    def _load_registered_key(self) -> SigningKey:
        key = load_signing_key(self.config)
        NodeChecks(self.address, self.chain, Clock()).require_signing_key(key.address)
        return key

    def _submit(
        self, kind: type[_Message], account: str, key: SigningKey, fields: Mapping[str, object]
    ) -> _Message:
        """Build a message with the account's next nonce, sign it, and send it through the relayer."""
        deployment = self.chain.deployment
        contract, function = _FUNCTION[kind]
        nonce, expiry_unix_s = (
            self.chain.read(int, contract, "nonces", account),
            int(time.time()) + self._ttl_s,
        )
        message = kind.parse({"node": account, "nonce": nonce, "expiry_unix_s": expiry_unix_s, **fields})
        domain = deployment.tasks_domain if contract == "Tasks" else deployment.registry_domain
        signature = message.sign(domain, key.reveal())
        if isinstance(self.relayer, HttpHub):
            assert isinstance(message, NodeMessage), "the hub relays no group changes"
            self.relayer.submit(message, signature)
        else:
            transact(self.chain, self.relayer, contract, function, message, signature)
        return message

    def _wait_for_chain(self, kind: str, is_on_chain: Callable[[], bool]) -> None:
        """Poll until `is_on_chain()`, because the hub could accept a message and never relay it."""

        def require_on_chain() -> None:
            if not is_on_chain():
                raise ChainUnavailableError(
                    f"the {kind} is not on chain after {CONFIRMATION_TIMEOUT_S:.0f} s, so it has no effect "
                    "yet; run this again with --payer-key-file to bypass the hub"
                )

        call_with_retry(require_on_chain, ChainUnavailableError, CONFIRMATION_TIMEOUT_S)


def read_group(chain: JsonRpcChainView, node: str) -> Group:
    """Read the state of a node's group. Raises `NodeRefusalError` if the node was never admitted."""
    group = chain.node(node).group
    if group == 0:
        raise NodeRefusalError(
            "not_admitted", f"{node} has no group yet; wait until the council has admitted it"
        )
    return Group(
        group=group,
        owner=chain.read(str, "Registry", "ownerOf", group),
        payee=chain.read(str, "Registry", "payeeOf", group),
        is_pay_held=chain.read(bool, "Registry", "isPayHeld", group),
    )


def _require_own_account(config: NodeConfig, key: SigningKey) -> None:
    """Raise `NodeRefusalError` unless this is the key of the account under which the node is admitted."""
    if key.address != config.address:
        raise NodeRefusalError(
            "wrong_key",
            f"this must be signed by the node's own account, {config.address}, but the key is "
            f"{key.address}'s; pass the account's key with --owner-key-file",
        )


def enrol(config: NodeConfig, invite: Invite, account: SigningKey, certificate: str) -> tuple[int, str]:
    """Ask to join the consortium: sign a statement of the node's public keys and submit it to the hub.

    Idempotent. The statement holds only addresses, the Flower public key and a certificate's fingerprint.

    Args:
        config: The node's settings.
        invite: The invite from the hub's admin.
        account: The key of the node's own account.
        certificate: Fingerprint of the NVFlare certificate of the network's server.

    Returns:
        The enrolment ID, and a check number for the statement, which the operator reads out to the hub's
        admin to prove that it arrived unchanged.

    Raises:
        NodeRefusalError: `account` is not the node's account.
        SetupError: A file that the settings name is missing or invalid.
        HubError: The hub is unreachable or rejects the statement.
    """
    _require_own_account(config, account)
    flower_key = b"" if config.flower_key_file is None else read_public_flower_key(config.flower_key_file)
    statement = Enrolment.parse(
        {
            "node": config.address,
            "signer": load_signing_key(config).address,
            "network": invite.network,
            "flower_key": flower_key.decode(),
            "certificate": certificate,
            "invite": sha256_digest(invite.secret.encode()),
        }
    )
    domain = read_deployment(config).registry_domain
    hub = HttpHub(config.hub_url, None, build_hub_transport(config))
    number = hub.enrol(invite.secret, statement, statement.sign(domain, account.reveal()))
    return number, statement.check_number(domain)
