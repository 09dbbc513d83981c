"""Messages and files that the network's server and its sites exchange in a job.

The server reads the job's `Job` and sends each site an `Assignment`. A site takes its local settings from
its own `SiteFile`, which no job can change, and returns a `Reply` or a failure. Messages carry only text and
numbers in NVFlare's metadata; adapters are fetched separately (`transfers`).

This module imports neither torch nor NVFlare.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import numpy as np
from pydantic import BaseModel, ConfigDict, Field, ValidationError, model_validator

from collegium.cli.exit_codes import ExitCode
from contracts.aggregation.spec import MAX_CONTRIBUTIONS
from contracts.api.statistics import DatasetStatistics
from contracts.api.status import SiteHeartbeat, SiteProblem
from contracts.digests import Digest
from contracts.errors import ProtocolError
from contracts.job import Job
from contracts.protocol.terms import MAX_ROUNDS
from contracts.sanitize import describe_validation_error
from contracts.task import TaskSpec
from contracts.task.recipe import Recipe, list_proposals
from contracts.traffic import Traffic
from tier_local.devices import AttnImplementation, DeviceSetting, DeviceType
from tier_local.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    ModelNotFoundError,
    PolicyRefusalError,
    SiteRefusalError,
)
from tier_local.network import Roster, SiteName
from tier_local.privacy.masking import Hex, Hex32, SignedKey
from tier_local.report import ExclusionReason, SiteLosses
from tier_local.rules import Rule
from tier_local.site.policy.schema import Destination
from tier_local.training.scoring import StratumSums
from tier_local.workers.agent import WorkerPlan
from tier_local.workers.settings import WorkerSettings

JobKind = Literal["train", "evaluate", "statistics"]
JOB_KIND_LABELS: Mapping[JobKind, str] = {"train": "training", "evaluate": "voting"}
"""The kinds of job that make up a round."""
MaskedPart = Literal["update", "lora_B", "lora_A", "vote"]
"""The sums of secure aggregation."""
PARENT = "parent"
"""Key of the parent among a job's adapters."""

_FAILURE = "failure"
_ASSIGNMENT = "assignment"
_REPLY = "reply"
_HEARTBEAT = "heartbeat"

Meta = dict[str, Any]
Count = Annotated[int, Field(ge=0, le=2**53)]


class _StrictModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class _JsonFile(_StrictModel):
    @classmethod
    def read(cls, path: Path) -> Self:
        """Read and validate the JSON file at `path`."""
        return cls.model_validate_json(path.read_bytes())

    def write(self, path: Path) -> None:
        """Write this object to `path` as JSON."""
        path.write_text(self.model_dump_json(indent=2))


class FileReference(_StrictModel):
    """Address of a published file: the NVFlare cell that serves it, and its id there."""

    owner_cell: str
    reference: str


class MaskRequest(_StrictModel):
    """Asks a site to mask its finished result for one sum, over the sites that `keys` names."""

    part: MaskedPart
    keys: Annotated[dict[SiteName, SignedKey], Field(max_length=100)]


class UnmaskRequest(_StrictModel):
    """Asks a site for the seed of its self mask, with every site's signature on the cohort."""

    signatures: Annotated[dict[SiteName, Hex], Field(max_length=100)]


