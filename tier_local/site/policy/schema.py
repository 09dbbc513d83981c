"""Schema and loader of a hospital's policy file, and the rules that need no stored state.

The policy is a JSON file at the hospital (`collegium.policy/3`, see `docs/reference/hospital-policy.md`).
Limits are required, and `null` means "no limit". Only two may be omitted, which equals `null`:
`work.max_epochs_per_task` and `secure_aggregation`.
The file is never cached.

`site.permit` applies the policy, and `budgets` counts usage against its limits.
"""

import json
import os
import stat
from collections.abc import Iterator
from datetime import UTC, datetime, time, timedelta
from operator import not_
from pathlib import Path
from typing import Annotated, Any, Literal, Self, get_args
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import rfc8785
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    StringConstraints,
    ValidationError,
    model_validator,
)

from collegium.common.system.text_file import decode_text
from contracts.digests import ZERO_DIGEST, Digest, sha256_digest
from contracts.job import GrantedUse, JobKind, OtherDestination, ResultDestination
from contracts.protocol.terms import MAX_ROUNDS, format_unix_time
from contracts.sanitize import describe_validation_error
from contracts.task import TaskSpec
from contracts.task.base_model import NoSource, Precision
from contracts.task.privacy import TargetDelta
from contracts.task.training import MIN_MASKING_SITES, PeerWorkflow, TrainerName, Training
from contracts.versions import POLICY, SCHEMA_KEY
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.network import SiteName
from tier_local.common.rules import Rule

MAX_POLICY_BYTES = 1 << 16
MAX_EPSILON_PER_TASK, MAX_TOTAL_EPSILON, MAX_DELTA = 10, 20, 1e-5
"""The highest limits that a policy may set. Higher ones would amount to a waiver without its disclosure."""
PAUSE_FILE = "STOP"
"""The site is paused while this file exists next to its policy. Renaming it would end existing pauses."""
_FORMAT_2 = "collegium.policy/2"
"""Differs only in its grants, whose use `statistics` included validation."""
_WRITABLE_BY_OTHERS = stat.S_IWGRP | stat.S_IWOTH

Day = Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
_DAYS: tuple[Day, ...] = get_args(Day)
Fingerprint = Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{64}$")]
DatasetName = Annotated[str, StringConstraints(pattern=r"^[a-z0-9][a-z0-9_\-]{0,63}$")]
ROUND_USES: tuple[GrantedUse, ...] = ("train", "evaluate")
"""The uses that take part in a task's rounds: training and voting."""
VALIDATION_USES: tuple[GrantedUse, ...] = ("statistics", "validate")
"""The uses that a hospital grants if it only validates. The counts describe its patients in the report."""
ROOT_DATASET = "default"
"""Names the records in the data folder itself. Like any other name, it is never implied."""


def _validate_time_zone(name: str) -> str:
    try:
        ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise ValueError("unknown time zone; use an IANA name such as Europe/Berlin") from error
    return name


def _cap(highest: float) -> AfterValidator:
    def validate(limit: float) -> float:
        if limit > highest:
            raise ValueError(
                f"a limit above {highest:g} hardly protects a patient. Lower it; to permit more on one data "
                "set, run `collegium hospital waive`, which first shows what that exposes"
            )
        return limit

    return AfterValidator(validate)


ClockTime = Annotated[str, StringConstraints(pattern=r"^([01][0-9]|2[0-3]):[0-5][0-9]$")]
_Steps = Annotated[int, Field(ge=1, le=10**9)]
Digests = Annotated[tuple[Digest, ...], Field(min_length=1, max_length=1000)]
AnyValue = Literal["any"]
OutsideWeights = Literal["base-model", "initial-adapter"]
"""Weights that a task's author chooses, and that a site cannot recompute."""


class _PolicyModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", strict=True, allow_inf_nan=False)


