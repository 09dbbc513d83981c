"""Governance actions: the contract calls that the council signs, and the file that collects signatures.

A ``GovernanceCall`` says what to do. A ``GovernanceAction`` adds the chain, target, salt and expiry, and is
what members sign. Its description is generated from the signed fields alone, so a file cannot describe one
thing and do another. This module does not read the chain; the caller must check who is a member.
"""

import secrets
from abc import abstractmethod
from typing import Annotated, Any, ClassVar, Literal, Self, get_args

from eth_abi.abi import decode
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, StringConstraints, ValidationError

from contracts.digests import Digest, format_digest
from contracts.errors import ProtocolError
from contracts.protocol import views
from contracts.protocol.abi import ContractName
from contracts.protocol.codec import DECODING_ERRORS, SolidityString, field_types, from_abi_value
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import Address, ChainSeconds, Domain, GroupNumber, RoundNumber, TaskNumber
from contracts.protocol.settlement import DEFAULT_WEIGHT_PERCENT, MAX_WEIGHT_PERCENT
from contracts.protocol.signatures import (
    StructMember,
    bind_members,
    derive_address,
    is_canonical,
    is_signed_by,
    sign,
    struct_hash,
    typed_digest,
)
from contracts.protocol.terms import DAY_S, Terms, format_unix_time
from contracts.sanitize import describe_validation_error, sanitize_line

MAX_MEMBERS = 16
MAX_VALIDITY_S = 30 * DAY_S
"""The contract rejects an action that expires further in the future than this."""

MAX_REASON_BYTES = 1_024

MemberSignature = Annotated[str, StringConstraints(pattern=r"^0x([0-9a-f]{2}){0,1024}$")]
"""A council member's signature. A contract wallet's (ERC-1271) may have any length, including zero."""


class InvalidGovernanceActionError(ProtocolError):
    """A governance action is malformed, expired or meant for a different deployment."""

    code = "invalid_governance_action"


class _Frozen(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True, defer_build=True)


class _Call(_Frozen):
    """A call that only the council may make. The class is named after its EIP-712 type and function."""

    CONTRACT: ClassVar[ContractName]
    PARAMETERS: ClassVar[str]
    """The parameters as written in the EIP-712 type string, in field order."""

    @abstractmethod
    def describe(self) -> tuple[str, ...]:
        """Describe the call in sentences. The first one works as a summary."""

    @classmethod
    def function(cls) -> str:
        """Return the name of the Solidity function."""
        return cls.__name__[0].lower() + cls.__name__[1:]

    @property
    def calldata(self) -> bytes:
        """The calldata that the council contract sends to the target."""
        return views.calldata(self.CONTRACT, self.function(), *self._arguments())

    def signed_values(self) -> list[object]:
        """Return the value of each entry of ``PARAMETERS``."""
        return self._arguments()

    def _arguments(self) -> list[object]:
        return [value for name, value in self if name != "kind"]


class Admit(_Call):
    """Admit a node."""

    CONTRACT = "Registry"
    PARAMETERS = "address node,address signer,uint64 group"

    kind: Literal["admit"] = "admit"
    node: Address
    signer: Address
    group: GroupNumber

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members which node they would admit, and under which owner."""
        return (
            f"Admit the node {self.node} to group {self.group}, with the signing key {self.signer}.",
            "A group's nodes share one seat. Its first node owns it; any other needs the owner's consent.",
        )


class Dismiss(_Call):
    """Dismiss a node."""

    CONTRACT = "Registry"
    PARAMETERS = "address node"

    kind: Literal["dismiss"] = "dismiss"
    node: Address

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members which node they would dismiss, and the consequences."""
        return (
            f"Dismiss the node {self.node}.",
            "It gets no seat in new rounds. It keeps its points and its collateral.",
            "If it is its group's owner or payee, the group's unclaimed pay is held until that changes.",
        )


