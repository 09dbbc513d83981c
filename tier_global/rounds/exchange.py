"""The requests that the coordinator sends to nodes, and their replies, as pydantic models.

Messages carry no files. Files are identified by digest, and a node downloads and uploads them at the hub with
the ``grant`` token in the request.
"""

from collections.abc import Mapping
from typing import Annotated, Literal

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, StringConstraints

import collegium
from contracts.api.rounds import VoterMetric
from contracts.digests import Digest
from contracts.errors import InvalidMessageError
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
from contracts.versions import NODE_MESSAGES, Version

_Code = Annotated[str, StringConstraints(pattern=r"^[a-z][a-z_]{0,63}$")]
ReasonText = Annotated[str, Field(max_length=500), AfterValidator(sanitize_line)]
"""Human-readable text, sanitized because it appears in logs and on the dashboard."""
Seconds = Annotated[Mapping[_Code, Annotated[float, Field(allow_inf_nan=False)]], Field(max_length=32)]


class _Exchange(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    task: TaskNumber
    round: RoundNumber


class _WorkRequest(_Exchange):
    grant: Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9_\-]{1,200}$"), Field(repr=False)]
    """A token that gives access to the round's files at the hub."""
    hub_version: Version = Field(default_factory=lambda: NODE_MESSAGES.label(collegium.__version__))


class IdentifyRequest(_Exchange):
    """Request to prove the node's identity. The random ``challenge`` prevents replay."""

    stage: Literal["identify"] = "identify"
    challenge: Digest


class TrainRequest(_WorkRequest):
    """Request to train one adapter from the round's parent."""

    stage: Literal["train"] = "train"


class OpenRequest(_WorkRequest):
    """Request to open the node's sealed proposal, sent when the hub cannot open it."""

    stage: Literal["open"] = "open"


class CommitRequest(_WorkRequest):
    """Request to score the round's proposals and commit to the scores."""

    stage: Literal["commit"] = "commit"


class RevealRequest(_Exchange):
    """Request to reveal the committed scores."""

    stage: Literal["reveal"] = "reveal"


class AttestRequest(_WorkRequest):
    """Request to compute the round's aggregate and attest to it."""

    stage: Literal["attest"] = "attest"


class IdentifyReply(_Exchange):
    """The node's address, and its signature over the text from ``build_identity_text``."""

    stage: Literal["identify"] = "identify"
    node: Address
    signature: Signature


class TrainReply(_Exchange):
    """A signed, sealed proposal whose files have been uploaded.

    Only the hub may see the opening and the files until the Training phase ends.
    """

    stage: Literal["train"] = "train"
    proposal: Proposal
    signature: Signature
    opening: Opening
    seconds: Seconds


class OpenReply(_Exchange):
    """The digests behind a sealed proposal whose files have been uploaded."""

    stage: Literal["open"] = "open"
    opening: Opening


class CommitReply(_Exchange):
    """A signed commitment to scores."""

    stage: Literal["commit"] = "commit"
    commit: Commit
    signature: Signature
    seconds: Seconds


class RevealReply(_Exchange):
    """The scores and salt behind a commitment."""

    stage: Literal["reveal"] = "reveal"
    reveal: Reveal


class AttestReply(_Exchange):
    """A signed attestation of the aggregate."""

    stage: Literal["attest"] = "attest"
    attestation: Attestation
    signature: Signature
    seconds: Seconds
    voter_metric: VoterMetric | None = None


class RefusalReply(_Exchange):
    """A node's refusal of a request, with a machine-readable code and a reason."""

    stage: Literal["refusal"] = "refusal"
    code: _Code
    reason: ReasonText


RoundMessage = Proposal | Opening | Commit | Reveal | Attestation
WorkRequest = TrainRequest | OpenRequest | CommitRequest | AttestRequest
RoundRequest = Annotated[
    IdentifyRequest | TrainRequest | OpenRequest | CommitRequest | RevealRequest | AttestRequest,
    Field(discriminator="stage"),
]
RoundReply = Annotated[
    IdentifyReply | TrainReply | OpenReply | CommitReply | RevealReply | AttestReply | RefusalReply,
    Field(discriminator="stage"),
]


def get_round_message(reply: RoundReply) -> tuple[RoundMessage, str | None]:
    """Return the unverified message in a reply, and its signature. Openings and reveals have none.

    Raises:
        InvalidMessageError: The reply is a refusal or an identification.
    """
    match reply:
        case TrainReply():
            return reply.proposal, reply.signature
        case OpenReply():
            return reply.opening, None
        case CommitReply():
            return reply.commit, reply.signature
        case RevealReply():
            return reply.reveal, None
        case AttestReply():
            return reply.attestation, reply.signature
    raise InvalidMessageError(f"a reply of kind {reply.stage} contains no round message")


def get_sender(reply: RoundReply) -> str:
    """Return the unverified node address in a reply that is not a refusal."""
    return reply.node if isinstance(reply, IdentifyReply) else get_round_message(reply)[0].node


def build_identity_text(chain_id: int, node: str, task: int, round_number: int, challenge: str) -> str:
    """Build the text that a node signs (EIP-191) to prove its identity in one round.

    Args:
        chain_id: The chain's ID.
        node: The node's address.
        task: The task's number.
        round_number: The round's number within the task.
        challenge: The coordinator's 32 random bytes, as 0x-prefixed hex.
    """
    place = f"round {round_number} of task {task} on chain {chain_id}"
    return f"Collegium: node {node} responds to {challenge} in {place}"
