"""Messages that the network's server and its sites exchange in a job.

The server sends a site a `Request`, and gets a `Reply`. Neither trusts the other. Messages carry
only text and numbers in NVFlare's metadata; adapters are fetched separately (`transfers`).

This module imports neither torch nor NVFlare.
"""

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, Literal, Self

import numpy as np
from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError, model_validator

from collegium.common.cli.exit_codes import ExitCode
from contracts.aggregation.spec import MAX_CONTRIBUTIONS
from contracts.api.rounds import VoterMetric
from contracts.api.statistics import DatasetStatistics
from contracts.api.status import SiteHeartbeat
from contracts.digests import Digest
from contracts.job import Job, JobKind, ResultDestination
from contracts.protocol.terms import MAX_ROUNDS
from contracts.task import TaskSpec
from contracts.task.label_correction import LabelMix, LabelOffsets
from contracts.task.recipe import Recipe, list_proposals
from contracts.task.training import Training
from contracts.validation.statistics import CohortStatistics, ValidationStatistics
from tier_local.common.devices import DeviceType
from tier_local.common.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    ModelNotFoundError,
    PolicyRefusalError,
)
from tier_local.common.network import Roster, SiteName
from tier_local.common.rules import Rule
from tier_local.learning.training.scoring import StratumSums
from tier_local.privacy.keys import Hex, Hex32, SignedKey
from tier_local.privacy.loss_changes import LossChanges

JOB_KIND_LABELS: Mapping[JobKind, str] = {"train": "training", "evaluate": "voting"}
"""The kinds of job that make up a round."""
MaskedPart = Literal["update", "lora_B", "lora_A", "vote"]
"""The sums of secure aggregation."""

_FAILURE = "failure"
_REQUEST = "request"
_REPLY = "reply"
_HEARTBEAT = "heartbeat"

Meta = dict[str, Any]
Count = Annotated[int, Field(ge=0, le=2**53)]


class _StrictModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class FileReference(_StrictModel):
    """Address of a published file: the NVFlare cell that serves it, and its id there."""

    owner_cell: str
    reference: str
    window: Annotated[int, Field(ge=1)] = 1
    """Maximum number of its chunks that a receiver may have in flight."""


class JobHeader(_StrictModel):
    """The part of a job that a site receives. All requests of the job carry the same header."""

    kind: JobKind
    spec: str
    """The task spec's canonical JSON."""
    parent_digest: Digest
    round_number: Annotated[int, Field(ge=1, le=MAX_ROUNDS)]
    """The task's round, which determines the learning rate."""
    approved_policy_digests: dict[SiteName, Digest] = {}
    """The digests with which the network approved the task. Each site compares its own with its policy."""
    destination: ResultDestination = "consortium"
    members: Annotated[tuple[SiteName, ...], Field(max_length=100)] = ()
    """The sites of a swarm, or of a job with secure aggregation."""
    label_offsets: LabelOffsets | None = Field(None, exclude_if=lambda each: each is None)
    """See `Job`."""

    @classmethod
    def from_job(cls, job: Job, roster: Roster) -> Self:
        """Describe a job to the sites of a roster."""
        training = job.spec.training
        return cls(
            kind=job.kind,
            spec=job.spec.canonical_bytes().decode(),
            parent_digest=job.parent_digest,
            round_number=job.round_number,
            approved_policy_digests=roster.approved_policy_digests,
            destination=job.destination,
            members=roster.sites if training.workflow == "swarm" or training.secure_aggregation else (),
            label_offsets=job.label_offsets,
        )

    def measures_labels(self, spec: TaskSpec) -> bool:
        """Return whether `MeasureLabels` follows training. Only a further round can use its result."""
        return self.label_offsets is not None and self.round_number != spec.max_rounds

    def get_training(self, spec: TaskSpec) -> Training:
        """Return the task's training, without the step of DP-SGD whose budget pays for `MeasureLabels`."""
        if not (spec.has_noisy_updates and self.measures_labels(spec)):
            return spec.training
        return spec.training.model_copy(update={"steps": spec.training.steps - 1})


class InnerRound(_StrictModel):
    """A request's position in a training job. Other jobs have only the default one."""

    number: Annotated[int, Field(ge=1)] = 1
    total: Annotated[int, Field(ge=1, le=2**53)] = 1
    """The number that the server plans, for progress and timeouts.

    With gradient averaging these are the steps; in the first request, their upper limit.
    """
    start_digest: Digest | None = None
    """Digest of what replaces the parent: the last average, or in a cycle the last site's adapter."""

    @model_validator(mode="after")
    def _check_start(self) -> Self:
        if self.start_digest is None and self.number > 1:
            raise ValueError("every inner round but the first starts from an average")
        return self