class NameHelper(_Call):
    """Name the account that may request rounds and end phases early."""

    CONTRACT = "Registry"
    PARAMETERS = "address helper"

    kind: Literal["name_helper"] = "name_helper"
    helper: Address

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members what they would allow which account to do."""
        return (
            f"Make {self.helper} the helper, in place of the present one.",
            "It may request rounds, and end a phase without the networks that have not replied.",
        )


class SetPayWeight(_Call):
    """Set the weight by which a group shares a round's points with the other proposers."""

    CONTRACT = "Registry"
    PARAMETERS = "uint64 group,uint16 weightPercent"

    kind: Literal["set_pay_weight"] = "set_pay_weight"
    group: GroupNumber
    weight_percent: Annotated[int, Field(ge=1, le=MAX_WEIGHT_PERCENT)]

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members whose pay they would change, and how."""
        return (
            f"Set the pay weight of group {self.group} to {self.weight_percent} %.",
            f"The default is {DEFAULT_WEIGHT_PERCENT} %. In rounds that close from then on, the proposers "
            "share the points in proportion to their weights.",
        )


class CreateTask(_Call):
    """Create a task."""

    CONTRACT = "Tasks"
    PARAMETERS = Terms.STRUCT

    kind: Literal["create_task"] = "create_task"
    terms: Terms

    def signed_values(self) -> list[object]:
        """Return the values that council members sign: the task's terms, flattened for wallets to show."""
        return [value for _, value in self.terms]

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members the terms of the task that they would create."""
        return (f"Create a task with the terms {self.terms.digest}.", *self.terms.describe())


class Pause(_Call):
    """Pause a task."""

    CONTRACT = "Tasks"
    PARAMETERS = "uint64 task"

    kind: Literal["pause"] = "pause"
    task: TaskNumber

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members which task they would pause, and the consequences."""
        return (f"Pause task {self.task}.", "An open round is aborted, and nobody is at fault for it.")


class Unpause(_Call):
    """Resume a paused task."""

    CONTRACT = "Tasks"
    PARAMETERS = "uint64 task"

    kind: Literal["unpause"] = "unpause"
    task: TaskNumber

    def describe(self) -> tuple[str, ...]:
        """Return a sentence that tells council members which task they would resume."""
        return (f"Resume the paused task {self.task}.",)


class Cancel(_Call):
    """End a task early."""

    CONTRACT = "Tasks"
    PARAMETERS = "uint64 task"

    kind: Literal["cancel"] = "cancel"
    task: TaskNumber

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members which task they would cancel, and the consequences."""
        return (f"Cancel task {self.task}.", "An open round runs to completion. This cannot be undone.")


class VoidRound(_Call):
    """Take back the model and the points of a final or rejected round, and of all later ones."""

    CONTRACT = "Rounds"
    PARAMETERS = "uint64 task,uint32 round"

    kind: Literal["void_round"] = "void_round"
    task: TaskNumber
    round: RoundNumber

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members which rounds they would take back."""
        return (
            f"Void round {self.round} of task {self.task} and every later round.",
            "Their points are taken back, the model from before them is restored, and an open round is "
            "aborted. Faults stay. This cannot be undone.",
        )


def _limit_reason(reason: str) -> str:
    if not 1 <= len(reason.encode()) <= MAX_REASON_BYTES:
        raise ValueError(f"a reason has 1 to {MAX_REASON_BYTES} bytes")
    return reason


class WithholdPoints(_Call):
    """Withhold a group's past and future points in a task, or release them."""

    CONTRACT = "Rounds"
    PARAMETERS = "uint64 task,uint64 group,bool isWithheld,string reason"

    kind: Literal["withhold_points"] = "withhold_points"
    task: TaskNumber
    group: GroupNumber
    is_withheld: bool = True
    reason: Annotated[SolidityString, AfterValidator(_limit_reason)]

    def describe(self) -> tuple[str, ...]:
        """Return sentences that tell council members whose points they would withhold or release, and why."""
        return (
            f"{'Withhold' if self.is_withheld else 'Release'} the points of group {self.group} in task "
            f"{self.task}.",
            "Withheld points are not paid, and the funders get their value back. The council can change its "
            "mind until the appeal period after the task is over.",
            f"This reason will be public on chain: {sanitize_line(self.reason)}",
        )


class Waive(_Call):
    """Waive a fine, restoring the node's collateral."""

    CONTRACT = "Treasury"
    PARAMETERS = "uint64 task,uint32 round,address node"

    kind: Literal["waive"] = "waive"
    task: TaskNumber
    round: RoundNumber
    node: Address

    def describe(self) -> tuple[str, ...]:
        """Return a sentence that tells council members which node's fine they would waive."""
        return (f"Waive the fine of the node {self.node} for round {self.round} of task {self.task}.",)


class SetMember(_Call):
    """Add or remove a council member, and set the signature threshold."""

    CONTRACT = "Council"
    PARAMETERS = "address member,bool isMember,uint8 threshold"

    kind: Literal["set_member"] = "set_member"
    member: Address
    is_member: bool
    threshold: Annotated[int, Field(ge=1, le=MAX_MEMBERS)]

    def describe(self) -> tuple[str, ...]:
        """Return a sentence that tells council members whom they would add or remove, and the threshold."""
        change = f"Make {self.member} a member of" if self.is_member else f"Remove {self.member} from"
        return (f"{change} the council; from then on {self.threshold} of its members must sign an action.",)


