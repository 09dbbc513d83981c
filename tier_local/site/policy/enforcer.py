"""Policy enforcer: applies a hospital's policy to a job and logs everything that leaves.

The site's process calls it before records are opened, before and during training, and before any reply is
sent. It is installed at the hospital and cannot be replaced by a job. The policy, kill switch, egress log and
clock are read again at every check.

A site without a policy refuses all work, unless the whole network is simulated on one machine.
"""

import hashlib
import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol
from uuid import uuid4

import rfc8785

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.api.statistics import DatasetStatistics
from contracts.api.status import EgressSummary
from contracts.digests import ZERO_DIGEST, format_digest, sha256_digest
from contracts.task import TaskSpec
from contracts.task.data import Data
from contracts.task.training import StepRange
from tier_local.data.records import Record
from tier_local.devices import DeviceSetting, select_device
from tier_local.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    ModelNotFoundError,
    PolicyRefusalError,
)
from tier_local.network import SiteName
from tier_local.rules import Rule
from tier_local.site.policy import budgets, consent, resources, vote_groups
from tier_local.site.policy.egress import (
    EgressEvent,
    EgressLog,
    Payload,
    PayloadKind,
    TrainingEvent,
    UnmaskingEvent,
    lock_egress_log,
)
from tier_local.site.policy.egress_summary import summarize_egress
from tier_local.site.policy.peers import Keyring, format_public_key, load_peer_key
from tier_local.site.policy.privacy_budget import RESTORED_FILE, TaskAccount
from tier_local.site.policy.schema import (
    DataUse,
    Destination,
    Policy,
    ResourceLimits,
    SecureAggregation,
    WorkRequest,
    find_refusals,
    read_policy,
    require_kill_switch_off,
)
from tier_local.training.scoring import StratumSums

if TYPE_CHECKING:
    import torch

CLOCK_TOLERANCE_S = 300
"""How far the clock may move backwards, to allow for NTP corrections."""
_SECONDS_BETWEEN_CHECKS = 1.0
SITE_LOG_FILE = "site.log"
_WORK_FAILED = "the work failed at the hospital; see its local log for the cause"


@dataclass(frozen=True)
class JobContext:
    """What the enforcer needs to know about the job that a site is running."""

    site: SiteName
    use: DataUse
    parent_digest: str
    data_folder: Path
    recipient: str
    """Who receives the reply, as written to the egress log."""
    approved_policy_digest: str | None
    """Digest of the policy with which the network approved the task, if it names one."""
    round_number: int = 1
    inner_round: int = 1
    average_digest: str | None = None
    """Digest of the previous inner round's average, if there is one."""
    dataset: str | None = None
    """The name of the data set in `data_folder`; None for the site's default one."""
    destination: Destination = "consortium"
    is_aggregation: bool = False
    """Whether the site only averages or masks updates, which reads no record and spends no budget."""

    @property
    def start_digest(self) -> str:
        """Digest of the adapter that the work starts from, as written to the egress log."""
        return self.average_digest or self.parent_digest


@dataclass(frozen=True)
class SiteResult:
    """The result of a site's job: an adapter or gradient with metrics, loss sums per adapter, or counts."""

    adapter: Mapping[str, FloatArray] | None = None
    metrics: Mapping[str, float] = field(default_factory=dict)
    sums: Mapping[str, StratumSums] = field(default_factory=dict)
    statistics: DatasetStatistics | None = None
    result_id: str = field(default_factory=lambda: uuid4().hex, compare=False)
    """Identifies the computation. It is kept in a checkpoint, and never sent."""


