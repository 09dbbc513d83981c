"""Models: the adapters that final rounds ended with, and what is known of them."""

from typing import Annotated

from pydantic import Field

from contracts.api.base import Answer, Name

_Count = Annotated[int, Field(ge=0, lt=1 << 53)]
_Loss = Annotated[float, Field(allow_inf_nan=False)] | None


class ArtifactAnswer(Answer):
    """An artifact; ``complete`` says whether it is stored, or pieces of it are missing."""

    digest: str
    complete: bool


class NetworkReportAnswer(Answer):
    """What a network says about the adapter that it trained; nobody else can check these figures."""

    network: Name
    sites: _Count
    records: _Count
    steps_per_site: _Count
    first_loss_nats: _Loss
    last_loss_nats: _Loss
    seconds: Annotated[float, Field(ge=0, allow_inf_nan=False)]


class ReportAnswer(Answer):
    """A proposal's report; ``report`` is null where it is not stored, or is no report."""

    node: str
    node_name: str | None
    adapter_digest: str
    report_digest: str
    report: NetworkReportAnswer | None


class EvaluationAnswer(Answer):
    """An evaluation; round 0 is the base model."""

    task: int
    round: int
    name: str
    digest: str
    records: int
    correct: int
    accuracy: float
    interval_low: float
    interval_high: float
    loss_nats: float


class ModelAnswer(Answer):
    """The adapter that a final round ended with; its bytes are the artifact of that digest.

    ``is_latest`` while the task's next round would start from it.
    """

    digest: str
    task: int
    task_name: str | None
    round: int
    parent_digest: str
    finished_unix_s: int
    is_latest: bool


class AncestorAnswer(Answer):
    """One step of a lineage; round 0 is the genesis adapter. The counts are of its proposals."""

    round: int
    digest: str
    proposed: int
    accepted: int


class ContributionAnswer(Answer):
    """An accepted proposal of the rounds that a model went through."""

    round: int
    node: str
    node_name: str | None
    adapter_digest: str
    effect_micronats: int | None


class ModelCardAnswer(Answer):
    """What is known of a model: from the chain, the task's spec, and what the networks declared.

    ``lineage`` goes from the genesis adapter to the model; ``limits`` says what is not known.
    """

    model: ModelAnswer
    spec_digest: str
    base_model: str
    base_model_digest: str
    method: str
    rank: int | None
    adapter_bytes: int
    strata: int
    rule: str
    outer_optimiser: str
    lineage: tuple[AncestorAnswer, ...]
    contributions: tuple[ContributionAnswer, ...]
    reports: tuple[ReportAnswer, ...]
    evaluations: tuple[EvaluationAnswer, ...]
    limits: tuple[str, ...]