GovernanceCall = (
    Admit
    | Dismiss
    | NameHelper
    | SetPayWeight
    | CreateTask
    | Pause
    | Unpause
    | Cancel
    | VoidRound
    | WithholdPoints
    | Waive
    | SetMember
)
CALL_TYPES: tuple[type[GovernanceCall], ...] = get_args(GovernanceCall)


def parse_call(kind: str, fields: dict[str, object]) -> GovernanceCall:
    """Build a governance call from its kind (such as ``admit``) and its fields.

    Raises:
        InvalidGovernanceActionError: The kind or a field is invalid. The message lists the valid ones.
    """
    by_kind = {each.model_fields["kind"].default: each for each in CALL_TYPES}
    if kind not in by_kind:
        raise InvalidGovernanceActionError(
            f"unknown kind of governance action; use one of {', '.join(by_kind)}"
        )
    try:
        return by_kind[kind].model_validate(fields)
    except ValidationError as error:
        names = ", ".join(name for name in by_kind[kind].model_fields if name != "kind")
        raise InvalidGovernanceActionError(
            f"{describe_validation_error(error)}; {kind} takes {names}"
        ) from error


def decode_call(calldata: bytes) -> GovernanceCall:
    """Decode calldata into the governance call that encodes to exactly these bytes.

    Raises:
        InvalidGovernanceActionError: The selector is unknown, or the arguments are malformed.
    """
    for kind in CALL_TYPES:
        selector, types, _ = views.load_function(kind.CONTRACT, kind.function())
        if selector == calldata[:4]:
            break
    else:
        raise InvalidGovernanceActionError(f"no governance action calls the function 0x{calldata[:4].hex()}")
    fields = [field for field in field_types(kind).items() if field[0] != "kind"]
    try:
        parts = zip(fields, decode(types, calldata[4:]), strict=True)
        call = kind.model_validate(
            {name: from_abi_value(field_type, part) for (name, field_type), part in parts}
        )
    except DECODING_ERRORS as error:
        raise InvalidGovernanceActionError(
            f"the calldata has invalid arguments for {kind.__name__}"
        ) from error
    if call.calldata != calldata:
        raise InvalidGovernanceActionError(f"the calldata has extra bytes after {kind.__name__}")
    return call


class GovernanceAction(_Frozen):
    """The message that council members sign. ``council`` is the multisig; it sends ``call`` to ``target``."""

    chain_id: Annotated[int, Field(ge=1, lt=1 << 256)]
    council: Address
    target: Address
    call: Annotated[GovernanceCall, Field(discriminator="kind")]
    salt: Digest
    expiry_unix_s: ChainSeconds

    @classmethod
    def draft(
        cls, call: GovernanceCall, deployment: Deployment, *, expiry_unix_s: int, salt: str | None = None
    ) -> Self:
        """Create an unsigned governance action, addressed to the deployment's contract that handles ``call``.

        Args:
            call: What the council should do.
            deployment: Provides the chain, the council and the target.
            expiry_unix_s: The last second at which the action can be executed.
            salt: 32 bytes that distinguish otherwise identical actions. Random by default.

        Raises:
            InvalidGovernanceActionError: The call needs a treasury that the deployment does not have, or a
                new task names another treasury.
        """
        return cls(
            chain_id=deployment.chain_id,
            council=deployment.council,
            target=_find_target(call, deployment),
            call=call,
            salt=salt or format_digest(secrets.token_bytes(32)),
            expiry_unix_s=expiry_unix_s,
        )

    def require_for(self, deployment: Deployment) -> None:
        """Check that the action is meant for ``deployment``, so that nobody signs for another consortium.

        Raises:
            InvalidGovernanceActionError: The chain, council, target contract or a new task's treasury
                differs.
        """
        for name, stated, expected in (
            ("chain", self.chain_id, deployment.chain_id),
            ("council", self.council, deployment.council),
            ("target", self.target, _find_target(self.call, deployment)),
        ):
            if stated != expected:
                raise InvalidGovernanceActionError(
                    f"the action's {name} is {stated}; in this deployment it is {expected}"
                )

    def require_current(self, now_unix_s: int) -> None:
        """Check that the contract would accept the action's expiry at ``now_unix_s``.

        Raises:
            InvalidGovernanceActionError: It has expired, or expires more than 30 days from now.
        """
        until, now = format_unix_time(self.expiry_unix_s), f"it is {format_unix_time(now_unix_s)} now"
        if self.expiry_unix_s < now_unix_s:
            raise InvalidGovernanceActionError(f"the action expired at {until}; {now}")
        if self.expiry_unix_s > now_unix_s + MAX_VALIDITY_S:
            raise InvalidGovernanceActionError(
                f"the action expires at {until}, more than 30 days ahead; {now}"
            )

    @property
    def digest(self) -> str:
        """The EIP-712 digest, which members sign and which identifies the action."""
        hashed = struct_hash(type(self.call).__name__, self._members())
        return format_digest(typed_digest(Domain(self.chain_id, self.council).separator, hashed))

    def typed_data(self) -> dict[str, Any]:
        """Return the JSON-serializable payload for a wallet's ``eth_signTypedData_v4``."""
        name = type(self.call).__name__
        structs = {"EIP712Domain": Domain(self.chain_id, self.council).members, name: self._members()}
        # Send large integers as strings: JavaScript would round them, and the wallet would sign other values.
        domain, message = (
            {
                key: str(value) if isinstance(value, int) and value >= 1 << 53 else value
                for _, key, value in each
            }
            for each in structs.values()
        )
        types = {
            struct: [{"name": key, "type": kind} for kind, key, _ in members]
            for struct, members in structs.items()
        }
        return {"types": types, "primaryType": name, "domain": domain, "message": message}

    def describe(self) -> tuple[str, ...]:
        """Describe the call, its target and its expiry in sentences, for review before signing."""
        return (
            *self.call.describe(),
            f"The council {self.council} on chain {self.chain_id} sends this to the contract {self.target}.",
            f"The action can be executed once, until {format_unix_time(self.expiry_unix_s)}.",
        )

    def _members(self) -> list[StructMember]:
        values = [*self.call.signed_values(), self.target, self.salt, self.expiry_unix_s]
        return bind_members(f"{self.call.PARAMETERS},address target,bytes32 salt,uint64 expiry", values)