class Grant(_PolicyModel):
    """The approval of one task: on which records, for what, how much and until when."""

    dataset: DatasetName
    """The one data set that the task gets."""
    uses: Annotated[tuple[GrantedUse, ...], Field(min_length=1, max_length=4)]
    """Training, votes (`evaluate`), counts (`statistics`) and validation."""
    rounds: Annotated[int, Field(ge=1, le=MAX_ROUNDS)]
    """The rounds to take part in, including those under earlier grants for the task."""
    expires_unix_s: Annotated[int, Field(ge=0, le=10**11)]
    """When work on the task stops, even within a round."""
    outside_weights: Annotated[tuple[OutsideWeights, ...], Field(max_length=2)] = Field((), exclude_if=not_)
    """The author's weights that the hospital accepts, although its site cannot recompute them."""
    relies_on: Annotated[tuple[SiteName, ...], Field(max_length=100)] = Field((), exclude_if=not_)
    """The `peers` that the hospital trusts to add their shares of a step's noise, and to keep them secret."""


class Dataset(_PolicyModel):
    """The hospital's declarations about a data set. One without an entry has these defaults."""

    one_row_per_person: bool = False
    """Whether no person has several records, so that ε per record is ε per patient."""
    privacy_waived: bool = False
    """Whether approved tasks may use it without differential privacy."""
    records_digest: Digest | None = None
    """The digest of its files when they were last registered or waived. Other files get the defaults."""
    refresh_digests: Annotated[tuple[Digest, ...], Field(max_length=8)] = Field((), exclude_if=not_)
    """While a refresh replaces the files one by one, the mixtures that the waiver covers too."""

    def restrict_to(self, records_digest: str | None) -> "Dataset":
        """Return the declarations that hold for the files with this `hash_record_files`.

        Files that were replaced without registering them, as in an external data folder, get the defaults.
        """
        if self.records_digest in (None, records_digest or ZERO_DIGEST):
            return self
        if records_digest in self.refresh_digests:
            return Dataset(privacy_waived=self.privacy_waived, records_digest=records_digest)
        return Dataset()


class WorkLimits(_PolicyModel):
    """Limits on the amount of training. Null means no limit; a day is a sliding 24-hour window."""

    max_steps_per_round: _Steps | None
    """The highest `training.steps` of a task."""
    max_epochs_per_round: Annotated[float, Field(gt=0, le=1_000_000)] | None
    """Passes over the records in one round."""
    max_steps_per_day: _Steps | None
    """Steps started in any 24 hours."""
    max_steps_per_task: _Steps | None
    """Steps ever started for one task."""
    max_epochs_per_task: Annotated[float, Field(gt=0, le=1_000_000)] | None = Field(None, exclude_if=not_)
    """Passes over the records ever started for one task."""


class ResourceLimits(_PolicyModel):
    """Limits on the memory and GPU use of the site's process."""

    max_memory_bytes: Annotated[int, Field(ge=1 << 28, le=1 << 46)] | None
    """Writable memory (`RLIMIT_DATA`), without the memory-mapped base model. Null uses the free memory."""
    gpu_memory_fraction: Annotated[float, Field(gt=0, le=1)] | None
    """The share of a GPU's memory. Null forbids GPU use."""


class TimeWindow(_PolicyModel):
    """A daily time window. It wraps past midnight if `end` <= `start`; equal times mean 24 hours."""

    days: Annotated[tuple[Day, ...], Field(min_length=1, max_length=7)]
    """The weekdays on which the window starts."""
    start: ClockTime
    """The time at which it starts, such as `20:00`."""
    end: ClockTime
    """The time at which it ends."""


class AllowedHours(_PolicyModel):
    """The times at which work is permitted, in local time of one time zone."""

    time_zone: Annotated[str, StringConstraints(max_length=100), AfterValidator(_validate_time_zone)]
    """An IANA name, such as `Europe/Berlin`."""
    windows: Annotated[tuple[TimeWindow, ...], Field(min_length=1, max_length=50)]
    """Work is permitted within any of these."""

    def contains(self, now_unix_s: float) -> bool:
        """Return whether a Unix time falls within the hours in which the hospital's policy permits work."""
        local = datetime.fromtimestamp(now_unix_s, tz=UTC).astimezone(ZoneInfo(self.time_zone))
        today, yesterday = _DAYS[local.weekday()], _DAYS[(local - timedelta(days=1)).weekday()]
        return any(_covers(window, local.time(), today, yesterday) for window in self.windows)