class Enforcer(Protocol):
    """The policy checks of one job at one site.

    Call `admit` first. Methods raise `PolicyRefusalError` when the policy forbids continuing; `redact_error`
    and `log_locally` never do.
    """

    def admit(self, spec: TaskSpec, paid_steps: int = 0) -> None:
        """Check that the hospital's policy permits the task, and apply its memory limit to this process.

        Call before opening any record. `paid_steps` of the round's remaining steps were charged by an earlier
        attempt, and need no budget.
        """

    def drop_withdrawn(self, records: Sequence[Record]) -> Sequence[Record]:
        """Return the records for which consent has not been withdrawn."""

    def hash_permissions(self) -> str:
        """Return a digest that changes whenever the hospital's policy or the withdrawals of consent do."""

    def check_record_count(self, records: int) -> None:
        """Raise `PolicyRefusalError` if the hospital's policy forbids running the job on this many records.

        Nothing is counted against the policy's limits on training steps.
        """

    def log_dry_run(self) -> None:
        """Write to the egress log that the site is telling the server that it would accept the job."""

    def select_for_vote(self, records: Sequence[Record], data: Data) -> Mapping[int, bool]:
        """Choose the held-out records on which the hospital evaluates proposed adapters.

        Losses are normally reported per subset of the data (stratum, such as a specialty). The result maps
        each chosen index in `records` to True if its subset has too few records for that, so that its loss
        goes into one sum across subsets.
        """

    def min_group_records(self) -> int:
        """Return the fewest patient records that a count or loss sum sent to the server may cover."""

    def trainable_mask(self, completion_lengths: Sequence[int]) -> Sequence[bool]:
        """Return for each completion length, in tokens, whether the policy permits training on it."""

    def begin_work(self, records: int, *, is_paid: bool = False) -> None:
        """Check that the hospital's policy permits the job on this many records, just before it starts.

        A training job's steps are counted against the policy's daily and per-task limits, unless an earlier
        attempt at the same work was charged for them (`is_paid`).
        """

    def charge_privacy(self) -> None:
        """Charge the job to the privacy budget, if the task has one. Call before computing a new result."""

    def claim_units(self, unit_ids: Sequence[bytes]) -> Sequence[bool]:
        """Return which patients a private job may use: the task never both trains and votes on one."""

    def secure_aggregation(self) -> SecureAggregation | None:
        """Return the peers that the hospital's policy pins for masking, or None if there is no policy."""

    def find_cohort(self, start_digest: str) -> tuple[str, ...]:
        """Return the sites of the sums that were unmasked for this task, use and adapter; maybe none."""

    def log_unmasking(self, start_digest: str, cohort: tuple[str, ...]) -> None:
        """Write to the egress log that a sum is being unmasked. Refuses if an earlier one had other sites."""

    def select_device(self, setting: DeviceSetting) -> "torch.device":
        """Return the device to work on, within the hospital policy's GPU limits. Imports torch."""

    def resource_limits(self) -> ResourceLimits | None:
        """Return the hospital policy's limits on memory and GPU memory, or None if there is no policy."""

    def check_still_permitted(self) -> None:
        """Raise `PolicyRefusalError` if the hospital's policy or kill switch now forbids the running job.

        Call between training steps. Both are re-read at most once per second.
        """

    def log_record_use(self, records: Sequence[Record], round_number: int) -> None:
        """Store which records a round used, so that a later withdrawal of consent can be traced to it.

        Call before `release_result`.
        """

    def export_summary(self) -> EgressSummary | None:
        """Return per-task totals of the egress log for the hub, or None if the policy does not share them.

        The release of the summary is itself written to the egress log.
        """

    def release_result(self, result: SiteResult) -> SiteResult:
        """Apply the policy to a job's result, write it to the egress log, and return what may be sent.

        Raises:
            PolicyRefusalError: The policy forbids sending the result.
        """

    def load_keyring(self, site: str, members: Sequence[str]) -> Keyring:
        """Return the site's keys for a swarm, if its members are exactly the peers that the policy pins."""

    def log_average(self, average: Tensors) -> None:
        """Write to the egress log that the site is sending the average of a swarm's updates."""

    def redact_error(self, error: InnerRoundError) -> InnerRoundError:
        """Return a version of an error that is safe to send to the server, and log the original locally."""

    def log_locally(self, message: str) -> None:
        """Append a line to the site's log file, which is never sent outside the hospital."""