class _Request(_StrictModel):
    job_kinds: ClassVar[tuple[JobKind, ...]] = ("train", "evaluate", "statistics", "validate")
    """The jobs in which this request can occur. The policy judges a request by its job's kind."""

    job: JobHeader
    inner_round: InnerRound = InnerRound()

    @model_validator(mode="after")
    def _check_job(self) -> Self:
        if self.job.kind not in self.job_kinds:
            raise ValueError(f"a job of the kind {self.job.kind} has no such request")
        if self.job.kind != "train" and self.inner_round != InnerRound():
            raise ValueError("only training has inner rounds")
        return self

    def count_earlier_inner_rounds(self, spec: TaskSpec) -> int:
        """Return the number of inner rounds that the task has had before this one, in all of its rounds."""
        return (self.job.round_number - 1) * spec.training.inner_rounds + self.inner_round.number - 1


class _AdapterRequest(_Request):
    adapters: Annotated[dict[str, FileReference], Field(max_length=1)] = {}
    """The canonical file of the adapter to start from, under the name `PARENT`."""


class Precheck(_Request):
    """Asks whether the site's policy would accept the job."""

    type: Literal["precheck"] = "precheck"


class DryRun(_Request):
    """Like `Precheck`, but the site also checks its base model, tokenizer and device."""

    type: Literal["dry_run"] = "dry_run"


class Train(_AdapterRequest):
    """Asks for one inner round of training, or with gradient averaging for one gradient."""

    job_kinds = ("train",)
    type: Literal["train"] = "train"
    keys: Annotated[dict[SiteName, SignedKey], Field(max_length=100)] = {}
    """In a swarm, the key with which each member accepted the job."""
    delta: FileReference | None = None
    """Replaces `adapters`: a quantized difference to the previous start, or its trained tensors."""


class MeasureLabels(_AdapterRequest):
    """Asks for the labels' frequencies in the training records, and for those that the parent predicts."""

    job_kinds = ("train",)
    type: Literal["measure_labels"] = "measure_labels"


class Evaluate(_AdapterRequest):
    """Asks for the losses of the parent and of candidates, on held-out or on probe records."""

    job_kinds = ("evaluate",)
    type: Literal["evaluate"] = "evaluate"
    adapters: Annotated[dict[str, FileReference], Field(max_length=MAX_CONTRIBUTIONS + 1)] = {}
    """The canonical files of `PARENT` and of the candidates that are sent whole, by name."""
    recipes: Annotated[dict[str, Recipe], Field(max_length=MAX_CONTRIBUTIONS)] = {}
    """Further candidates by name, which the site computes from the parent and `proposals`."""
    proposals: Annotated[dict[Digest, FileReference], Field(max_length=MAX_CONTRIBUTIONS)] = {}
    """The round's proposal files, by digest."""
    probes: FileReference | None = None
    """The task's probe records, if it has any."""

    @model_validator(mode="after")
    def _check_recipes(self) -> Self:
        if self.recipes.keys() & self.adapters.keys():
            raise ValueError("recipes need names of their own")
        if len(self.adapters) + len(self.recipes) > MAX_CONTRIBUTIONS + 1:
            raise ValueError(f"at most {MAX_CONTRIBUTIONS} adapters are evaluated besides the parent")
        if sorted(self.proposals) != list_proposals(self.recipes.values()):
            raise ValueError("the proposals must be exactly those that the recipes use")
        return self


class Statistics(_Request):
    """Asks for counts of the site's records."""

    job_kinds = ("statistics",)
    type: Literal["statistics"] = "statistics"


class Validate(_AdapterRequest):
    """Asks for a model's results on the site's test patients."""

    job_kinds = ("validate",)
    type: Literal["validate"] = "validate"


class Deliver(_Request):
    """Asks a site to store a task's final model, the job's parent. It has no precheck."""

    job_kinds = ("deliver",)
    type: Literal["deliver"] = "deliver"
    model: FileReference | None = None


class Aggregate(_AdapterRequest):
    """Asks a swarm's aggregator for the average of the members' encrypted updates."""

    job_kinds = ("train",)
    type: Literal["aggregate"] = "aggregate"
    keys: Annotated[dict[SiteName, SignedKey], Field(max_length=100)] = {}
    updates: Annotated[dict[SiteName, FileReference], Field(max_length=100)] = {}


