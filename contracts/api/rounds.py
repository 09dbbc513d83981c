"""Schemas for a round, the messages that nodes submitted in it, and comments."""

from collections.abc import Collection
from operator import not_
from statistics import median_high, median_low, mode
from typing import Annotated, Literal

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    FiniteFloat,
    PlainSerializer,
    WithJsonSchema,
)

from contracts.api.base import AddressText, ResponseModel
from contracts.api.ledger import FaultResponse, PointsResponse
from contracts.digests import Digest
from contracts.protocol.phase import Phase
from contracts.verdict import ERROR_METRICS, TrivialVerdict, judge, name_trivial

StandingName = Literal["unscored", "refused", "accepted", "broken", "undecided"]
_PHASES = {phase.label: phase for phase in Phase}

PhaseByLabel = Annotated[
    Phase,
    BeforeValidator(lambda value: _PHASES.get(value) if isinstance(value, str) else value),
    PlainSerializer(lambda phase: phase.label, return_type=str),
    WithJsonSchema({"type": "string", "enum": list(_PHASES), "examples": ["training"]}),
]
CommentKind = Literal["declined", "explained", "upheld"]
"""A network declines a task or explains its fault, or an admin upholds a fault. None is binding."""


class ProposalResponse(ResponseModel):
    """An opened proposal. `standing` and `effect_micronats` are null until the votes are tallied.

    The effect is the one on chain, which is 0 if only one voter judges the proposal. `votes` has its score.
    """

    node: AddressText
    adapter_digest: Digest
    report_digest: Digest
    standing: StandingName | None
    effect_micronats: int | None

    @property
    def accepted(self) -> bool:
        """Whether this proposed adapter was accepted for aggregation into the round's result."""
        return self.standing == "accepted"


class VoteResponse(ResponseModel):
    """A drawn voter's vote. Scores are in the same order as the round's proposals."""

    node: AddressText
    committed: bool
    revealed: bool
    scores_micronats: tuple[int, ...] | None


class AttestationResponse(ResponseModel):
    """A voter's attestation of the aggregate that it computed, with its score."""

    node: AddressText
    aggregate_digest: Digest
    score_micronats: int


class PhaseResponse(ResponseModel):
    """The start time of a phase."""

    phase: PhaseByLabel
    started_unix_s: int


class ProgressResponse(ResponseModel):
    """A drawn network's progress in the current phase of a round.

    `state` is `done` once its message is on chain. Until then, `state` and `percent` are what its node
    reports, which nobody can verify; `pending` means that it reports no job. `estimated_from` names the basis
    of `remaining_s`, and is null if there is none. `remaining_s` is also null once the estimate is exceeded.
    """

    node: AddressText
    state: Literal["pending", "starting", "running", "done"]
    percent: int | None = None
    remaining_s: int | None = None
    estimated_from: Literal["progress", "previous_round"] | None = None


class AggregateChecksResponse(ResponseModel):
    """A comparison of a task's final models with the aggregates that the hub computed.

    `forged_round` is the first round whose model differs, and `unchecked_rounds` are those that the hub has
    not computed. Voided rounds count as neither.
    """

    forged_round: int | None
    unchecked_rounds: tuple[int, ...]


class GrantResponse(ResponseModel):
    """A token that lets a drawn node download a round's artifacts and, as a proposer, upload its own."""

    secret: str = Field(repr=False)


def _compute_worse_median(name: str, values: Collection[float]) -> float:
    return median_high(values) if name in ERROR_METRICS else median_low(values)