class AllowAllEnforcer:
    """Enforcer for a simulated site without a policy: permits everything and logs nothing."""

    def admit(self, spec: TaskSpec, paid_steps: int = 0) -> None:
        """Accept any task without checks, as a simulated site without a policy does."""

    def drop_withdrawn(self, records: Sequence[Record]) -> Sequence[Record]:
        """Return all records; a site without a policy does not track withdrawals of consent."""
        return records

    def hash_permissions(self) -> str:
        """Return a constant digest; a site without a policy has no rules or withdrawals that could change."""
        return ZERO_DIGEST

    def check_record_count(self, records: int) -> None:
        """Accept any number of records; a site without a policy has no minimum."""

    def log_dry_run(self) -> None:
        """Do nothing; a site without a policy has no egress log in which to record a dry run."""

    def select_for_vote(self, records: Sequence[Record], data: Data) -> Mapping[int, bool]:
        """Sample held-out records for scoring proposed adapters, up to the task's `max_vote_examples`.

        Returns `{index: is_pooled}`. No record is pooled: each loss is reported under its label or stratum.
        """
        return vote_groups.select_ungrouped(records, data)

    def min_group_records(self) -> int:
        """Return 1: without a policy, a reported count or loss sum may cover a single record."""
        return 1

    def trainable_mask(self, completion_lengths: Sequence[int]) -> Sequence[bool]:
        """Return True for every record: without a policy, no completion is too long to train on."""
        return [True] * len(completion_lengths)

    def begin_work(self, records: int, *, is_paid: bool = False) -> None:
        """Let the job start; a site without a policy has no limits on records or training steps."""

    def charge_privacy(self) -> None:
        """Do nothing; a site without a policy adds a task's noise, but keeps no budget."""

    def claim_units(self, unit_ids: Sequence[bytes]) -> Sequence[bool]:
        """Return True for every patient; a site without a policy does not track their use."""
        return [True] * len(unit_ids)

    def secure_aggregation(self) -> SecureAggregation | None:
        """Return None; a site without a policy pins no peers."""
        return None

    def find_cohort(self, start_digest: str) -> tuple[str, ...]:
        """Return no sites; a site without a policy remembers no sums."""
        return ()

    def log_unmasking(self, start_digest: str, cohort: tuple[str, ...]) -> None:
        """Do nothing; a site without a policy has no egress log."""

    def select_device(self, setting: DeviceSetting) -> "torch.device":
        """Resolve a `device` setting, such as `auto`, to a torch device, without limiting GPU memory."""
        return select_device(setting)

    def resource_limits(self) -> ResourceLimits | None:
        """Return None; a site without a policy has no limits on memory or GPU memory."""
        return None

    def check_still_permitted(self) -> None:
        """Let the running job continue; there is no policy or kill switch that could stop it."""

    def log_record_use(self, records: Sequence[Record], round_number: int) -> None:
        """Do nothing; a site without a policy does not track which records a round used."""

    def export_summary(self) -> EgressSummary | None:
        """Return None; a site without a policy has no egress log to summarize."""
        return None

    def release_result(self, result: SiteResult) -> SiteResult:
        """Return a job's result unchanged for sending to the server, without logging."""
        return result

    def load_keyring(self, site: str, members: Sequence[str]) -> Keyring:
        """Return keys that anyone can derive; a site without a policy pins no peers."""
        return Keyring.for_simulation(site, members)

    def log_average(self, average: Tensors) -> None:
        """Do nothing; a site without a policy has no egress log in which to record a swarm's average."""

    def redact_error(self, error: InnerRoundError) -> InnerRoundError:
        """Return the error unchanged; without a policy, its details may be sent to the server."""
        return error

    def log_locally(self, message: str) -> None:
        """Discard the message; a site without a policy keeps no log file of its own."""


class DenyAllEnforcer(AllowAllEnforcer):
    """Enforcer for a deployed site without a policy: refuses everything."""

    def admit(self, spec: TaskSpec, paid_steps: int = 0) -> None:
        """Raise `PolicyRefusalError` for any task, because this deployed site has no policy."""
        raise PolicyRefusalError(Rule.POLICY_FILE, "no policy is configured for this site")

    def release_result(self, result: SiteResult) -> SiteResult:
        """Raise `PolicyRefusalError`, because no result may leave a deployed site that has no policy."""
        raise PolicyRefusalError(Rule.POLICY_FILE, "no policy is configured for this site")

    def redact_error(self, error: InnerRoundError) -> InnerRoundError:
        """Replace an error's message with a fixed one that is safe to send; keep a policy refusal."""
        return error if isinstance(error, PolicyRefusalError) else strip_error_details(error)