class Mask(_Request):
    """Asks a site to mask its finished result for one sum, over the sites that `keys` names."""

    job_kinds = ("train", "evaluate")
    type: Literal["mask"] = "mask"
    part: MaskedPart
    keys: Annotated[dict[SiteName, SignedKey], Field(max_length=100)]
    adapters: Annotated[dict[str, FileReference], Field(max_length=1)] = {}
    """For `lora_A`, an adapter with the result of the sum `lora_B`, under the name `PARENT`."""


class Unmask(_Request):
    """Asks a site for the seed of its self mask, with every site's signature on the cohort."""

    job_kinds = ("train", "evaluate")
    type: Literal["unmask"] = "unmask"
    signatures: Annotated[dict[SiteName, Hex], Field(max_length=100)]


Request = (
    Precheck
    | DryRun
    | Train
    | MeasureLabels
    | Evaluate
    | Statistics
    | Validate
    | Deliver
    | Aggregate
    | Mask
    | Unmask
)
_REQUESTS: TypeAdapter[Request] = TypeAdapter(Annotated[Request, Field(discriminator="type")])


class LossSums(_StrictModel):
    """Serializable form of `StratumSums`: one entry per stratum, in the order of the task's labels."""

    loss_sums_nats: tuple[float, ...]
    records: tuple[Count, ...]
    pooled_loss_sum_nats: float = 0.0
    pooled_records: Count = 0
    """Records that are in none of the strata's sums, because those would describe too few patients."""
    classified_records: Count = 0
    correct_records: Count = 0

    @classmethod
    def from_stratum_sums(cls, sums: StratumSums) -> Self:
        """Convert each data subset's loss sum and record count from NumPy arrays to this JSON-ready model."""
        return cls(
            loss_sums_nats=tuple(sums.loss_sums.tolist()),
            records=tuple(map(int, sums.record_counts)),
            pooled_loss_sum_nats=sums.pooled_loss_sum,
            pooled_records=int(sums.pooled_records),
            classified_records=int(sums.classified_records),
            correct_records=int(sums.correct_records),
        )

    def to_stratum_sums(self, strata: int) -> StratumSums:
        """Convert a site's reported loss sums and record counts back to NumPy arrays.

        Each array has one entry per stratum, a subset of the records that is evaluated separately.

        Raises:
            JobFailedError: There are not exactly `strata` sums and counts, one for each of the task's strata.
        """
        if {len(self.loss_sums_nats), len(self.records)} != {strata}:
            raise JobFailedError(f"the reply does not have loss sums for exactly {strata} strata")
        return StratumSums(
            loss_sums=np.array(self.loss_sums_nats, dtype=np.float64),
            record_counts=np.array(self.records, dtype=np.int64),
            pooled_loss_sum=self.pooled_loss_sum_nats,
            pooled_records=self.pooled_records,
            classified_records=self.classified_records,
            correct_records=self.correct_records,
        )


class AcceptanceReply(_StrictModel):
    """The reply to `Precheck` and `DryRun`: the site would do the job. To `Deliver`: it has the model."""

    type: Literal["acceptance"] = "acceptance"
    key: SignedKey | None = None
    """In the precheck of a swarm's training, the site's key for this job."""


class TrainingMetrics(_StrictModel):
    """A site's metrics of an inner round. Withheld ones appear as zero counts and no losses or device."""

    records: Count = 0
    records_too_long: Count = 0
    trained_tokens: Count = 0
    device: DeviceType | None = None
    first_loss_nats: float | None = None
    last_loss_nats: float | None = None


class UpdateReply(TrainingMetrics):
    """The reply to `Train`: an adapter, its delta file, or a gradient. A swarm encrypts it."""

    type: Literal["update"] = "update"
    adapter: FileReference


class LabelMixReply(_StrictModel):
    """The reply to `MeasureLabels`."""

    type: Literal["label_mix"] = "label_mix"
    mix: LabelMix


class AverageReply(_StrictModel):
    """The reply to `Aggregate`."""

    type: Literal["average"] = "average"
    adapter: FileReference


class VoteReply(_StrictModel):
    """The reply to `Evaluate`: loss sums by adapter name."""

    type: Literal["vote"] = "vote"
    sums: dict[str, LossSums]
    probe_metric: VoterMetric | None = None


class NoisyVoteReply(_StrictModel):
    """With noisy votes, the reply to `Evaluate`: the `metric` of an aggregate, or else `changes`."""

    type: Literal["noisy_vote"] = "noisy_vote"
    changes: LossChanges | None = None
    metric: CohortStatistics | None = None


class StatisticsReply(_StrictModel):
    """The reply to `Statistics`."""

    type: Literal["statistics"] = "statistics"
    statistics: DatasetStatistics


class ValidationReply(_StrictModel):
    """The reply to `Validate`. `may_be_named` is the hospital's consent to a site report."""

    type: Literal["validation"] = "validation"
    statistics: ValidationStatistics
    may_be_named: bool


