"""A round, and what nodes handed in for it."""

from typing import Annotated, Literal

from pydantic import BeforeValidator, Field, PlainSerializer, WithJsonSchema

from contracts.api.base import AddressText, ResponseModel
from contracts.api.ledger import FaultResponse, PointsResponse
from contracts.digests import Digest
from contracts.protocol.phase import Phase

StandingName = Literal["unscored", "refused", "accepted", "broken", "undecided"]
_PHASES = {phase.label: phase for phase in Phase}

PhaseByLabel = Annotated[
    Phase,
    BeforeValidator(lambda value: _PHASES.get(value) if isinstance(value, str) else value),
    PlainSerializer(lambda phase: phase.label, return_type=str),
    WithJsonSchema({"type": "string", "enum": list(_PHASES), "examples": ["training"]}),
]


class ProposalResponse(ResponseModel):
    """An opened proposal; standing and effect are null before the tally."""

    node: AddressText
    adapter_digest: Digest
    report_digest: Digest
    standing: StandingName | None
    effect_micronats: int | None

    @property
    def accepted(self) -> bool:
        """Whether it goes into the aggregate."""
        return self.standing == "accepted"


class VoteResponse(ResponseModel):
    """A drawn voter's vote; the scores are in the order of the proposals."""

    node: AddressText
    committed: bool
    revealed: bool
    scores_micronats: tuple[int, ...] | None


class AttestationResponse(ResponseModel):
    """An attestation in a round."""

    node: AddressText
    aggregate_digest: Digest
    score_micronats: int


class PhaseResponse(ResponseModel):
    """When a phase began."""

    phase: PhaseByLabel
    started_unix_s: int


class GrantResponse(ResponseModel):
    """A token with which a drawn node fetches a round's files, and a proposer stores its own."""

    secret: str = Field(repr=False)


class RoundResponse(ResponseModel):
    """A round. ``deadline_unix_s`` is 0 where the phase has none.

    ``sealed`` are all who proposed, ``proposals`` what was opened of that.
    ``gas`` is by kind of transaction that the hub sent, ``seconds`` by phase.
    """

    final: bool
    task: Annotated[int, Field(ge=1, lt=1 << 64)]
    round: Annotated[int, Field(ge=1, lt=1 << 32)]
    phase: PhaseByLabel
    parent_digest: Digest
    aggregate_digest: Digest | None
    context: Annotated[str, Field(pattern=r"^0x[0-9a-f]{32}$")]
    deadline_unix_s: Annotated[int, Field(ge=0, lt=1 << 64)]
    is_voided: bool
    seats: tuple[AddressText, ...]
    proposers: tuple[AddressText, ...]
    voters: tuple[AddressText, ...]
    sealed: tuple[AddressText, ...]
    proposals: tuple[ProposalResponse, ...]
    votes: tuple[VoteResponse, ...]
    attestations: tuple[AttestationResponse, ...]
    points: tuple[PointsResponse, ...]
    faults: tuple[FaultResponse, ...]
    phases: tuple[PhaseResponse, ...]
    gas: dict[str, int]
    seconds: dict[str, int]

    @property
    def waiting_for(self) -> tuple[str, ...]:
        """Who has not yet handed in what the present phase asks for, in the order of the draw."""
        committed = {vote.node for vote in self.votes if vote.committed}
        match self.phase:
            case Phase.TRAINING:
                asked, came = self.proposers, set(self.sealed)
            case Phase.OPENING:
                asked = tuple(node for node in self.proposers if node in self.sealed)
                came = {proposal.node for proposal in self.proposals}
            case Phase.COMMITTING:
                asked, came = self.voters, committed
            case Phase.REVEALING:
                asked = tuple(node for node in self.voters if node in committed)
                came = {vote.node for vote in self.votes if vote.revealed}
            case Phase.ATTESTING:
                asked, came = self.voters, {vote.node for vote in self.attestations}
            case _:
                return ()
        return tuple(node for node in asked if node not in came)
