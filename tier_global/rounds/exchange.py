"""What the coordinator asks a node and what the node answers: typed, and free of Flower.

No file travels with them. The chain and the signed messages name files by their digests; a node fetches and
stores them at the hub, with the ``grant`` that comes with a question.
"""

from collections.abc import Mapping
from typing import Annotated, Literal

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, StringConstraints

from contracts.digests import Digest
from contracts.protocol.messages import (
    Address,
    Attestation,
    Commit,
    Opening,
    Proposal,
    Reveal,
    RoundNumber,
    Signature,
    TaskNumber,
)
from contracts.sanitize import sanitize_line

Code = Annotated[str, StringConstraints(pattern=r"^[a-z][a-z_]{0,63}$")]
ReasonText = Annotated[str, Field(max_length=500), AfterValidator(sanitize_line)]
"""For a person to read. They go into logs and onto pages."""
ByteCount = Annotated[int, Field(ge=0, le=1 << 50)]
Seconds = Annotated[Mapping[Code, Annotated[float, Field(allow_inf_nan=False)]], Field(max_length=32)]


class _Exchange(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    task: TaskNumber
    round: RoundNumber


class _WorkRequest(_Exchange):
    grant: Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9_\-]{1,200}$"), Field(repr=False)]
    """A token of the hub's for the round's files."""


class WorkReply(_Exchange):
    """An answer, and what the node says that it moved for it."""

    fetched_bytes: ByteCount = 0
    stored_bytes: ByteCount = 0


class IdentifyRequest(_Exchange):
    """Who are you? ``challenge`` is random, so that an answer cannot be a copy of an old one."""

    stage: Literal["identify"] = "identify"
    challenge: Digest


class TrainRequest(_WorkRequest):
    """Train one adapter from the parent."""

    stage: Literal["train"] = "train"


class OpenRequest(_WorkRequest):
    """Open the seal, for a hub that cannot."""

    stage: Literal["open"] = "open"


class CommitRequest(_WorkRequest):
    """Score the round's proposals."""

    stage: Literal["commit"] = "commit"


class RevealRequest(_Exchange):
    """Open the commitment."""

    stage: Literal["reveal"] = "reveal"


class AttestRequest(_WorkRequest):
    """Attest the aggregate."""

    stage: Literal["attest"] = "attest"


class IdentifyReply(_Exchange):
    """The node's account, and its signing key's signature of ``build_identity_text``."""

    stage: Literal["identify"] = "identify"
    node: Address
    signature: Signature


class TrainReply(WorkReply):
    """One signed seal, whose files are stored; they and its opening are for the hub alone in Training."""

    stage: Literal["train"] = "train"
    proposal: Proposal
    signature: Signature
    opening: Opening
    seconds: Seconds


class OpenReply(WorkReply):
    """What is behind a seal; its files are stored."""

    stage: Literal["open"] = "open"
    opening: Opening


class CommitReply(WorkReply):
    """A signed commitment to scores."""

    stage: Literal["commit"] = "commit"
    commit: Commit
    signature: Signature
    seconds: Seconds


class RevealReply(_Exchange):
    """The scores behind the commitment."""

    stage: Literal["reveal"] = "reveal"
    reveal: Reveal


class AttestReply(WorkReply):
    """A signed attestation of the aggregate."""

    stage: Literal["attest"] = "attest"
    attestation: Attestation
    signature: Signature
    seconds: Seconds


class RefusalReply(_Exchange):
    """The node did not do what it was asked, and why."""

    stage: Literal["refusal"] = "refusal"
    code: Code
    reason: ReasonText


WorkRequest = TrainRequest | OpenRequest | CommitRequest | AttestRequest
Request = Annotated[
    IdentifyRequest | TrainRequest | OpenRequest | CommitRequest | RevealRequest | AttestRequest,
    Field(discriminator="stage"),
]
Reply = Annotated[
    IdentifyReply | TrainReply | OpenReply | CommitReply | RevealReply | AttestReply | RefusalReply,
    Field(discriminator="stage"),
]


def get_sender(reply: Reply) -> str | None:
    """The node that a reply says it is from, None of a refusal."""
    match reply:
        case IdentifyReply(node=node):
            return node
        case TrainReply(proposal=message):
            return message.node
        case OpenReply(opening=message):
            return message.node
        case CommitReply(commit=message):
            return message.node
        case RevealReply(reveal=message):
            return message.node
        case AttestReply(attestation=message):
            return message.node
    return None


def build_identity_text(chain_id: int, node: str, task: int, round_number: int, challenge: str) -> str:
    """What a node signs (EIP-191) to say who it is in one round of one chain."""
    place = f"round {round_number} of task {task} on chain {chain_id}"
    return f"Collegium: node {node} answers {challenge} in {place}"