class Assignment(_StrictModel):
    """The work that the server requests from every site."""

    kind: JobKind
    spec: str
    """The task spec's canonical JSON."""
    parent_digest: Digest
    round_number: Annotated[int, Field(ge=1, le=MAX_ROUNDS)]
    """The task's round, which determines the learning rate."""
    inner_round: Annotated[int, Field(ge=1)] = 1
    inner_rounds: Annotated[int, Field(ge=1, le=2**53)] = 1
    """Number of assignments that the server plans for this job, for progress and timeouts.

    With gradient averaging these are the steps; in the first assignment, their upper limit.
    """
    average_digest: Digest | None = None
    """Digest of what replaces the parent: the last average, or in a cycle the last site's adapter."""
    adapters: Annotated[dict[str, FileReference], Field(max_length=MAX_CONTRIBUTIONS + 1)]
    """The adapters' canonical files, under the same names as in the `Job`."""
    adapter_digests: Annotated[dict[str, Digest], Field(max_length=MAX_CONTRIBUTIONS + 1)] = {}
    """Digests of the adapters from which the server removed an outer optimizer's momentum, by name."""
    recipes: Annotated[dict[str, Recipe], Field(max_length=MAX_CONTRIBUTIONS)] = {}
    """Further adapters to evaluate, by name, which the site computes from the parent and `proposals`."""
    proposals: Annotated[dict[Digest, FileReference], Field(max_length=MAX_CONTRIBUTIONS)] = {}
    """The round's proposal files, by digest."""
    approved_policy_digests: dict[SiteName, Digest] = {}
    """Copied from the `Job`. Each site compares its entry with its current policy."""
    is_precheck: bool = False
    """Whether the site only says if it would accept the work. No adapters are included then."""
    is_dry_run: bool = False
    """Like `is_precheck`, but the site also checks its base model, tokenizer and device."""
    destination: Destination = "consortium"
    members: Annotated[tuple[SiteName, ...], Field(max_length=100)] = ()
    """The sites of a swarm, or of a job with secure aggregation."""
    masking: MaskRequest | UnmaskRequest | None = None
    """If set, the site takes this step of secure aggregation instead of working."""
    updates: Annotated[dict[SiteName, FileReference], Field(max_length=100)] = {}
    """The members' encrypted updates. If there are any, the site aggregates them instead of training."""

    @model_validator(mode="after")
    def _check_average(self) -> Self:
        if self.average_digest is None and self.inner_round > 1:
            raise ValueError("every inner round but the first starts from an average")
        return self

    @model_validator(mode="after")
    def _check_recipes(self) -> Self:
        if self.recipes and (self.kind != "evaluate" or self.recipes.keys() & self.adapters.keys()):
            raise ValueError("recipes are only for evaluation, and need names of their own")
        if len(self.adapters) + len(self.recipes) > MAX_CONTRIBUTIONS + 1:
            raise ValueError(f"at most {MAX_CONTRIBUTIONS} adapters are evaluated besides the parent")
        if not self.is_precheck and sorted(self.proposals) != list_proposals(self.recipes.values()):
            raise ValueError("the proposals must be exactly those that the recipes use")
        return self

    @classmethod
    def from_job(cls, job: Job, roster: Roster) -> Self:
        """Build the server's first training or evaluation request to the sites, with `adapters` empty."""
        spec = job.spec
        return cls(
            kind=job.kind,
            spec=spec.canonical_bytes().decode(),
            parent_digest=job.parent_digest,
            round_number=job.round_number,
            inner_rounds=spec.training.max_inner_rounds if job.kind == "train" else 1,
            adapters={},
            approved_policy_digests=roster.approved_policy_digests,
            is_dry_run=job.is_dry_run,
            destination=job.destination,
            members=roster.sites
            if spec.training.workflow == "swarm" or spec.training.secure_aggregation
            else (),
        )

    def count_earlier_inner_rounds(self, spec: TaskSpec) -> int:
        """Return the number of inner rounds that the task has had before this one, in all of its rounds."""
        return (self.round_number - 1) * spec.training.inner_rounds + self.inner_round - 1


class LossSums(_StrictModel):
    """Serializable form of `StratumSums`: one entry per stratum, in the order of the task's labels."""

    loss_sums_nats: tuple[float, ...]
    records: tuple[Count, ...]
    pooled_loss_sum_nats: float = 0.0
    pooled_records: Count = 0
    """Records that are in none of the strata's sums, because those would describe too few patients."""

    @classmethod
    def from_stratum_sums(cls, sums: StratumSums) -> Self:
        """Convert each data subset's loss sum and record count from NumPy arrays to this JSON-ready model."""
        return cls(
            loss_sums_nats=tuple(sums.loss_sums.tolist()),
            records=tuple(sums.record_counts.tolist()),
            pooled_loss_sum_nats=sums.pooled_loss_sum,
            pooled_records=sums.pooled_records,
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
        )


class Reply(_StrictModel):
    """A site's successful reply. Withheld metrics appear as zero counts and no losses or device."""

    adapter: FileReference | None = None
    """The trained adapter, or with gradient averaging the gradient. In a swarm, only the average is plain."""
    records: Count = 0
    records_too_long: Count = 0
    trained_tokens: Count = 0
    device: DeviceType | None = None
    first_loss_nats: float | None = None
    last_loss_nats: float | None = None
    sums: dict[str, LossSums] = {}
    """Loss sums by adapter name; set only in an evaluate job."""
    statistics: DatasetStatistics | None = None
    masking_key: SignedKey | None = None
    """With secure aggregation, this takes the place of the result. `adapter` later names the masked one."""
    earlier_cohort: Annotated[tuple[SiteName, ...], Field(max_length=100)] = ()
    """If the work is a retry, the only sites with which this one will be summed."""
    cohort_signature: Hex | None = None
    self_mask_seed: Hex32 | None = None


