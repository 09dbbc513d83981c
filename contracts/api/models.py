"""Models: the adapters that final rounds ended with, and what is known of them."""

from typing import Annotated, Literal

from pydantic import Field, computed_field

from contracts.api.base import Name, ResponseModel
from contracts.api.confidence_intervals import wilson

_Count = Annotated[int, Field(ge=0, lt=1 << 53)]
_Loss = Annotated[float, Field(allow_inf_nan=False)] | None

CardLimitation = Literal[
    "reports_unchecked",
    "evaluated_by_admin",
    "no_clinical_validation",
    "privacy_not_stated",
    "reports_missing",
    "not_evaluated",
    "no_results_by_stratum",
]
"""What a card does not know; the last three only where that is so."""


class ArtifactResponse(ResponseModel):
    """An artifact; ``complete`` says whether it is stored, or pieces of it are missing."""

    digest: str
    complete: bool


class NetworkReportResponse(ResponseModel):
    """What a network says about the adapter that it trained; nobody else can check these figures."""

    network: Name
    sites: _Count
    records: _Count
    steps_per_site: _Count
    first_loss_nats: _Loss
    last_loss_nats: _Loss
    seconds: Annotated[float, Field(ge=0, allow_inf_nan=False)]


class ReportResponse(ResponseModel):
    """A proposal's report; ``report`` is null where it is not stored, or is no report."""

    node: str
    node_name: str | None
    adapter_digest: str
    report_digest: str
    report: NetworkReportResponse | None


class AccuracyResponse(ResponseModel):
    """How many records were answered correctly; null where a model writes its answers, and chooses none."""

    records: Annotated[int, Field(ge=1)]
    correct: Annotated[int, Field(ge=0)] | None

    @computed_field  # type: ignore[prop-decorator]
    @property
    def accuracy(self) -> float | None:
        """The share of correct answers."""
        return None if self.correct is None else self.correct / self.records

    @computed_field  # type: ignore[prop-decorator]
    @property
    def interval_low(self) -> float | None:
        """The lower end of its 95 % interval (Wilson)."""
        return None if self.correct is None else wilson(self.correct, self.records)[0]

    @computed_field  # type: ignore[prop-decorator]
    @property
    def interval_high(self) -> float | None:
        """The upper end."""
        return None if self.correct is None else wilson(self.correct, self.records)[1]


class StratumResponse(AccuracyResponse):
    """An evaluation's figures of one stratum."""

    name: str


class EvaluationResponse(AccuracyResponse):
    """An evaluation of the adapter ``digest`` on the test set ``name``; round 0 is the base model."""

    task: int
    round: int
    name: str
    digest: str
    test_set_digest: str | None = None
    loss_nats: float


class ResultsResponse(EvaluationResponse):
    """An evaluation with its strata, if it has any."""

    strata: tuple[StratumResponse, ...]


class NetworkResponse(ResponseModel):
    """A network, by its node."""

    node: str
    node_name: str | None


class ModelResponse(ResponseModel):
    """The adapter that a final round ended with; its bytes are the artifact of that digest.

    ``is_latest`` while the task's next round would start from it. ``trained_by`` are those whose proposals
    its round accepted. ``evaluation`` is the one on the most records.
    """

    digest: str
    task: int
    task_name: str | None
    round: int
    parent_digest: str
    finished_unix_s: int
    is_latest: bool
    trained_by: tuple[NetworkResponse, ...]
    evaluation: EvaluationResponse | None


class AncestorResponse(ResponseModel):
    """One step of a lineage; round 0 is the initial adapter. The counts are of its proposals."""

    round: int
    digest: str
    proposed: int
    accepted: int


class ContributionResponse(ResponseModel):
    """An accepted proposal of the rounds that a model went through."""

    round: int
    node: str
    node_name: str | None
    adapter_digest: str
    effect_micronats: int | None


class ContributorResponse(NetworkResponse):
    """What a network added in the final rounds that a model went through.

    ``effect_micronats`` is the sum over its accepted proposals. ``report`` is that of the last of them, in
    ``last_round``; it is null where it cannot be read.
    """

    rounds_proposed: int
    rounds_accepted: int
    effect_micronats: int
    last_round: int | None
    report: NetworkReportResponse | None


class ModelCardResponse(ResponseModel):
    """What is known of a model: from the chain, the task's spec, and what the networks declared.

    ``lineage`` goes from the initial adapter to the model, and ``evaluations`` are of the task up to it.
    ``results`` are the model's own, on the most records first. ``limits`` says what is not known.
    """

    model: ModelResponse
    spec_digest: str
    base_model: str
    base_model_digest: str
    method: str
    rank: int | None
    adapter_bytes: int
    strata: int
    rule: str
    outer_optimiser: str
    lineage: tuple[AncestorResponse, ...]
    contributions: tuple[ContributionResponse, ...]
    networks: tuple[ContributorResponse, ...]
    evaluations: tuple[EvaluationResponse, ...]
    results: tuple[ResultsResponse, ...]
    limits: tuple[CardLimitation, ...]