class MaskingKeyReply(_StrictModel):
    """With secure aggregation, the reply to `Train` and `Evaluate`. The site holds back its result."""

    type: Literal["masking_key"] = "masking_key"
    key: SignedKey
    earlier_cohort: Annotated[tuple[SiteName, ...], Field(max_length=100)] = ()
    """If the work is a retry, the only sites with which this one will be summed."""
    shift: Annotated[
        dict[str, tuple[Annotated[float, Field(gt=-1e3, lt=1e3)], ...]], Field(max_length=1)
    ] = {}
    """With shared noise, what the site added to the initial adapter to predict its frequencies of labels."""


class MaskedValuesReply(_StrictModel):
    """The reply to `Mask`."""

    type: Literal["masked_values"] = "masked_values"
    values: FileReference
    cohort_signature: Hex


class MaskSeedReply(_StrictModel):
    """The reply to `Unmask`."""

    type: Literal["mask_seed"] = "mask_seed"
    seed: Hex32


class Failure(_StrictModel):
    """The reply to any request that failed. `rule` is set if the hospital's policy refused it."""

    exit_code: ExitCode
    message: str
    rule: Rule | None = None
    is_model_missing: bool = False

    @classmethod
    def from_error(cls, error: InnerRoundError) -> Self:
        """Describe an error. Nothing is redacted here."""
        return cls(
            exit_code=error.exit_code,
            # A path in the message may not be valid Unicode.
            message=str(error).encode(errors="replace").decode(),
            rule=error.rule if isinstance(error, PolicyRefusalError) else None,
            is_model_missing=isinstance(error, ModelNotFoundError),
        )


_Success = (
    AcceptanceReply
    | UpdateReply
    | LabelMixReply
    | AverageReply
    | VoteReply
    | NoisyVoteReply
    | StatisticsReply
    | ValidationReply
    | MaskingKeyReply
    | MaskedValuesReply
    | MaskSeedReply
)
Reply = _Success | Failure
_SUCCESSES: TypeAdapter[_Success] = TypeAdapter(Annotated[_Success, Field(discriminator="type")])


def encode_request(request: Request) -> Meta:
    """Encode the server's work request to the sites as NVFlare message metadata."""
    return {_REQUEST: request.model_dump(mode="json")}


def decode_request(meta: Mapping[str, Any]) -> Request:
    """Parse and validate the server's work request from the metadata of an NVFlare message.

    Raises:
        InvalidInputError: It is missing or invalid.
    """
    try:
        return _REQUESTS.validate_python(meta.get(_REQUEST))
    except ValidationError as error:
        raise InvalidInputError("the request is malformed, or from another version of Collegium") from error


def encode_reply(reply: Reply) -> Meta:
    """Encode a site's reply as NVFlare message metadata."""
    if isinstance(reply, Failure):
        return {_FAILURE: reply.model_dump(mode="json", exclude_defaults=True)}
    return {_REPLY: reply.model_dump(mode="json")}


def encode_failure(error: InnerRoundError) -> Meta:
    """Encode an error as a site's reply. Nothing is redacted here."""
    return encode_reply(Failure.from_error(error))


def decode_reply(meta: Mapping[str, Any]) -> Reply:
    """Parse a site's reply from the metadata of an NVFlare message. A malformed one becomes a `Failure`."""
    try:
        if is_failure(meta):
            return Failure.model_validate(meta[_FAILURE])
        return _SUCCESSES.validate_python(meta.get(_REPLY))
    except ValidationError:
        error = JobFailedError("the reply is malformed, or from another version of Collegium")
        return Failure.from_error(error)


def is_failure(meta: Mapping[str, Any]) -> bool:
    """Return whether message metadata reports a failure, without validating that failure."""
    return meta.get(_FAILURE) is not None


def encode_heartbeat(heartbeat: SiteHeartbeat) -> Meta:
    """Encode a site's status report as NVFlare message metadata, to be merged into its reply."""
    return {_HEARTBEAT: heartbeat.model_dump_json(exclude_defaults=True)}


def decode_heartbeat(site: str, meta: Mapping[str, Any]) -> SiteHeartbeat:
    """Return the status that a site attached to its reply, such as its certificate's expiry.

    The name is always `site`, whatever the reply claims. A missing or malformed status counts as empty.
    """
    try:
        reported = SiteHeartbeat.model_validate_json(meta[_HEARTBEAT])
    except (KeyError, ValidationError):
        reported = SiteHeartbeat(name=site)
    return reported.model_copy(update={"name": site, "problem": None})