class PolicyEnforcer:
    """Enforcer that applies a policy file. See `Enforcer` for the methods.

    Args:
        job_context: The job to be checked.
        policy_file: The hospital's policy.
        state_folder: Holds the egress log, the consent ledger and the local log.
        now_unix_s: The clock.
        ignore_hours: Skip the `hours` rule, for checks that the hospital's own staff run.
    """

    def __init__(
        self,
        job_context: JobContext,
        policy_file: Path,
        state_folder: Path,
        now_unix_s: Callable[[], float] = time.time,
        *,
        ignore_hours: bool = False,
    ) -> None:
        self._job_context, self._policy_file, self._state_folder = job_context, policy_file, state_folder
        self._now_unix_s, self._ignore_hours = now_unix_s, ignore_hours
        self._spec: TaskSpec | None = None
        self._records = self._paid_steps = 0
        self._round_steps: int | None = None
        """Fixed by `begin_work`, even if fewer records then prove usable."""
        self._has_read_records = False
        self._next_check_s = 0.0

    def admit(self, spec: TaskSpec, paid_steps: int = 0) -> None:
        """Check that the policy permits the task now, and apply its memory limit to this process.

        Call this first, before opening any record. No budget is spent yet. GPUs are hidden from the process
        if the policy permits none. `paid_steps` were charged by an earlier attempt, and need no budget.

        Raises:
            PolicyRefusalError: A rule or the kill switch forbids the task, a reply, step or privacy budget is
                used up, or the policy or egress log is unusable.
        """
        self._spec, self._paid_steps = spec, paid_steps
        policy, context = self._permitting_policy(spec), self._job_context
        if context.is_aggregation:
            resources.limit_memory(policy.resources)
            return
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            # Refuse now what could not be finished, or the earlier inner rounds would be spent in vain.
            replies = (
                spec.training.max_inner_rounds - context.inner_round + 1 if context.use == "train" else 1
            )
            if spec.privacy is not None and spec.training.secure_aggregation and context.use != "statistics":
                # The masking key and the unmasking are logged separately.
                replies *= 2
            _require_reply_quota(policy, log, now_unix_s, replies)
            count = 1
            if context.use == "train":
                steps = self._require_steps(policy, log, now_unix_s)
                count = max(0, steps.total - steps.start - paid_steps)
            if spec.privacy is not None:
                self._open_account(policy, log).require(context.use, count)
        resources.limit_memory(policy.resources)

    def drop_withdrawn(self, records: Sequence[Record]) -> Sequence[Record]:
        """Return the records whose patients have not withdrawn consent, according to the consent database."""
        self._has_read_records = True
        with consent.open_ledger(self._state_folder) as ledger:
            return ledger.without_withdrawn(records)

    def hash_permissions(self) -> str:
        """Return a digest of the hospital's current policy and of the records that were withdrawn."""
        policy = self._permitting_policy(self._admitted())
        with consent.open_ledger(self._state_folder) as ledger:
            return sha256_digest(b"".join([policy.digest.encode(), *sorted(ledger.withdrawn_hashes())]))

    def check_record_count(self, records: int) -> None:
        """Raise `PolicyRefusalError` if this many records are too few, or would mean too many epochs.

        Also re-checks the policy. From here on, errors are redacted as if records had been read.
        """
        self._has_read_records = True
        spec = self._admitted()
        self._require_records(self._permitting_policy(spec), records)
        self._records = records

    def log_dry_run(self) -> None:
        """Write to the egress log that the site is telling the server that it would accept the work.

        Raises:
            PolicyRefusalError: The policy now forbids the job, the daily limit of replies is reached, or the
                log is unusable.
        """
        policy = self._permitting_policy(self._admitted())
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            _require_reply_quota(policy, log, now_unix_s)
            if self._job_context.use == "train":
                self._require_steps(policy, log, now_unix_s)
            log.append(self._build_event(policy.digest, now_unix_s, (_json_payload("dry_run", {}),)))

    def select_for_vote(self, records: Sequence[Record], data: Data) -> Mapping[int, bool]:
        """Choose the held-out records to evaluate, so that no reported loss can single out a patient.

        Records are assigned to permanent, secret groups of at least `min_group_records`, and only groups
        whose members are all present are used. New groups are stored in the hospital's consent database.

        Returns:
            For each chosen index in `records`, whether its group mixes subsets of the data (strata, such as
                specialties). Such losses are reported in one pooled sum instead of per subset.

        Raises:
            PolicyRefusalError: The policy now forbids the job, or the database is unusable.
        """
        min_records = self.min_group_records()
        with consent.open_ledger(self._state_folder) as ledger:
            selected = vote_groups.select_records(ledger, records, data, min_records)
        self.log_locally(
            f"voting on {len(selected)} of {len(records)} records; "
            "the rest are in no complete group, or beyond the task's max_vote_examples"
        )
        return selected

    def min_group_records(self) -> int:
        """Return the fewest records that the policy lets a count or loss sum sent to the server cover."""
        return self._permitting_policy(self._admitted()).min_group_records

    def trainable_mask(self, completion_lengths: Sequence[int]) -> Sequence[bool]:
        """Return for each completion length, in tokens, whether the hospital's policy permits training on it.

        The limit is the policy's `max_completion_tokens`.
        """
        limit = self._permitting_policy(self._admitted()).max_completion_tokens
        return [limit is None or tokens <= limit for tokens in completion_lengths]

    def begin_work(self, records: int, *, is_paid: bool = False) -> None:
        """Re-check the policy for this many records, and count a training job's steps against its limits.

        The steps about to run are written to the egress log first, so they count even if training fails.
        If an earlier attempt at the same work was charged for them (`is_paid`), the row has 0 steps.

        Raises:
            PolicyRefusalError: The policy now forbids the job, there are too few records, or an epoch or step
                limit would be exceeded.
        """
        spec = self._admitted()
        policy = self._permitting_policy(spec)
        self._records, self._has_read_records = records, True
        self._require_records(policy, records)
        if self._job_context.use != "train":
            return
        if not is_paid:
            # Admission could not know yet that this request differs from the earlier attempt.
            self._paid_steps = 0
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            steps = self._require_steps(policy, log, now_unix_s)
            self._round_steps = steps.total
            log.append(
                TrainingEvent(
                    time_unix_s=now_unix_s,
                    task_digest=spec.digest,
                    parent_digest=self._job_context.start_digest,
                    policy_digest=policy.digest,
                    steps=0 if is_paid else len(steps),
                )
            )

    def charge_privacy(self) -> None:
        """Charge the job to the privacy budget, if the task has one.

        Raises:
            PolicyRefusalError: The policy now forbids the job, the budget is spent, or the log is unusable.
        """
        if (spec := self._admitted()).privacy is not None:
            policy = self._permitting_policy(spec)
            with lock_egress_log(self._state_folder) as log:
                self._charge(policy, log)

    def claim_units(self, unit_ids: Sequence[bytes]) -> Sequence[bool]:
        """Reserve patients for this job's use; return False for those that the other use has taken."""
        with consent.open_ledger(self._state_folder) as ledger:
            return ledger.claim_units(self._admitted().digest, self._job_context.use, unit_ids)

    def secure_aggregation(self) -> SecureAggregation | None:
        """Return the policy's peers for masking. It has them whenever it permits a task that needs them."""
        return self._permitting_policy(self._admitted()).secure_aggregation

    def find_cohort(self, start_digest: str) -> tuple[str, ...]:
        """Return the sites of the sums that the egress log shows for this task, use and starting adapter."""
        with lock_egress_log(self._state_folder) as log:
            return self._find_cohort(log, start_digest)

    def log_unmasking(self, start_digest: str, cohort: tuple[str, ...]) -> None:
        """Write to the egress log that the site lets the server unmask a sum over `cohort`.

        Raises:
            PolicyRefusalError: An earlier sum had other sites, so that the difference would expose them.
        """
        spec = self._admitted()
        policy = self._permitting_policy(spec)
        with lock_egress_log(self._state_folder) as log:
            if (earlier := self._find_cohort(log, start_digest)) not in ((), cohort):
                raise PolicyRefusalError(
                    Rule.SECURE_AGGREGATION,
                    f"the server has the sum of {', '.join(earlier)}, and wants that of {', '.join(cohort)}",
                )
            log.append(
                UnmaskingEvent(
                    time_unix_s=self._checked_time(log),
                    task_digest=spec.digest,
                    parent_digest=start_digest,
                    policy_digest=policy.digest,
                    use=self._job_context.use,
                    cohort=cohort,
                )
            )

    def select_device(self, setting: DeviceSetting) -> "torch.device":
        """Return the device to work on, and limit a GPU to the policy's fraction of its memory."""
        return resources.select_permitted_device(setting, self.resource_limits())

    def resource_limits(self) -> ResourceLimits:
        """Read the hospital's policy, and return its limits on memory and GPU memory."""
        return read_policy(self._policy_file).resources

    def check_still_permitted(self) -> None:
        """Raise `PolicyRefusalError` if the policy or kill switch now forbids the job.

        Both are re-read at most once per second; calls in between return at once.
        """
        if time.monotonic() < self._next_check_s:
            return
        self._next_check_s = time.monotonic() + _SECONDS_BETWEEN_CHECKS
        self._permitting_policy(self._admitted())

    def log_record_use(self, records: Sequence[Record], round_number: int) -> None:
        """Store in the hospital's consent database which records this round used, as keyed hashes.

        Call before `release_result`, so that a later withdrawal can be traced to the round.

        Raises:
            PolicyRefusalError: Consent for one of them was withdrawn meanwhile, or the database is unusable.
        """
        spec, job_context = self._admitted(), self._job_context
        round_info = consent.RoundInfo(
            spec.name, spec.digest, round_number, job_context.parent_digest, job_context.use
        )
        with consent.open_ledger(self._state_folder) as ledger:
            ledger.log_use(round_info, records, int(self._now_unix_s()))

    def export_summary(self) -> EgressSummary | None:
        """Return per-task totals of the egress log for the hub, or None if the policy does not share them.

        The release of the summary is itself appended to the egress log.

        Raises:
            PolicyRefusalError: The kill switch is on, the job's task is not approved, the clock was set back,
                or the policy or log is unusable.
        """
        policy = read_policy(self._policy_file)
        if not policy.share_egress_summary:
            return None
        self._require_in_force(policy)
        if not policy.approves(ZERO_DIGEST if self._spec is None else self._spec.digest):
            raise PolicyRefusalError(Rule.TASKS, "a summary is sent only with a reply about an approved task")
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            summary = summarize_egress(log.rows, policy)
            payload = _json_payload("summary", summary.model_dump(mode="json"))
            log.append(self._build_event(policy.digest, now_unix_s, (payload,)))
        return summary

    def release_result(self, result: SiteResult) -> SiteResult:
        """Apply the policy to a job's result, write it to the egress log, and return what may be sent.

        The result of a private task uses up one charge, unless it is a stored update that was sent before.

        Raises:
            PolicyRefusalError: The policy now forbids the job, a sum covers too few records, the reply limit
                or privacy budget is used up, or the log is unusable.
        """
        spec = self._admitted()
        policy = self._permitting_policy(spec)
        self._require_records(policy, self._records)
        has_small_group = any(sums.has_group_below(policy.min_group_records) for sums in result.sums.values())
        if has_small_group and spec.privacy is None:
            raise PolicyRefusalError(Rule.MIN_RECORDS, "min_group_records was raised during the vote")
        payloads = tuple(_build_payloads(spec, result))
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            _require_reply_quota(policy, log, now_unix_s)
            event = self._build_event(policy.digest, now_unix_s, payloads)
            if spec.privacy is not None:
                earlier_charge = self._open_account(policy, log).find_charge(result.result_id)
                # Normally this finds the job's own charge, but a concurrent job may have used that.
                charge = earlier_charge or self._charge(policy, log)
                event = event.model_copy(update={"charge": charge, "result_id": result.result_id})
            log.append(event)
        return result

    def load_keyring(self, site: str, members: Sequence[str]) -> Keyring:
        """Return the site's private key and its peers' public keys, for a swarm with these members.

        Raises:
            PolicyRefusalError: The policy pins other peers, or another key for this site.
        """
        peers, key = self._permitting_policy(self._admitted()).peers, load_peer_key(self._state_folder)
        if sorted(members) != sorted(peers):
            raise PolicyRefusalError(
                Rule.PEERS, f"the swarm is {sorted(members)}, but the peers are {sorted(peers)}"
            )
        if peers.get(site) != format_public_key(key):
            raise PolicyRefusalError(
                Rule.PEERS, f"peers.{site} is not the key of `collegium hospital peer-key`"
            )
        return Keyring(site, key, peers)

    def log_average(self, average: Tensors) -> None:
        """Write to the egress log that the site is sending the average of a swarm's updates.

        Raises:
            PolicyRefusalError: The policy now forbids the job, or the log is unusable.
        """
        spec = self._admitted()
        policy, (payload,) = self._permitting_policy(spec), _build_payloads(spec, SiteResult(adapter=average))
        with lock_egress_log(self._state_folder) as log:
            payloads = (payload.model_copy(update={"kind": "average"}),)
            log.append(self._build_event(policy.digest, self._checked_time(log), payloads))

    def redact_error(self, error: InnerRoundError) -> InnerRoundError:
        """Return a version of an error that is safe to send to the server, and log both versions.

        The original goes to the hospital's `site.log`, and the returned one to the egress log. A policy
        refusal is returned unchanged. Other errors keep their message only if the policy shares error
        messages and no record has been read. If the egress log is unusable, or the daily limit of replies was
        reached during the work, that refusal is returned instead.
        """
        _append_site_log(
            self._state_folder, error.detail if isinstance(error, PolicyRefusalError) else str(error)
        )
        try:
            policy = read_policy(self._policy_file)
        except PolicyRefusalError:
            policy = None
        if isinstance(error, PolicyRefusalError):
            redacted: InnerRoundError = error
        elif self._has_read_records:
            # One error for all causes: its class or its place in the code could depend on a record.
            redacted = JobFailedError(_WORK_FAILED)
        else:
            redacted = (
                error if policy is not None and policy.share_error_messages else strip_error_details(error)
            )
        if isinstance(error, PolicyRefusalError) and error.rule is Rule.EGRESS_LOG:
            # The egress log is unusable, so this refusal cannot be logged. It reveals nothing else.
            return redacted
        try:
            with lock_egress_log(self._state_folder) as log:
                time_unix_s = max(int(self._now_unix_s()), log.newest_unix_s)
                if self._has_read_records and policy is not None and _is_over_quota(policy, log, time_unix_s):
                    # Concurrent jobs used up the quota, so the outcome of this job must not be revealed.
                    redacted = PolicyRefusalError(
                        Rule.REPLIES_PER_DAY, "the limit was reached during the work"
                    )
                    self._has_read_records = False
                body = {"exit_code": int(redacted.exit_code), "message": str(redacted)}
                payload = _json_payload(
                    "refusal" if isinstance(redacted, PolicyRefusalError) else "failure", body
                )
                policy_digest = ZERO_DIGEST if policy is None else policy.digest
                log.append(self._build_event(policy_digest, time_unix_s, (payload,)))
        except PolicyRefusalError as refused:
            _append_site_log(self._state_folder, refused.detail)
            return refused
        return redacted

    def log_locally(self, message: str) -> None:
        """Append a line to `site.log` in the site's state folder, which never leaves the hospital."""
        _append_site_log(self._state_folder, message)

    def _admitted(self) -> TaskSpec:
        if self._spec is None:
            raise PolicyRefusalError(Rule.TASKS, "no task was admitted")
        return self._spec

    def _permitting_policy(self, spec: TaskSpec) -> Policy:
        """Re-read the policy and return it, raising if a stateless rule forbids the job."""
        policy = read_policy(self._policy_file)
        self._require_in_force(policy)
        approved = self._job_context.approved_policy_digest
        if approved is not None and approved != policy.digest:
            raise PolicyRefusalError(
                Rule.POLICY_CHANGED,
                f"the policy's digest is {policy.digest}, but the network approved {approved}",
            )
        context = self._job_context
        request = WorkRequest.from_spec(spec, context.use, context.data_folder, context.destination)
        for refusal in find_refusals(policy, request, self._now_unix_s()):
            if not (self._ignore_hours and refusal.rule is Rule.HOURS):
                raise PolicyRefusalError(refusal.rule, refusal.detail)
        if policy.task_datasets.get(request.task_digest) != self._job_context.dataset:
            raise PolicyRefusalError(Rule.DATASETS, "the task was mapped to another data set during the job")
        return policy

    def _require_in_force(self, policy: Policy) -> None:
        require_kill_switch_off(self._policy_file, policy)
        if policy.site != self._job_context.site:
            raise PolicyRefusalError(
                Rule.SITE, f"the policy is for {policy.site}, but this site is {self._job_context.site}"
            )

    def _require_records(self, policy: Policy, records: int) -> None:
        spec, training = self._admitted(), self._job_context.use == "train"
        if not training and policy.min_records < policy.min_group_records:
            # Without a complete group a vote reports no records. A refusal would stop the network's vote.
            return
        # Refuse "no records" and "too few" alike. A task chooses which records are usable, so it could
        # otherwise probe whether a kind of record exists.
        min_records = max(policy.min_records, policy.min_group_records)
        if records < min_records:
            raise PolicyRefusalError(
                Rule.MIN_RECORDS, f"there are {records} usable records, but the policy requires {min_records}"
            )
        # Round down like the reported count, so that probing the epoch limit reveals no exact number.
        records = round_down_count(records, policy.min_group_records)
        max_epochs = policy.work.max_epochs_per_round
        steps = self._round_steps or spec.training.select_steps(records, inner_round=1).total
        epochs = _count_epochs(spec, steps, records)
        if training and max_epochs is not None and epochs > max_epochs:
            raise PolicyRefusalError(
                Rule.EPOCHS_PER_ROUND,
                f"the task needs {epochs:.2f} epochs, but the policy permits {max_epochs}",
            )

    def _require_steps(self, policy: Policy, log: EgressLog, now_unix_s: int) -> StepRange:
        """Return the inner round's steps, raising if the rest of the round would exceed a step budget."""
        spec = self._admitted()
        records = round_down_count(self._records, policy.min_group_records)
        steps = spec.training.select_steps(records, self._job_context.inner_round)
        unpaid = max(0, steps.total - steps.start - self._paid_steps)
        _require_step_budget(policy, spec, unpaid, log, now_unix_s)
        if records and (limit := policy.work.max_epochs_per_task) is not None:
            epochs = _count_epochs(spec, budgets.count_task_steps(log.rows, spec.digest) + unpaid, records)
            if epochs > limit:
                raise PolicyRefusalError(
                    Rule.EPOCHS_PER_TASK,
                    f"the task would reach {epochs:.2f} epochs, but the policy permits {limit:g}",
                )
        return steps

    def _checked_time(self, log: EgressLog) -> int:
        now_unix_s = int(self._now_unix_s())
        if now_unix_s < log.newest_unix_s - CLOCK_TOLERANCE_S:
            raise PolicyRefusalError(
                Rule.CLOCK,
                f"the clock ({now_unix_s}) is behind the egress log's newest row ({log.newest_unix_s})",
            )
        return max(now_unix_s, log.newest_unix_s)

    def _open_account(self, policy: Policy, log: EgressLog) -> TaskAccount:
        spec = self._admitted()
        assert spec.privacy is not None
        if (self._state_folder / RESTORED_FILE).exists():
            raise PolicyRefusalError(
                Rule.PRIVACY_BUDGET,
                "the site was restored from a backup; run `collegium hospital privacy recover`",
            )
        return TaskAccount(log, policy, spec.digest, spec.privacy)

    def _charge(self, policy: Policy, log: EgressLog) -> int:
        context, training = self._job_context, self._admitted().training
        count = len(training.select_steps(0, context.inner_round)) if context.use == "train" else 1
        return self._open_account(policy, log).charge(context.use, count, self._checked_time(log))

    def _find_cohort(self, log: EgressLog, start_digest: str) -> tuple[str, ...]:
        wanted = self._admitted().digest, self._job_context.use, start_digest
        sums = (row.entry for row in log.rows if isinstance(row.entry, UnmaskingEvent))
        return next(
            (each.cohort for each in sums if (each.task_digest, each.use, each.parent_digest) == wanted), ()
        )

    def _build_event(
        self, policy_digest: str, time_unix_s: int, payloads: tuple[Payload, ...]
    ) -> EgressEvent:
        return EgressEvent(
            time_unix_s=time_unix_s,
            task_digest=ZERO_DIGEST if self._spec is None else self._spec.digest,
            parent_digest=self._job_context.start_digest,
            policy_digest=policy_digest,
            recipient=self._job_context.recipient,
            payloads=payloads,
            depends_on_records=self._has_read_records and payloads[0].kind != "summary",
        )


