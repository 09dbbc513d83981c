"""The protocol's EIP-712 messages, mirroring the structs in ``evm/src/Messages.sol``.

Field order and types define the wire format; a test checks them against Solidity's type hashes. Times are
Unix seconds. Scores are micronats (millionths of a nat) per target token.
"""

from dataclasses import dataclass
from functools import cache, lru_cache
from typing import Annotated, ClassVar, Literal, Self

from eth_utils.address import is_address, to_checksum_address
from eth_utils.crypto import keccak
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    StringConstraints,
    ValidationError,
    WithJsonSchema,
)

from contracts.digests import Digest, format_digest
from contracts.errors import InvalidMessageError
from contracts.names import DisplayName
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.protocol.codec import abi_encode
from contracts.protocol.signatures import (
    StructMember,
    bind_members,
    sign,
    struct_hash,
    typed_digest,
)
from contracts.sanitize import describe_validation_error

SCORE_LIMIT_MICRONATS = 8_000_000
"""Scores are clipped to ±8 nats."""
BROKEN_SCORE = -(2**31)
"""Sentinel score: the file matches its digest, but is malformed or exceeds the magnitude limit."""
UNAVAILABLE_SCORE = BROKEN_SCORE + 1
"""Sentinel score: the voter could not fetch an adapter that matches the digest."""
MAX_REPORT_BYTES = 1 << 20
MAX_PROPOSERS = 16
ZERO_ADDRESS = "0x" + "00" * 20
_NAME, _VERSION = "Collegium", str(CONTRACT_VERSION)


# Cached: a checksum needs a Keccak hash, and the same addresses recur in every round.
@lru_cache(maxsize=4096)
def _checksum_address(text: str) -> str:
    if not is_address(text):
        raise ValueError("not an EVM address")
    return to_checksum_address(text)


def _score_in_range(score: int) -> int:
    if score not in (BROKEN_SCORE, UNAVAILABLE_SCORE) and abs(score) > SCORE_LIMIT_MICRONATS:
        raise ValueError(f"a score must be within ±{SCORE_LIMIT_MICRONATS} micronats or be a sentinel")
    return score


Address = Annotated[
    str,
    AfterValidator(_checksum_address),
    WithJsonSchema({"type": "string", "pattern": "^0x[0-9a-fA-F]{40}$"}),
]
Score = Annotated[int, AfterValidator(_score_in_range)]
TaskNumber = Annotated[int, Field(ge=1, lt=1 << 64)]
RoundNumber = Annotated[int, Field(ge=1, lt=1 << 32)]
Context = Annotated[str, StringConstraints(pattern=r"^0x[0-9a-f]{32}$")]
GroupNumber = Annotated[int, Field(ge=1, lt=1 << 64)]
Nonce = Annotated[int, Field(ge=0, lt=1 << 256)]
ChainSeconds = Annotated[int, Field(ge=0, lt=1 << 64)]
FlowerKey = Annotated[
    str, StringConstraints(pattern=r"^ecdsa-sha2-nistp(256|384|521) [A-Za-z0-9+/]{40,400}={0,2}$")
]
Signature = Annotated[str, StringConstraints(pattern=r"^0x([0-9a-f]{2}){65,1024}$")]


@dataclass(frozen=True)
class Domain:
    """An EIP-712 domain with the name ``Collegium`` and version ``2``, for one contract on one chain."""

    chain_id: int
    verifying_contract: str

    @property
    def members(self) -> list[StructMember]:
        """The members of the ``EIP712Domain`` struct."""
        declaration = "string name,string version,uint256 chainId,address verifyingContract"
        return bind_members(declaration, [_NAME, _VERSION, self.chain_id, self.verifying_contract])

    @property
    def separator(self) -> bytes:
        """The EIP-712 domain separator."""
        return _hash_domain(self)


@cache
def _hash_domain(domain: Domain) -> bytes:
    return struct_hash("EIP712Domain", domain.members)