class PrivacyLimits(_PolicyModel):
    """The differential privacy per patient that a task must have, unless its data set has a waiver."""

    delta: Annotated[TargetDelta, _cap(MAX_DELTA)]
    """The largest δ of a task, at most 1e-5. The total has the largest δ of the tasks so far."""
    max_epsilon_per_task: Annotated[float, Field(gt=0), _cap(MAX_EPSILON_PER_TASK)]
    """The largest ε of a task. At most 10."""
    max_total_epsilon: Annotated[float, Field(gt=0), _cap(MAX_TOTAL_EPSILON)]
    """Each patient's budget for all tasks together, whatever their data sets. At most 20; it never renews."""


class SecureAggregation(_PolicyModel):
    """The requirement that this hospital's updates and votes leave only as part of a sum."""

    min_sites: Annotated[int, Field(ge=MIN_MASKING_SITES)]
    """The fewest `peers` in such a sum, including this hospital."""


class Policy(_PolicyModel):
    """A hospital's policy. Load it with `read_policy`."""

    schema_version: Literal["collegium.policy/3"] = Field(alias="schema")
    """The format's version."""
    site: SiteName
    """This hospital's name in its network."""
    grants: dict[Digest, Grant]
    """The approved tasks, by the digests of their specs."""
    refusals: tuple[Digest, ...] = Field(default=(), exclude_if=not_)
    """The latest tasks that the hospital has refused. A task without a grant gets nothing either way."""
    datasets: dict[DatasetName, Dataset]
    """What the hospital has declared about each data set, by its name."""
    plugins: tuple[Digest, ...] = Field(default=(), exclude_if=not_)
    """Digests of the plugins that may run."""
    workflows: tuple[PeerWorkflow, ...] = Field(default=(), exclude_if=not_)
    """The permitted workflows in which another hospital sees this one's update."""
    peers: dict[SiteName, Fingerprint] = Field(default_factory=dict, exclude_if=not_)
    """For a swarm, secure aggregation or shared noise, each hospital's key fingerprint."""
    destinations: tuple[OtherDestination, ...] = Field(default=(), exclude_if=not_)
    """Permitted destinations of results, besides the consortium."""
    base_models: Digests | AnyValue
    """The digests of the permitted base models."""
    precisions: Annotated[tuple[Precision, ...], Field(min_length=1, max_length=10)] | AnyValue
    """Numeric precisions in which a base model may be loaded."""
    trainers: Annotated[tuple[TrainerName, ...], Field(min_length=1, max_length=100)] | AnyValue
    """Permitted trainers by name: `builtin`, or those of the approved plugins."""
    max_completion_tokens: Annotated[int, Field(ge=1, le=1 << 20)] | None
    """Records with longer completions are not trained on, because a model may repeat them verbatim."""
    work: WorkLimits
    resources: ResourceLimits
    hours: AllowedHours | None
    """When work is permitted; null for always."""
    min_records: Annotated[int, Field(ge=1, le=10**12)]
    """The fewest usable records with which a job runs."""
    min_group_records: Annotated[int, Field(ge=1, le=10**6)]
    """The fewest records that a count or a sum may describe."""
    max_replies_per_day: Annotated[int, Field(ge=1, le=10**9)] | None
    """Limit on replies that depend on records, in any 24 hours."""
    privacy: PrivacyLimits
    secure_aggregation: SecureAggregation | None = Field(None, exclude_if=not_)
    share_gradients: bool
    """Whether a task may send the server the gradient of every batch, without noise."""
    share_error_messages: bool
    """Whether error messages may be sent to the server. They never are once records were opened."""
    share_egress_summary: bool
    """Whether replies include a summary of the egress log, which the network reports to the hub."""
    share_status: bool = True
    """Whether the network tells the hub this hospital's name and state. If not, the hub only counts it."""

    @model_validator(mode="after")
    def _check_peers(self) -> Self:
        if (self.secure_aggregation or "swarm" in self.workflows) and self.site not in self.peers:
            raise ValueError("peers: list each hospital's key from `collegium hospital status`, also yours")
        if len(set(self.peers.values())) < len(self.peers):
            raise ValueError("peers: each hospital needs a key of its own")
        if self.secure_aggregation and len(self.peers) < self.secure_aggregation.min_sites:
            raise ValueError("peers: list at least secure_aggregation.min_sites hospitals")
        return self

    @property
    def digest(self) -> str:
        """SHA-256 of the policy as canonical JSON (RFC 8785), without tasks, data sets and plugins.

        A network signs this digest for each task, so it must not change when another task is approved or
        revoked. It also omits the pinned peers, which change with every renewed certificate, and
        `share_status`, which a hospital may withdraw at any time. It names format 2,
        so that what a network has signed holds in both formats.
        """
        omitted = {"grants", "refusals", "datasets", "plugins", "peers", "share_status"}
        fields = self.model_dump(mode="json", by_alias=True, exclude=omitted)
        return sha256_digest(rfc8785.dumps(fields | {SCHEMA_KEY: _FORMAT_2}))

    def validates_only(self, task_digest: str) -> bool:
        """Return whether a task is approved, but neither for training nor for votes."""
        return task_digest in self.grants and set(self.grants[task_digest].uses).isdisjoint(ROUND_USES)

    def approves(self, task_digest: str) -> bool:
        """Return whether the task with this spec digest has a grant, even an expired one."""
        return task_digest in self.grants

    def get_dataset(self, name: str) -> Dataset:
        """Return what the hospital has declared about a data set."""
        return self.datasets.get(name, Dataset())