def create_enforcer(
    job_context: JobContext, policy_file: Path | None, state_folder: Path | None, *, is_simulated: bool
) -> Enforcer:
    """Return the policy enforcer for one job at one site.

    Args:
        job_context: The job to be checked.
        policy_file: The hospital's policy, or None.
        state_folder: Holds its egress log, or None.
        is_simulated: True if the whole network runs on this machine.

    Returns:
        A `PolicyEnforcer` if both paths are set. Otherwise allow-all in a simulation, deny-all elsewhere.
    """
    if policy_file is not None and state_folder is not None:
        return PolicyEnforcer(job_context, policy_file, state_folder)
    return AllowAllEnforcer() if is_simulated else DenyAllEnforcer()


def round_down_count(records: int, min_group_records: int) -> int:
    """Round a record count down to a multiple of `min_group_records`, to hide the exact number.

    Anything that the network's server can observe must be derived from the rounded count.
    """
    return records - records % min_group_records


def _count_epochs(spec: TaskSpec, steps: int, records: int) -> float:
    if spec.privacy is not None:
        return steps * spec.privacy.sample_rate
    return steps * min(spec.training.batch_size, records) / records


def _is_over_quota(policy: Policy, log: EgressLog, now_unix_s: int, replies: int = 1) -> bool:
    limit = policy.max_replies_per_day
    return limit is not None and budgets.count_replies_in_day(log.rows, now_unix_s) + replies > limit