def _find_target(call: GovernanceCall, deployment: Deployment) -> str:
    if isinstance(call, CreateTask) and call.terms.has_money and call.terms.gate != deployment.treasury:
        raise InvalidGovernanceActionError(
            f"the task's gate {call.terms.gate} is not this deployment's treasury"
        )
    if call.CONTRACT not in deployment.addresses:
        raise InvalidGovernanceActionError("this deployment has no treasury, so there are no fines")
    return deployment.addresses[call.CONTRACT]


class GovernanceActionFile(_Frozen):
    """A governance action with the signatures collected so far, by member. They are not verified."""

    model_config = ConfigDict(defer_build=False)  # FastAPI warns about deferred body models.

    action: GovernanceAction
    signatures: Annotated[dict[Address, MemberSignature], Field(max_length=MAX_MEMBERS)] = {}

    @classmethod
    def parse(cls, data: bytes | str) -> Self:
        """Parse an action file from JSON.

        Raises:
            InvalidGovernanceActionError: The file is malformed. The message names the field.
        """
        try:
            return cls.model_validate_json(data)
        except ValidationError as error:
            raise InvalidGovernanceActionError(
                f"invalid governance action file: {describe_validation_error(error, 'the file')}"
            ) from error

    def to_json(self) -> bytes:
        """Serialize as indented JSON with a trailing newline."""
        return (self.model_dump_json(indent=2) + "\n").encode()

    def with_signature(self, member: str, signature: str) -> Self:
        """Return a copy with ``member``'s signature added or replaced.

        Raises:
            InvalidGovernanceActionError: The signature is malformed, or there are too many.
        """
        try:
            return type(self)(action=self.action, signatures=self.signatures | {member: signature})
        except ValidationError as error:
            raise InvalidGovernanceActionError(describe_validation_error(error)) from error

    def signed(self, private_key: str | bytes) -> Self:
        """Return a copy that is also signed with ``private_key``.

        Raises:
            ValueError: The key is invalid.
        """
        signature = sign(bytes.fromhex(self.action.digest[2:]), private_key)
        return self.with_signature(derive_address(private_key), signature)

    def is_signed_by_key(self, member: str) -> bool:
        """Return whether ``member`` has a valid ECDSA signature. ERC-1271 ones need an on-chain check."""
        signature = self.signatures.get(member, "")
        return is_canonical(signature) and is_signed_by(member, self.action.digest, signature)

    @property
    def calldata(self) -> bytes:
        """Calldata for ``Council.execute`` with all signatures. One invalid signature makes it revert."""
        action, signers = self.action, sorted(self.signatures, key=str.lower)
        signatures = [self.signatures[signer] for signer in signers]
        values = [action.target, action.call.calldata, action.salt, action.expiry_unix_s, signers, signatures]
        return views.calldata("Council", "execute", *values)