class SiteFile(_JsonFile):
    """A site's local settings. Neither jobs nor other sites can change them."""

    site: SiteName
    data_folder: Path
    dataset: str | None = None
    """Set during a job if `data_folder` is that of a named data set."""
    model_cache: Path
    threads: int
    device: DeviceSetting = "auto"
    attn_implementation: AttnImplementation | None = None
    workers: WorkerSettings | None = None
    """None works in the site's own process."""
    idle_timeout_seconds: float | None = None
    """Idle time after which the model is freed. None keeps it until the cache is closed."""
    progress_file: Path
    recipient: str = "the network's server"
    """Who receives the replies, as written to the egress log."""
    is_simulated: bool = False
    """Whether the whole network runs on this machine. Only then may a site work without a policy."""
    policy_file: Path | None = None
    """The hospital's own policy."""
    state_folder: Path | None = None
    """Holds the egress log and the checkpoints. Always set together with `policy_file`."""
    checkpoint_folder: Path | None = None
    """Holds the checkpoints of a site without a state folder. If both are None, it saves none."""
    certificate_expires_unix_s: int | None = None
    """Expiry of the site's TLS certificate, if it has one. The server sees it on every connection anyway."""
    key_file: Path | None = None
    """The certificate's private key, which signs the site's messages in secure aggregation."""

    @property
    def worker_plan(self) -> WorkerPlan | None:
        """The settings from which the site's worker processes are started, or None if it has no workers."""
        if self.workers is None:
            return None
        return WorkerPlan(
            settings=self.workers, device=self.device, threads=self.threads, model_cache=self.model_cache
        )

    @property
    def local_device(self) -> DeviceSetting:
        """The device that the site uses on its own machine: `cpu` if its workers run elsewhere."""
        return "cpu" if self.workers is not None and self.workers.is_remote else self.device

    @classmethod
    def load(cls, folder: Path, site: str) -> Self:
        """Read a site's local settings from `<site>.json` in `folder`.

        Raises:
            InvalidInputError: The file is missing or invalid.
        """
        path = folder / f"{site}.json"
        try:
            return cls.read(path)
        except OSError as error:
            raise InvalidInputError(f"cannot read the site file {path}: {error.strerror}") from error
        except ValidationError as error:
            raise InvalidInputError(
                f"site file {path}: {describe_validation_error(error, 'the file')}"
            ) from error


SITE_FILES_VARIABLE = "COLLEGIUM_SITE_FILES"
"""Environment variable that tells a site's processes which folder holds their `SiteFile`."""

RESULT_FILE = "adapter.safetensors"


class DryRunFailure(_StrictModel):
    """Why a site could not train or vote in a dry run. `rule` is set if its policy refused."""

    site: SiteName
    kind: JobKind
    message: str
    rule: Rule | None = None


class Outcome(_StrictModel):
    """The result of a job: the network's aggregate metrics, or the reason for failure."""

    failure: str | None = None
    exit_code: ExitCode = ExitCode.OK
    refused_by: SiteName | None = None
    """The site whose policy refused the job."""
    rule: str | None = None
    """The policy rule by which that site refused."""
    records: int = 0
    records_too_long: int = 0
    trained_tokens: int = 0
    devices: dict[DeviceType, int] = {}
    strata: int = 0
    losses_nats: dict[str, float | None] = {}
    """Per adapter in an evaluate job; ``first`` and ``last`` in a train job."""
    sites: tuple[SiteName, ...] = ()
    """The sites whose replies were aggregated."""
    sites_left_out: dict[SiteName, ExclusionReason] = {}
    traffic: Traffic = Traffic()
    """Bytes of the files that the network's server sent to its sites and received from them."""
    statistics: DatasetStatistics | None = None
    """The sum over the sites; set only in a statistics job."""
    site_losses: dict[SiteName, SiteLosses] = {}
    """Set only in an evaluate job whose destination is a site report."""
    dry_run_failures: tuple[DryRunFailure, ...] = ()
    """Set only in a dry run."""
    heartbeats: tuple[SiteHeartbeat, ...] = ()
    """The status of every site that replied, even if the job failed."""

    @classmethod
    def from_error(cls, error: InnerRoundError | ProtocolError | OSError) -> Self:
        """Build the outcome of a job that failed with `error`; for a refusal, with the site and the rule."""
        if isinstance(error, OSError):
            error = JobFailedError(f"the network's server: {error.strerror or type(error).__name__}")
        code = error.exit_code if isinstance(error, InnerRoundError) else JobFailedError.exit_code
        if isinstance(error, SiteRefusalError):
            return cls(failure=str(error), exit_code=code, refused_by=error.site, rule=error.rule.value)
        return cls(failure=str(error), exit_code=code)


def load_site_file(site: str) -> SiteFile:
    """Read a site's local settings from `$COLLEGIUM_SITE_FILES/<site>.json`.

    Raises:
        InvalidInputError: The variable is not set, or the file is missing or invalid.
    """
    folder = os.environ.get(SITE_FILES_VARIABLE)
    if folder is None:
        raise InvalidInputError(f"the site was started without {SITE_FILES_VARIABLE}")
    return SiteFile.load(Path(folder), site)