def _require_reply_quota(policy: Policy, log: EgressLog, now_unix_s: int, replies: int = 1) -> None:
    if _is_over_quota(policy, log, now_unix_s, replies):
        raise PolicyRefusalError(
            Rule.REPLIES_PER_DAY,
            f"the job would exceed {policy.max_replies_per_day} replies in 24 hours; "
            "wait, or raise max_replies_per_day",
        )


def _require_step_budget(policy: Policy, spec: TaskSpec, steps: int, log: EgressLog, now_unix_s: int) -> None:
    work = policy.work
    day_steps = budgets.count_steps_in_day(log.rows, now_unix_s) + steps
    if work.max_steps_per_day is not None and day_steps > work.max_steps_per_day:
        raise PolicyRefusalError(
            Rule.STEPS_PER_DAY,
            f"that would be {day_steps} steps in 24 hours, but the policy permits {work.max_steps_per_day}",
        )
    task_steps = budgets.count_task_steps(log.rows, spec.digest) + steps
    if work.max_steps_per_task is not None and task_steps > work.max_steps_per_task:
        raise PolicyRefusalError(
            Rule.STEPS_PER_TASK,
            f"the task would reach {task_steps} steps, but the policy permits {work.max_steps_per_task}",
        )


def _build_payloads(spec: TaskSpec, result: SiteResult) -> list[Payload]:
    payloads = []
    if result.adapter is not None:
        # Hash in chunks: with full fine-tuning the adapter is as large as the model.
        hashed = hashlib.sha256()
        for chunk in spec.manifest.iter_chunks(result.adapter):
            hashed.update(chunk)
        size_bytes, digest = spec.manifest.file_bytes, format_digest(hashed.digest())
        kind: PayloadKind = "gradient" if spec.training.gradient_averaging else "adapter"
        payloads.append(Payload(kind=kind, size_bytes=size_bytes, digest=digest))
    if result.metrics:
        payloads.append(
            _json_payload("metrics", {name: repr(value) for name, value in result.metrics.items()})
        )
    if result.sums:
        payloads.append(
            _json_payload("loss_sums", {name: _sums_as_text(sums) for name, sums in result.sums.items()})
        )
    if result.statistics is not None:
        payloads.append(_json_payload("statistics", result.statistics.model_dump()))
    return payloads