class MetricValue(BaseModel):
    """A metric's value with its 95% interval."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    value: FiniteFloat
    low: FiniteFloat
    high: FiniteFloat

    @staticmethod
    def compute_median(name: str, values: Collection["MetricValue"]) -> "MetricValue":
        """Return the medians of a metric's values and of the intervals' ends, which enclose the value."""
        rows = [(each.value, min(each.low, each.value), max(each.high, each.value)) for each in values]
        value, low, high = (_compute_worse_median(name, each) for each in zip(*rows, strict=True))
        return MetricValue(value=value, low=low, high=high)


class VoterMetric(MetricValue):
    """A model's main metric, such as `auroc` or `accuracy`, with its 95% interval. It enters no vote.

    Voters measure it on the task's probe records, or on their hospitals' held-out records. `initial` is the
    initial adapter's result on the same records, if the round started from that. `trivial` is the result of
    the best constant prediction. With `has_noise`, they carry privacy noise, which the interval covers.
    """

    name: Annotated[str, Field(pattern=r"^\w{1,64}$")]
    source: Literal["probes", "heldout"]
    initial: MetricValue | None = None
    trivial: FiniteFloat | None = Field(None, exclude_if=lambda value: value is None)
    has_noise: bool = Field(False, exclude_if=not_)

    @property
    def verdict(self) -> TrivialVerdict | None:
        """The verdict against the trivial answer, if that is known."""
        if self.trivial is None:
            return None
        return judge(self.name, self.value, self.low, self.high, self.trivial)

    @property
    def is_hidden(self) -> bool:
        """Whether the noise leaves nearly all of a score's range possible."""
        return self.has_noise and self.name not in ERROR_METRICS and self.high - self.low > 0.9

    def with_initial(self, initial: "VoterMetric | None") -> "VoterMetric":
        """Return a copy with the initial adapter's result, if there is one of the same metric."""
        if initial is None or initial.name != self.name:
            return self
        start = MetricValue(value=initial.value, low=initial.low, high=initial.high)
        return self.model_copy(update={"initial": start})

    @classmethod
    def from_reports(cls, reports: Collection["VoterMetric"]) -> "VoterMetric":
        """Return the medians of the most reported metric. Of two middle values, the worse one counts.

        `trivial` has the same rank as the value, so if every voter's result beats its own, the median does.
        """
        name, source = mode((each.name, each.source) for each in reports)
        same = [each for each in reports if (each.name, each.source) == (name, source)]
        if len(same) % 2 == 0 and (hidden := [each for each in same if each.is_hidden]):
            # It would be the worse one, by its noise alone. The rest have a single middle value.
            same.remove(min(hidden, key=lambda each: (each.value, each.low, each.high)))
        starts = [each.initial for each in same if each.initial]
        trivials = [each.trivial for each in same if each.trivial is not None]
        return cls(
            name=name,
            source=source,
            initial=cls.compute_median(name, starts) if 2 * len(starts) > len(same) else None,
            trivial=_compute_worse_median(name, trivials) if 2 * len(trivials) >= len(same) else None,
            has_noise=median_high(each.has_noise for each in same),
            **dict(cls.compute_median(name, same)),
        )

    def __str__(self) -> str:
        value = "?" if self.is_hidden else f"{self.value:.3f}"
        text = f"{self.name} {value} [{self.low:.3f}, {self.high:.3f}]"
        text += " with noise" if self.has_noise else ""
        text += "" if self.trivial is None else f" (trivial {self.trivial:.3f})"
        if self.verdict in (None, "better"):
            return text
        return f"{text}, {self.verdict} than {name_trivial(self.name)}"


class RoundResponse(ResponseModel):
    """A round. `deadline_unix_s` is 0 if the current phase has no deadline.

    `sealed` lists all nodes that submitted a sealed proposal, and `proposals` the opened ones. `gas` is the
    hub's gas use by transaction kind, and `seconds` the duration of each phase. A final round has its model's
    `voter_metric`, the median of the voters' reports, if they measure one.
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
    voter_metric: VoterMetric | None = None

    @property
    def waiting_for(self) -> tuple[str, ...]:
        """Nodes that have not yet submitted their message for the current phase, in draw order."""
        senders = {
            Phase.TRAINING: list(self.sealed),
            Phase.OPENING: [each.node for each in self.proposals],
            Phase.COMMITTING: [each.node for each in self.votes if each.committed],
            Phase.REVEALING: [each.node for each in self.votes if each.revealed],
            Phase.ATTESTING: [each.node for each in self.attestations],
        }
        return self.phase.list_awaited(self.proposers, self.voters, senders.__getitem__)


class CommentResponse(ResponseModel):
    """A comment about a node. `round` is 0 if it concerns the whole task."""

    kind: CommentKind
    task: int
    round: int
    node: str
    text: str
    author: str
    created_unix_s: int