def find_refusals(
    policy: Policy,
    spec: TaskSpec,
    use: JobKind,
    now_unix_s: float,
    destination: ResultDestination = "consortium",
) -> Iterator[PolicyRefusalError]:
    """Yield the rule and reason for each way in which a job would violate the hospital's policy.

    Budgets and a pause depend on stored state and are checked by the permit.

    Args:
        policy: The hospital's policy.
        spec: The task.
        use: The kind of job.
        now_unix_s: The current time, compared with the policy's hours.
        destination: Where the network says that it will send the results.
    """
    digest, model = spec.digest, spec.base_model
    if policy.hours is not None and not policy.hours.contains(now_unix_s):
        yield PolicyRefusalError(
            Rule.HOURS, f"the current time is outside the policy's hours ({policy.hours.time_zone})"
        )
    if (grant := policy.grants.get(digest)) is None:
        yield PolicyRefusalError(
            Rule.TASKS,
            f"the task is not approved; review it with `collegium hospital approve {digest}`",
        )
    else:
        yield from _find_grant_refusals(policy, grant, spec, use, now_unix_s)
    if policy.base_models != "any" and model.digest not in policy.base_models:
        yield PolicyRefusalError(
            Rule.BASE_MODELS,
            f"the base model {model.digest} is not among the policy's base models",
        )
    if policy.precisions != "any" and model.precision not in policy.precisions:
        yield PolicyRefusalError(
            Rule.PRECISIONS, f"the precision {model.precision} is not among the policy's precisions"
        )
    if refusal := find_plugin_refusal(policy, spec.plugin):
        yield refusal
    if destination not in ("consortium", *policy.destinations):
        yield PolicyRefusalError(Rule.DESTINATIONS, f"{destination} is not among the policy's destinations")
    if use == "train":
        yield from _find_training_refusals(policy, spec.training)
    yield from find_masking_refusals(policy, spec, use)
    if use == "train" and spec.training.gradient_averaging and not spec.shares_noise:
        yield from _find_gradient_refusals(policy, spec.training.batch_size, spec.training.steps)


def find_plugin_refusal(policy: Policy, plugin: str | None) -> PolicyRefusalError | None:
    """Return a refusal if a task has a plugin whose digest the hospital has not approved."""
    if plugin is None or plugin in policy.plugins:
        return None
    return PolicyRefusalError(
        Rule.PLUGINS,
        f"the plugin {plugin} is not approved; review it with `collegium hospital plugin --approve {plugin}`",
    )


def find_base_model_refusal(grant: Grant, spec: TaskSpec) -> PolicyRefusalError | None:
    """Return a refusal if a task has a base model that its grant does not accept."""
    if isinstance(spec.base_model.source, NoSource) or "base-model" in grant.outside_weights:
        return None
    return PolicyRefusalError(
        Rule.WEIGHTS,
        f"the task's author chose the base model {spec.base_model.source}, and whoever made that model could "
        "have crafted it to copy records into your network's update. If you trust its publisher, approve "
        "with `--accept-weights base-model`",
    )