def _sums_as_text(sums: StratumSums) -> dict[str, list[str]]:
    # Canonical JSON cannot represent NaN or integers above 2^53, so use strings.
    return {
        "loss_sums": [repr(float(value)) for value in sums.loss_sums],
        "record_counts": [str(int(value)) for value in sums.record_counts],
        "pooled": [repr(sums.pooled_loss_sum), str(sums.pooled_records)],
    }


def _json_payload(kind: PayloadKind, body: dict[str, Any]) -> Payload:
    data = rfc8785.dumps(body)
    return Payload(kind=kind, size_bytes=len(data), digest=sha256_digest(data))


def strip_error_details(error: InnerRoundError) -> InnerRoundError:
    """Return a replacement for an error, with a fixed message that reveals nothing about the hospital.

    A `ModelNotFoundError` or `InvalidInputError` keeps that class; all others become `JobFailedError`.
    """
    if isinstance(error, ModelNotFoundError):
        return ModelNotFoundError(
            "the base model is missing; at the hospital run `collegium hospital fetch-model`"
        )
    if isinstance(error, InvalidInputError):
        return InvalidInputError("the hospital's input is invalid; see its local log for the cause")
    return JobFailedError(_WORK_FAILED)


def _append_site_log(state_folder: Path, message: str) -> None:
    """Append a line to the local log. Failure to open it is ignored, so it cannot mask an error."""
    try:
        state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(
            state_folder / SITE_LOG_FILE, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW, 0o600
        )
    except OSError:
        return
    stamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    with os.fdopen(descriptor, "a") as file:
        file.write(f"{stamp} {message}\n".replace("\n", " ").rstrip() + "\n")