def encode_assignment(assignment: Assignment) -> Meta:
    """Encode the server's work request to the sites as NVFlare message metadata."""
    return {_ASSIGNMENT: assignment.model_dump(mode="json")}


def decode_assignment(meta: Mapping[str, Any]) -> Assignment:
    """Parse and validate the server's work request from the metadata of an NVFlare message.

    Raises:
        InvalidInputError: It is missing or invalid.
    """
    try:
        return Assignment.model_validate(meta.get(_ASSIGNMENT))
    except ValidationError as error:
        raise InvalidInputError(
            "the assignment is malformed, or from another version of Collegium"
        ) from error


def encode_reply(reply: Reply) -> Meta:
    """Encode a site's training or evaluation result as NVFlare message metadata."""
    return {_REPLY: reply.model_dump(mode="json")}


def decode_reply(meta: Mapping[str, Any]) -> Reply:
    """Parse and validate a site's successful reply from the metadata of an NVFlare message.

    Raises:
        JobFailedError: It is missing or invalid.
    """
    try:
        return Reply.model_validate(meta.get(_REPLY))
    except ValidationError as error:
        raise JobFailedError("the reply is malformed, or from another version of Collegium") from error


def encode_failure(error: InnerRoundError) -> Meta:
    """Encode an error's exit code and message as the metadata of a site's NVFlare reply.

    Also records the violated policy rule, or that the base model is missing. Nothing is redacted here.
    """
    failure: Meta = {"exit_code": int(error.exit_code), "message": str(error)}
    if isinstance(error, PolicyRefusalError):
        failure["rule"] = error.rule.value
    elif isinstance(error, ModelNotFoundError):
        failure["is_model_missing"] = True
    return {_FAILURE: failure}


def is_failure(meta: Mapping[str, Any]) -> bool:
    """Return whether message metadata reports a failure, without validating that failure."""
    return meta.get(_FAILURE) is not None


def decode_failure(meta: Mapping[str, Any]) -> tuple[ExitCode, str] | None:
    """Return the exit code and text of the failure in message metadata, or None if there is none.

    Raises:
        JobFailedError: The failure is malformed.
    """
    failure = meta.get(_FAILURE)
    try:
        return None if failure is None else (ExitCode(failure["exit_code"]), str(failure["message"]))
    except (TypeError, KeyError, ValueError) as error:
        raise JobFailedError("the failure is malformed, or from another version of Collegium") from error


def decode_refusal_rule(meta: Mapping[str, Any]) -> Rule | None:
    """Return the hospital policy rule that a site's reply cites for refusing work, or None if it cites none.

    Raises:
        JobFailedError: The rule is unknown to this version.
    """
    name = meta.get(_FAILURE, {}).get("rule")
    try:
        return None if name is None else Rule(name)
    except ValueError as error:
        raise JobFailedError("the refusal names a rule that this version does not know") from error


def encode_heartbeat(heartbeat: SiteHeartbeat) -> Meta:
    """Encode a site's status report as NVFlare message metadata, to be merged into its reply."""
    return {_HEARTBEAT: heartbeat.model_dump_json(exclude_defaults=True)}


def decode_heartbeat(site: str, meta: Mapping[str, Any]) -> SiteHeartbeat:
    """Return the status that a site attached to its reply, such as its certificate's expiry.

    The name is always `site`, whatever the reply claims, and `problem` is derived from the reply's failure,
    if any. A missing or malformed status counts as empty and never raises.
    """
    try:
        reported = SiteHeartbeat.model_validate_json(meta[_HEARTBEAT])
    except (KeyError, ValidationError):
        reported = SiteHeartbeat(name=site)
    return reported.model_copy(update={"name": site, "problem": _decode_site_issue(meta)})


def update_heartbeat(earlier: SiteHeartbeat | None, site: str, meta: Mapping[str, Any]) -> SiteHeartbeat:
    """Return a site's status after another of its replies in the same job.

    Args:
        earlier: Its status after its previous reply, if any.
        site: The site's name.
        meta: The metadata of the new reply.
    """
    heartbeat = decode_heartbeat(site, meta).merge(earlier)
    # In a dry run, accepting the vote must not clear an earlier refusal to train.
    return heartbeat.model_copy(update={"problem": heartbeat.problem or (earlier and earlier.problem)})


def _decode_site_issue(meta: Mapping[str, Any]) -> SiteProblem | None:
    match meta.get(_FAILURE):
        case None:
            return None
        case {"rule": rule}:
            return "stopped" if rule == Rule.KILL_SWITCH.value else "policy_refused"
        case {"is_model_missing": True}:
            return "model_missing"
        case _:
            return "failed"