def find_privacy_gap(limits: PrivacyLimits, dataset: Dataset, spec: TaskSpec) -> str | None:
    """Return why a task needs a waiver to use a data set, or None if it protects the patients enough."""
    if (offered := spec.privacy) is None:
        return "the task has no differential privacy"
    if offered.epsilon > limits.max_epsilon_per_task or offered.delta > limits.delta:
        return (
            f"the task has ε = {offered.epsilon:g} and δ = {offered.delta:g}, but `privacy` in the policy "
            f"permits {limits.max_epsilon_per_task:g} and {limits.delta:g}"
        )
    if offered.unit == "record" and not dataset.one_row_per_person:
        return "the task's ε holds per record, but the data set is not declared to have one row per person"
    return None


def find_privacy_refusal(
    limits: PrivacyLimits, name: str, dataset: Dataset, spec: TaskSpec
) -> PolicyRefusalError | None:
    """Return a refusal if a task needs a waiver that the data set `name` does not have."""
    if dataset.privacy_waived or (gap := find_privacy_gap(limits, dataset, spec)) is None:
        return None
    remedy = "Ask"
    if find_privacy_gap(limits, Dataset(one_row_per_person=True), spec) is None:
        remedy = "If no person has two rows, register the records with --one-row-per-person. Otherwise ask"
    return PolicyRefusalError(
        Rule.PRIVACY,
        f"the data set {name} requires differential privacy per patient, and {gap}. {remedy} the task's "
        "author for a version that has it, or see what a waiver would expose: "
        f"`collegium hospital waive {name}`",
    )


def find_masking_refusals(policy: Policy, spec: TaskSpec, use: JobKind) -> Iterator[PolicyRefusalError]:
    """Yield a refusal unless the task and the policy agree on secure aggregation. Only rounds need peers."""
    if policy.secure_aggregation is not None and not spec.training.secure_aggregation:
        yield PolicyRefusalError(
            Rule.SECURE_AGGREGATION, "the policy requires secure aggregation, but the task has none"
        )
    elif policy.secure_aggregation is None and spec.training.secure_aggregation and use in ROUND_USES:
        yield PolicyRefusalError(
            Rule.SECURE_AGGREGATION,
            "to train or vote, the task needs secure_aggregation and peers in the policy",
        )


def _find_grant_refusals(
    policy: Policy, grant: Grant, spec: TaskSpec, use: JobKind, now_unix_s: float
) -> Iterator[PolicyRefusalError]:
    if now_unix_s >= grant.expires_unix_s:
        yield PolicyRefusalError(
            Rule.EXPIRED,
            f"the task's approval expired on {format_unix_time(grant.expires_unix_s)}; approve it again",
        )
    if use not in grant.uses:
        yield PolicyRefusalError(
            Rule.DATASETS, f"the task is not approved for '{use}'; approve it again, and add `--use {use}`"
        )
    if refusal := find_privacy_refusal(
        policy.privacy, grant.dataset, policy.get_dataset(grant.dataset), spec
    ):
        yield refusal
    if use != "statistics" and (refusal := find_base_model_refusal(grant, spec)):
        yield refusal


def _find_training_refusals(policy: Policy, training: Training) -> Iterator[PolicyRefusalError]:
    if policy.trainers != "any" and training.trainer not in policy.trainers:
        yield PolicyRefusalError(
            Rule.TRAINERS, f"the trainer {training.trainer} is not among the policy's trainers"
        )
    if training.workflow not in ("fedavg", *policy.workflows):
        yield PolicyRefusalError(Rule.WORKFLOWS, f"{training.workflow} is not among the policy's workflows")
    max_steps = policy.work.max_steps_per_round
    if max_steps is not None and training.steps > max_steps:
        yield PolicyRefusalError(
            Rule.STEPS_PER_ROUND,
            f"the task needs {training.steps} steps per round, but the policy permits {max_steps}",
        )


def _find_gradient_refusals(policy: Policy, batch_size: int, steps: int) -> Iterator[PolicyRefusalError]:
    if not policy.share_gradients:
        yield PolicyRefusalError(
            Rule.GRADIENTS, "the task uses gradient averaging, but share_gradients is false"
        )
    if batch_size < policy.min_group_records:
        yield PolicyRefusalError(
            Rule.GRADIENTS,
            f"each gradient covers {batch_size} records, but min_group_records is {policy.min_group_records}",
        )
    # The precheck of a job is a reply too.
    if policy.max_replies_per_day is not None and steps + 1 > policy.max_replies_per_day:
        yield PolicyRefusalError(
            Rule.REPLIES_PER_DAY,
            f"a round with gradient averaging takes up to {steps + 1} replies, "
            f"but max_replies_per_day is {policy.max_replies_per_day}",
        )


