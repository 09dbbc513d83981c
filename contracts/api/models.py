"""Schemas for models (the aggregates of final rounds), their validations and model cards."""

from typing import Annotated, Literal

from pydantic import Field

from contracts.api.base import ResponseModel
from contracts.api.nodes import PrivacySpentResponse
from contracts.api.rounds import VoterMetric
from contracts.api.status import Privacy
from contracts.names import DisplayName
from contracts.verdict import TrivialVerdict, name_trivial

_Count = Annotated[int, Field(ge=0, lt=1 << 53)]
_Loss = Annotated[float, Field(allow_inf_nan=False)] | None

CardLimitation = Literal[
    "reports_unchecked",
    "no_clinical_validation",
    "aggregates_unchecked",
    "no_differential_privacy",
    "not_scored",
    "reports_missing",
    "not_validated",
]
"""Caveats that a model card lists. Most appear only where they apply."""


class ArtifactResponse(ResponseModel):
    """An artifact's upload status. `complete` is false while chunks are missing."""

    digest: str
    complete: bool


class NetworkReportResponse(ResponseModel):
    """A network's own training report. No other party can verify these metrics."""

    network: DisplayName
    sites: _Count
    records: _Count
    steps_per_site: _Count
    first_loss_nats: _Loss
    last_loss_nats: _Loss
    seconds: Annotated[float, Field(ge=0, allow_inf_nan=False)]


class ReportResponse(ResponseModel):
    """The training report of a proposal. `report` is null if it is missing or invalid.

    `weight_share` is the proposal's share of the round's total weight, from 0 to 1. It is null unless the
    proposal is accepted, the task weights networks by size, and the hub has all accepted proposals' files.
    """

    node: str
    node_name: str | None
    adapter_digest: str
    report_digest: str
    report: NetworkReportResponse | None
    weight_share: float | None


class MetricResponse(ResponseModel):
    """A metric such as `rmse` or `auroc`, with its 95% interval, and whether it carries privacy noise.

    If it `is_disputed`, the networks' reports contradict each other.
    """

    name: str
    value: float
    low: float
    high: float
    has_noise: bool = False
    is_disputed: bool = False


class TrivialComparison(ResponseModel):
    """A `metric` of the trivial answer, such as always the most frequent label, and how a model compares.

    The `verdict` is `better` only if the model's whole 95% interval is. For a loss, `trivial` is the base
    model's.
    """

    metric: str
    trivial: float
    verdict: TrivialVerdict

    def describe(self) -> str:
        """Return the verdict as a sentence."""
        rival = name_trivial(self.metric)
        return f"The model is {self.verdict} than {rival}, whose {self.metric} is {self.trivial:.3f}."


class ValidationSummaryResponse(ResponseModel):
    """A model's main metric on the test patients of the `nodes` that have validated it.

    `metric` is null if the patients or events are too few, and `comparison` if no trivial result is known.
    """

    nodes: tuple[str, ...]
    sites: int
    patients: int
    metric: MetricResponse | None
    comparison: TrivialComparison | None = None


class NetworkResponse(ResponseModel):
    """A network, identified by its node's address."""

    node: str
    node_name: str | None


class ModelResponse(ResponseModel):
    """The aggregate adapter of a final round. Download it as the artifact `digest`.

    `is_latest` is true if the task's next round would start from it. `trained_by` lists the networks whose
    proposals were accepted in any of the task's rounds that it descends from.
    """

    digest: str
    task: int
    task_name: str | None
    round: int
    parent_digest: str
    finished_unix_s: int
    is_latest: bool
    trained_by: tuple[NetworkResponse, ...]
    validation: ValidationSummaryResponse | None = None


class AncestorResponse(ResponseModel):
    """One model in a lineage, with its round's proposal counts. Round 0 is the initial adapter."""

    round: int
    digest: str
    proposed: int
    accepted: int


class ContributionResponse(ResponseModel):
    """An accepted proposal in a model's lineage.

    `effect_micronats` is the median of the other voters' scores, or the score of the only other voter.
    """

    round: int
    node: str
    node_name: str | None
    adapter_digest: str
    effect_micronats: int | None


class ContributorResponse(NetworkResponse):
    """One network's contribution to a model's lineage.

    `effect_micronats` is the sum over its accepted proposals. `report` belongs to the last of them, in
    `last_round`, and is null if it cannot be read.
    """

    rounds_proposed: int
    rounds_accepted: int
    effect_micronats: int
    last_round: int | None
    report: NetworkReportResponse | None


class ModelCardResponse(ResponseModel):
    """A model card, built from the chain, the task spec and the networks' reports.

    `lineage` runs from the initial adapter to this model. `limits` lists the caveats.
    `privacy` is the limit in the task spec, and `privacy_spent` what hospitals report for the whole task.
    With `privacy`, hospitals withhold their record counts and training losses, and the validation's counts
    carry noise. `voter_metric` is the model's result on probe or held-out records.
    """

    model: ModelResponse
    spec_digest: str
    kind: str
    base_model: str
    base_model_digest: str
    method: str
    rank: int | None
    adapter_bytes: int
    strata: int
    rule: str
    lineage: tuple[AncestorResponse, ...]
    contributions: tuple[ContributionResponse, ...]
    networks: tuple[ContributorResponse, ...]
    voter_metric: VoterMetric | None = None
    privacy: Privacy | None
    privacy_spent: tuple[PrivacySpentResponse, ...]
    limits: tuple[CardLimitation, ...]

    @property
    def has_noisy_counts(self) -> bool:
        """Whether hospitals release counts only with noise, as `TaskSpec.has_noisy_counts` says."""
        return self.privacy is not None