class _Message(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    node: Address

    @classmethod
    def parse(cls, fields: object) -> Self:
        """Validate a message from a JSON-like object.

        Raises:
            InvalidMessageError: A field is missing, unknown or out of range. The error names it.
        """
        try:
            return cls.model_validate(fields)
        except ValidationError as error:
            raise InvalidMessageError(f"{cls.__name__.lower()}.{describe_validation_error(error)}") from error


class SignedMessage(_Message):
    """Base class for messages that are signed as EIP-712 typed data."""

    STRUCT: ClassVar[str]
    """The Solidity struct's members as in its EIP-712 type, in the order of the model's fields."""

    def digest(self, domain: Domain) -> bytes:
        """Return the EIP-712 digest to sign."""
        members = bind_members(self.STRUCT, [getattr(self, name) for name in type(self).model_fields])
        return typed_digest(domain.separator, struct_hash(type(self).__name__, members))

    def sign(self, domain: Domain, private_key: str | bytes) -> str:
        """Sign the message and return the 65-byte signature as ``0x`` hex."""
        return sign(self.digest(domain), private_key)


class Approval(SignedMessage):
    """A node's consent to a task's terms (including the spec) under its own policy. Sent to ``Tasks``."""

    STRUCT = "address node,uint64 task,bytes32 termsDigest,bytes32 policyDigest,uint256 nonce,uint64 expiry"

    task: TaskNumber
    terms_digest: Digest
    policy_digest: Digest
    nonce: Nonce
    expiry_unix_s: ChainSeconds


class Revocation(SignedMessage):
    """Withdraws a node's approval of a task, from the next round on. Sent to ``Tasks``."""

    STRUCT = "address node,uint64 task,uint256 nonce,uint64 expiry"

    task: TaskNumber
    nonce: Nonce
    expiry_unix_s: ChainSeconds


class Rotation(SignedMessage):
    """Replaces a node's signing key; signed by the node's own account (registry)."""

    STRUCT = "address node,address signer,uint256 nonce,uint64 expiry"

    signer: Address
    nonce: Nonce
    expiry_unix_s: ChainSeconds


class GroupConsent(SignedMessage):
    """Lets the council admit ``member`` to a group, once, with the signing key ``signer``, until the expiry.

    Signed by the account of ``node``, the group's owner (registry).
    """

    STRUCT = "address node,uint64 group,address member,address signer,uint256 nonce,uint64 expiry"

    group: GroupNumber
    member: Address
    signer: Address
    nonce: Nonce
    expiry_unix_s: ChainSeconds


class PayeeChange(SignedMessage):
    """Directs a group's pay to ``payee``; signed by the account of ``node``, the group's owner (registry)."""

    STRUCT = "address node,uint64 group,address payee,uint256 nonce,uint64 expiry"

    group: GroupNumber
    payee: Address
    nonce: Nonce
    expiry_unix_s: ChainSeconds


class OwnerChange(SignedMessage):
    """Makes ``owner``, an admitted node of a group, its owner and payee.

    Signed by the account of ``node``, the group's current owner (registry).
    """

    STRUCT = "address node,uint64 group,address owner,uint256 nonce,uint64 expiry"

    group: GroupNumber
    owner: Address
    nonce: Nonce
    expiry_unix_s: ChainSeconds


class _InRound(_Message):
    """The fields that follow ``node`` in every message of a round."""

    task: TaskNumber
    round: RoundNumber
    context: Context


class Proposal(_InRound, SignedMessage):
    """A proposer's hash commitment (seal) to its adapter, which keeps others from copying it."""

    STRUCT = "address node,uint64 task,uint32 round,bytes16 context,bytes32 seal"

    seal: Digest


class Opening(_InRound):
    """Discloses the digests behind a seal. Unsigned, because the seal authenticates it."""

    adapter_digest: Digest
    report_digest: Digest

    def seal(self, parent_digest: str) -> str:
        """Return the hash with which a proposer commits to its adapter and report before disclosing them.

        It is ``keccak256(abi.encode(node, parentDigest, adapterDigest, reportDigest))``.
        """
        values = [self.node, parent_digest, self.adapter_digest, self.report_digest]
        return format_digest(keccak(abi_encode(["address", "bytes32", "bytes32", "bytes32"], values)))

    def proposal(self, parent_digest: str) -> Proposal:
        """Build the unsigned message that commits a proposer to its adapter and report by a hash alone.

        Args:
            parent_digest: The adapter that the round started from, which the hash includes.
        """
        return Proposal(**self.model_dump(include=set(_InRound.model_fields)), seal=self.seal(parent_digest))


class Commit(_InRound, SignedMessage):
    """A voter's hash commitment to scores that it reveals later."""

    STRUCT = "address node,uint64 task,uint32 round,bytes16 context,bytes32 commitment"

    commitment: Digest


class Reveal(_InRound):
    """Discloses a voter's scores, one per opened proposal. Unsigned: the commitment authenticates it."""

    scores_micronats: Annotated[tuple[Score, ...], Field(max_length=MAX_PROPOSERS)]
    salt: Digest

    @property
    def commitment(self) -> str:
        """The salted hash of these scores, which a voter publishes in a `Commit` before disclosing them.

        It is keccak256(abi.encode(task, round, context, node, EIP-712 hash of scores, salt)).
        EIP-712 hashes an array as the keccak256 of its elements, each encoded to 32 bytes.
        `context` is the hash that ties a message to one round, to prevent replay.
        """
        scores = keccak(abi_encode(["int32"] * len(self.scores_micronats), self.scores_micronats))
        types = ["uint64", "uint32", "bytes16", "address", "bytes32", "bytes32"]
        values = [self.task, self.round, self.context, self.node, scores, self.salt]
        return format_digest(keccak(abi_encode(types, values)))

    def commit(self) -> Commit:
        """Build the unsigned message that a voter sends first, with only the salted hash of these scores."""
        return Commit(**self.model_dump(include=set(_InRound.model_fields)), commitment=self.commitment)


class Attestation(_InRound, SignedMessage):
    """A voter's statement of the aggregate's digest, and of loss(parent) − loss(aggregate) on its data."""

    STRUCT = "address node,uint64 task,uint32 round,bytes16 context,bytes32 aggregateDigest,int32 score"

    aggregate_digest: Digest
    score_micronats: Annotated[int, Field(ge=-SCORE_LIMIT_MICRONATS, le=SCORE_LIMIT_MICRONATS)]


class Enrolment(SignedMessage):
    """A network's statement of its keys, in response to an invite. Signed by the node's own account.

    It uses the registry's EIP-712 domain, but only the hub verifies it. ``flower_key`` is the SuperNode's
    public key in OpenSSH format, without a comment. ``certificate`` is the SHA-256 of the NVFlare certificate
    in DER format.
    """

    STRUCT = "address node,address signer,string network,string flowerKey,bytes32 certificate,bytes32 invite"

    signer: Address
    network: DisplayName
    flower_key: FlowerKey | Literal[""]
    """Empty if the network has no SuperNode key yet."""
    certificate: Digest
    """Zeros if the network has no certificate yet."""
    invite: Digest
    """SHA-256 of the invite's secret text, which binds the statement to one invite."""

    def check_number(self, domain: Domain) -> str:
        """Return a fingerprint of a network's enrolment, for its operator and the hub's admin to compare.

        It has six groups of five digits (99 bits), so that it can be read out by phone.
        """
        digits = f"{int.from_bytes(self.digest(domain), 'big') % 10**30:030}"
        return " ".join(digits[start : start + 5] for start in range(0, 30, 5))