def read_policy(path: Path) -> Policy:
    """Read and validate a policy file.

    Raises:
        PolicyRefusalError: The file is missing or invalid, is not a regular file, or could have been written
            by another user.
    """
    try:
        data = _read_safely(path)
        return parse_policy(decode_text(data))
    except OSError as error:
        raise PolicyRefusalError(Rule.POLICY_FILE, f"{path}: {error.strerror or error}") from error
    except ValueError as error:
        raise PolicyRefusalError(Rule.POLICY_FILE, f"{path}: {error}") from error


def require_not_paused(policy_file: Path) -> None:
    """Raise `PolicyRefusalError` if the hospital has paused all work.

    Also raises if that cannot be checked. The policy itself is not read.
    """
    file = policy_file.with_name(PAUSE_FILE)
    try:
        file.lstat()
    except FileNotFoundError:
        return
    except OSError as error:
        raise PolicyRefusalError(Rule.PAUSED, f"{file}: {error.strerror}") from error
    raise PolicyRefusalError(
        Rule.PAUSED, f"the site is paused while {file} exists; run `collegium hospital resume`"
    )


def _covers(window: TimeWindow, moment: time, today: Day, yesterday: Day) -> bool:
    start, end = time.fromisoformat(window.start), time.fromisoformat(window.end)
    if start < end:
        return today in window.days and start <= moment < end
    return (today in window.days and moment >= start) or (yesterday in window.days and moment < end)


def _read_safely(path: Path) -> bytes:
    """Read the file, raising ValueError if another user could have written it."""
    _require_trusted_owner(path.parent.stat(), f"the folder {path.parent}")
    # O_NONBLOCK: opening a FIFO without a writer would block forever.
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    with os.fdopen(descriptor, "rb") as file:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise ValueError("not a regular file")
        _require_trusted_owner(status, "the file")
        data = file.read(MAX_POLICY_BYTES + 1)
    if len(data) > MAX_POLICY_BYTES:
        raise ValueError(f"the file is larger than {MAX_POLICY_BYTES} bytes")
    return data


def _require_trusted_owner(status: os.stat_result, what: str) -> None:
    if status.st_uid not in (0, os.geteuid()):
        raise ValueError(f"{what} belongs to another user")
    if status.st_mode & _WRITABLE_BY_OTHERS:
        raise ValueError(f"others can write to {what}; chmod go-w")


def parse_policy(data: str) -> Policy:
    """Parse a policy from JSON. Raises `ValueError`, which names the invalid field."""
    try:
        fields = _load_fields(data)
        if isinstance(fields, dict) and SCHEMA_KEY in fields:
            if fields[SCHEMA_KEY] == _FORMAT_2:
                return _convert_format_2(fields)
            POLICY.require_current(
                fields[SCHEMA_KEY], "convert it with the `collegium hospital upgrade` of release 0.2.0"
            )
        return Policy.model_validate_json(data)
    except ValidationError as error:
        raise ValueError(describe_validation_error(error, "the policy")) from None


def _convert_format_2(fields: dict[str, Any]) -> Policy:
    """Return a policy of format 2 in the current format.

    A grant of `statistics` also gets `validate` if it trains or votes. Any other may have been meant only for
    counts.
    """
    policy = Policy.model_validate_json(json.dumps(fields | {SCHEMA_KEY: POLICY.tag}))
    converted = {
        digest: grant.model_copy(update={"uses": tuple(dict.fromkeys((*grant.uses, "validate")))})
        for digest, grant in policy.grants.items()
        if "statistics" in grant.uses and not policy.validates_only(digest)
    }
    return policy.model_copy(update={"grants": policy.grants | converted})


def _load_fields(data: str) -> Any:
    """Parse JSON. Raises `ValueError`, also for a duplicate key, of which Pydantic would keep the last."""
    try:
        return json.loads(data, object_pairs_hook=_reject_duplicate_keys)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    names = [name for name, _ in pairs]
    if len(set(names)) != len(names):
        raise ValueError("a field appears twice")
    return dict(pairs)
