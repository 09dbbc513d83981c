"""Stands between a hospital's process and everybody else: asks the hospital's policy, and writes what leaves.

The site's process calls it before records are opened, before training begins, while it goes on, and before
anything leaves. It is installed code at the hospital; a job brings data, never this. Whatever it reads
(policy, kill switch, log, clock) it reads at that moment.

A site without a policy refuses everything, but for the simulator, where a whole network is one machine.
"""

import hashlib
import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Protocol

import rfc8785

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.api.status import EgressSummary
from contracts.digests import ZERO_DIGEST, format_digest, sha256_digest
from contracts.task import TaskSpec
from tier_local.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    ModelNotFoundError,
    PolicyRefusalError,
)
from tier_local.network import SiteName
from tier_local.policy import budgets, consent, privacy, resources, stored_updates, vote_groups
from tier_local.policy.egress import (
    EgressEvent,
    EgressLog,
    Payload,
    PrivacyCost,
    TrainingEvent,
    lock_egress_log,
)
from tier_local.policy.egress_summary import summarize_egress
from tier_local.policy.schema import (
    DataUse,
    Policy,
    PrivacySettings,
    WorkRequest,
    find_refusals,
    read_policy,
    require_kill_switch_off,
)
from tier_local.rules import Rule
from tier_local.training.records import Record
from tier_local.training.scoring import StratumSums

CLOCK_TOLERANCE_S = 300
"""So far the clock may go back: time servers correct it by seconds."""
_SECONDS_BETWEEN_CHECKS = 1.0
_LOG_FILE = "site.log"
_WORK_FAILED = "the work failed at the hospital; its own log says how"


@dataclass(frozen=True)
class JobContext:
    """What a site's process was sent for, and where its hospital's own things lie."""

    site: SiteName
    use: DataUse
    parent_digest: str
    data_folder: Path
    recipient: str
    """To whom the answer goes."""
    approved_policy_digest: str | None
    """The policy that the network approved the task with, as far as the network says one."""
    round_number: int = 1


@dataclass(frozen=True)
class SiteResult:
    """What a hospital answers: an adapter and figures about its training, or sums of losses."""

    adapter: Mapping[str, FloatArray] | None = None
    metrics: Mapping[str, float] = field(default_factory=dict)
    sums: Mapping[str, StratumSums] = field(default_factory=dict)


class Enforcer(Protocol):
    """Every method but ``redact_error`` raises Refused where the policy forbids to go on."""

    def admit(self, spec: TaskSpec) -> None:
        """Before anything of the hospital's is opened."""

    def drop_withdrawn(self, records: Sequence[Record]) -> Sequence[Record]:
        """The records that were not withdrawn."""

    def check_record_count(self, records: int) -> None:
        """With the records counted, when nothing is to be done with them yet."""

    def log_dry_run(self) -> None:
        """Write the egress row of a yes to a dry run."""

    def select_for_vote(self, records: Sequence[Record]) -> Mapping[int, bool]:
        """Return the indices of the records to evaluate, and for each whether it is reported in the pool."""

    def min_group_records(self) -> int:
        """Return the minimum number of records that a count or a sum may describe."""

    def withholds_metrics(self) -> bool:
        """Return whether the policy lets nothing about the records leave without noise."""

    def trainable_mask(self, completion_lengths: Sequence[int]) -> Sequence[bool]:
        """Which records may be trained on, by how many tokens the model would learn to say of each."""

    def begin_work(self, records: int) -> None:
        """With the records counted, before the work on them begins."""

    def limit_gpu(self) -> None:
        """Once torch is there, before it takes a GPU."""

    def check_still_permitted(self) -> None:
        """Between steps."""

    def log_record_use(self, records: Sequence[Record], round_number: int) -> None:
        """With the records that an answer was made of, before it is let out."""

    def export_summary(self) -> EgressSummary | None:
        """The egress log in short, if the policy shares it; it is in that log when this returns."""

    def release_result(self, parent: Tensors, result: SiteResult) -> SiteResult:
        """What may leave in place of the answer; it is in the egress log when this returns."""

    def redact_error(self, error: InnerRoundError) -> InnerRoundError:
        """What may be said of an error."""

    def log_locally(self, message: str) -> None:
        """A line for the hospital's own log."""


class AllowAllEnforcer:
    """Permits everything and writes nothing."""

    def admit(self, spec: TaskSpec) -> None:
        pass

    def drop_withdrawn(self, records: Sequence[Record]) -> Sequence[Record]:
        return records

    def check_record_count(self, records: int) -> None:
        pass

    def log_dry_run(self) -> None:
        pass

    def select_for_vote(self, records: Sequence[Record]) -> Mapping[int, bool]:
        return dict.fromkeys(range(len(records)), False)

    def min_group_records(self) -> int:
        return 1

    def withholds_metrics(self) -> bool:
        return False

    def trainable_mask(self, completion_lengths: Sequence[int]) -> Sequence[bool]:
        return [True] * len(completion_lengths)

    def begin_work(self, records: int) -> None:
        pass

    def limit_gpu(self) -> None:
        pass

    def check_still_permitted(self) -> None:
        pass

    def log_record_use(self, records: Sequence[Record], round_number: int) -> None:
        pass

    def export_summary(self) -> EgressSummary | None:
        return None

    def release_result(self, parent: Tensors, result: SiteResult) -> SiteResult:
        return result

    def redact_error(self, error: InnerRoundError) -> InnerRoundError:
        return error

    def log_locally(self, message: str) -> None:
        pass


class DenyAllEnforcer(AllowAllEnforcer):
    """Permits nothing: a deployed site without a policy."""

    def admit(self, spec: TaskSpec) -> None:
        raise PolicyRefusalError(Rule.POLICY_FILE, "this site was given no policy")

    def release_result(self, parent: Tensors, result: SiteResult) -> SiteResult:
        raise PolicyRefusalError(Rule.POLICY_FILE, "this site was given no policy")

    def redact_error(self, error: InnerRoundError) -> InnerRoundError:
        return error if isinstance(error, PolicyRefusalError) else strip_error_details(error)


class PolicyEnforcer:
    """Enforces the policy in a file."""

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
        self._now_unix_s, self._any_hour = now_unix_s, ignore_hours
        self._spec: TaskSpec | None = None
        self._records = 0
        self._withdrawn: set[bytes] = set()
        self._has_read_records = False
        self._next_check_s = 0.0

    def admit(self, spec: TaskSpec) -> None:
        self._spec = spec
        policy = self._permitting_policy(spec)
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            _require_reply_quota(policy, log, now_unix_s)
            if self._job_context.use == "train":
                _require_steps(policy, spec, log, now_unix_s)
                # A retry may resend bytes that are paid for; that shows when the parent is here.
                if not budgets.has_charged_update(log.rows, spec.digest, self._job_context.parent_digest):
                    self._privacy_cost(policy.privacy, log, now_unix_s, is_paid=False)
        resources.limit_memory(policy.resources)

    def drop_withdrawn(self, records: Sequence[Record]) -> Sequence[Record]:
        self._has_read_records = True
        with consent.open_ledger(self._state_folder) as ledger:
            self._withdrawn = ledger.withdrawn_hashes()
            return ledger.without_withdrawn(records)

    def check_record_count(self, records: int) -> None:
        self._has_read_records = True
        spec = self._admitted()
        _require_records(self._permitting_policy(spec), spec, self._job_context.use == "train", records)

    def log_dry_run(self) -> None:
        policy = self._permitting_policy(self._admitted())
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            _require_reply_quota(policy, log, now_unix_s)
            log.append(self._build_event(policy.digest, now_unix_s, (_json_payload("dry_run", {}),), None))

    def select_for_vote(self, records: Sequence[Record]) -> Mapping[int, bool]:
        min_records = self.min_group_records()
        with consent.open_ledger(self._state_folder) as ledger:
            selected = vote_groups.select_records(ledger, records, self._admitted().data, min_records)
        self.log_locally(
            f"voting on {len(selected)} of {len(records)} records; the rest are in no complete group"
        )
        return selected

    def min_group_records(self) -> int:
        return self._permitting_policy(self._admitted()).min_group_records

    def withholds_metrics(self) -> bool:
        return self._permitting_policy(self._admitted()).withholds_metrics

    def trainable_mask(self, completion_lengths: Sequence[int]) -> Sequence[bool]:
        limit = self._permitting_policy(self._admitted()).max_completion_tokens
        return [limit is None or tokens <= limit for tokens in completion_lengths]

    def begin_work(self, records: int) -> None:
        spec = self._admitted()
        policy = self._permitting_policy(spec)
        self._records, self._has_read_records = records, True
        _require_records(policy, spec, self._job_context.use == "train", records)
        if self._job_context.use != "train":
            return
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            _require_steps(policy, spec, log, now_unix_s)
            log.append(
                TrainingEvent(
                    time_unix_s=now_unix_s,
                    task_digest=spec.digest,
                    parent_digest=self._job_context.parent_digest,
                    policy_digest=policy.digest,
                    steps=spec.training.steps,
                )
            )

    def limit_gpu(self) -> None:
        resources.limit_gpu(read_policy(self._policy_file).resources)

    def check_still_permitted(self) -> None:
        if time.monotonic() < self._next_check_s:
            return
        self._next_check_s = time.monotonic() + _SECONDS_BETWEEN_CHECKS
        self._permitting_policy(self._admitted())

    def log_record_use(self, records: Sequence[Record], round_number: int) -> None:
        spec, job_context = self._admitted(), self._job_context
        round_info = consent.RoundInfo(
            spec.name, spec.digest, round_number, job_context.parent_digest, job_context.use
        )
        with consent.open_ledger(self._state_folder) as ledger:
            ledger.log_use(round_info, records, int(self._now_unix_s()))

    def export_summary(self) -> EgressSummary | None:
        policy = read_policy(self._policy_file)
        if not policy.share_egress_summary:
            return None
        self._require_in_force(policy)
        if not policy.approves(ZERO_DIGEST if self._spec is None else self._spec.digest):
            raise PolicyRefusalError(Rule.TASKS, "a summary goes only with a reply about an approved task")
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            summary = summarize_egress(log.rows, policy.privacy, now_unix_s)
            payload = _json_payload("summary", summary.model_dump(mode="json"))
            log.append(self._build_event(policy.digest, now_unix_s, (payload,), None))
        return summary

    def release_result(self, parent: Tensors, result: SiteResult) -> SiteResult:
        spec = self._admitted()
        policy = self._permitting_policy(spec)
        _require_records(policy, spec, self._job_context.use == "train", self._records)
        if any(sums.has_group_below(policy.min_group_records) for sums in result.sums.values()):
            raise PolicyRefusalError(Rule.MIN_RECORDS, "min_group_records was raised during the vote")
        if policy.withholds_metrics:
            result = replace(result, metrics={})
        with lock_egress_log(self._state_folder) as log:
            now_unix_s = self._checked_time(log)
            _require_reply_quota(policy, log, now_unix_s)
            privacy_cost = None
            if policy.privacy is not None and result.adapter is not None:
                noised, privacy_cost = self._add_noise(
                    policy.privacy, parent, result.adapter, log, now_unix_s
                )
                result = replace(result, adapter=noised)
            log.append(
                self._build_event(
                    policy.digest, now_unix_s, tuple(_build_payloads(spec, result)), privacy_cost
                )
            )
        return result

    def redact_error(self, error: InnerRoundError) -> InnerRoundError:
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
            # There is no log that could take a row; the sentence says just that.
            return redacted
        try:
            with lock_egress_log(self._state_folder) as log:
                time_unix_s = max(int(self._now_unix_s()), log.newest_unix_s)
                if self._has_read_records and policy is not None and _is_over_quota(policy, log, time_unix_s):
                    # Jobs that ran at the same time used it up, so this job's outcome must not leave.
                    redacted = PolicyRefusalError(
                        Rule.REPLIES_PER_DAY, "the limit was reached during the work"
                    )
                    self._has_read_records = False
                body = {"exit_code": int(redacted.exit_code), "message": str(redacted)}
                payload = _json_payload(
                    "refusal" if isinstance(redacted, PolicyRefusalError) else "failure", body
                )
                policy_digest = ZERO_DIGEST if policy is None else policy.digest
                log.append(self._build_event(policy_digest, time_unix_s, (payload,), None))
        except PolicyRefusalError as refused:
            _append_site_log(self._state_folder, refused.detail)
            return refused
        return redacted

    def log_locally(self, message: str) -> None:
        _append_site_log(self._state_folder, message)

    def _admitted(self) -> TaskSpec:
        if self._spec is None:
            raise PolicyRefusalError(Rule.TASKS, "no task was admitted")
        return self._spec

    def _permitting_policy(self, spec: TaskSpec) -> Policy:
        """The policy as it is now, once nothing in its text forbids the work."""
        policy = read_policy(self._policy_file)
        self._require_in_force(policy)
        approved = self._job_context.approved_policy_digest
        if approved is not None and approved != policy.digest:
            raise PolicyRefusalError(
                Rule.POLICY_CHANGED, f"the policy is {policy.digest}, the network approved {approved}"
            )
        request = WorkRequest.from_spec(spec, self._job_context.use, self._job_context.data_folder)
        for refusal in find_refusals(policy, request, self._now_unix_s()):
            if not (self._any_hour and refusal.rule is Rule.HOURS):
                raise PolicyRefusalError(refusal.rule, refusal.detail)
        return policy

    def _require_in_force(self, policy: Policy) -> None:
        require_kill_switch_off(self._policy_file, policy)
        if policy.site != self._job_context.site:
            raise PolicyRefusalError(
                Rule.SITE, f"the policy is for {policy.site}, this is {self._job_context.site}"
            )

    def _checked_time(self, log: EgressLog) -> int:
        now_unix_s = int(self._now_unix_s())
        if now_unix_s < log.newest_unix_s - CLOCK_TOLERANCE_S:
            raise PolicyRefusalError(
                Rule.CLOCK, f"it is {now_unix_s}, and the egress log has a row of {log.newest_unix_s}"
            )
        return max(now_unix_s, log.newest_unix_s)

    def _add_noise(
        self, settings: PrivacySettings, parent: Tensors, trained: Tensors, log: EgressLog, now_unix_s: int
    ) -> tuple[Tensors, PrivacyCost | None]:
        """Return this assignment's stored update, or else store one with fresh noise; and its cost."""
        spec = self._admitted()
        path = stored_updates.build_update_path(
            self._state_folder,
            spec=spec,
            parent=parent,
            parent_digest=self._job_context.parent_digest,
            round_number=self._job_context.round_number,
            settings=settings,
            withdrawn=self._withdrawn,
        )
        if (stored := stored_updates.load_update(path, spec.manifest)) is not None:
            # A process that was killed between storing and logging has not paid yet.
            is_paid = budgets.was_charged(log.rows, _build_payloads(spec, SiteResult(adapter=stored))[0])
            return stored, self._privacy_cost(settings, log, now_unix_s, is_paid=is_paid)
        privacy_cost = self._privacy_cost(settings, log, now_unix_s, is_paid=False)
        noised = privacy.clip_and_add_noise(parent, trained, settings)
        stored_updates.store_update(path, spec.manifest, noised)
        return noised, privacy_cost

    def _privacy_cost(
        self, settings: PrivacySettings | None, log: EgressLog, now_unix_s: int, *, is_paid: bool
    ) -> PrivacyCost | None:
        """What the departure of an adapter costs; nothing for stored bytes that were charged before."""
        if settings is None:
            return None
        cost = 0.0 if is_paid else privacy.mu_squared_per_update(settings)
        total = budgets.sum_mu_squared_in_year(log.rows, now_unix_s) + cost
        epsilon = privacy.compute_epsilon(total, settings.delta)
        if epsilon > settings.max_epsilon_per_year and not is_paid:
            raise PolicyRefusalError(
                Rule.PRIVACY_BUDGET,
                f"the year's ε would be {epsilon:.3f}, the policy permits {settings.max_epsilon_per_year}",
            )
        return PrivacyCost(
            clip_norm=settings.clip_norm,
            noise_multiplier=settings.noise_multiplier,
            mu_squared=cost,
            delta=settings.delta,
            annual_epsilon=epsilon,
        )

    def _build_event(
        self,
        policy_digest: str,
        time_unix_s: int,
        payloads: tuple[Payload, ...],
        privacy_cost: PrivacyCost | None,
    ) -> EgressEvent:
        return EgressEvent(
            time_unix_s=time_unix_s,
            task_digest=ZERO_DIGEST if self._spec is None else self._spec.digest,
            parent_digest=self._job_context.parent_digest,
            policy_digest=policy_digest,
            recipient=self._job_context.recipient,
            payloads=payloads,
            privacy_cost=privacy_cost,
            depends_on_records=self._has_read_records and payloads[0].kind != "summary",
        )


def create_enforcer(
    job_context: JobContext, policy_file: Path | None, state_folder: Path | None, *, is_simulated: bool
) -> Enforcer:
    """The guard of a site's process; ``is_simulated``: the site is one of the simulator's."""
    if policy_file is not None and state_folder is not None:
        return PolicyEnforcer(job_context, policy_file, state_folder)
    return AllowAllEnforcer() if is_simulated else DenyAllEnforcer()


def _require_records(policy: Policy, spec: TaskSpec, training: bool, records: int) -> None:
    if not training and policy.min_records < policy.min_group_records:
        # Without a complete group a vote reports no records. A refusal would stop the whole network's vote.
        return
    # One threshold and one rule for "none" and "a few": a task chooses which records are usable.
    min_records = max(policy.min_records, policy.min_group_records)
    if records < min_records:
        raise PolicyRefusalError(
            Rule.MIN_RECORDS, f"there are {records} records to use, the policy wants {min_records}"
        )
    # Rounded like the count that is reported, so that probing the limit does not give the exact one.
    records -= records % policy.min_group_records
    max_epochs = policy.work.max_epochs_per_round
    epochs = spec.training.steps * min(spec.training.batch_size, records) / records
    if training and max_epochs is not None and epochs > max_epochs:
        raise PolicyRefusalError(
            Rule.EPOCHS_PER_ROUND, f"the task means {epochs:.2f} epochs, the policy permits {max_epochs}"
        )


def _is_over_quota(policy: Policy, log: EgressLog, now_unix_s: int) -> bool:
    limit = policy.max_replies_per_day
    return limit is not None and budgets.count_replies_in_day(log.rows, now_unix_s) >= limit


def _require_reply_quota(policy: Policy, log: EgressLog, now_unix_s: int) -> None:
    if _is_over_quota(policy, log, now_unix_s):
        raise PolicyRefusalError(
            Rule.REPLIES_PER_DAY,
            f"{policy.max_replies_per_day} replies were sent in 24 hours; wait, or raise max_replies_per_day",
        )


def _require_steps(policy: Policy, spec: TaskSpec, log: EgressLog, now_unix_s: int) -> None:
    steps, work = spec.training.steps, policy.work
    day_steps = budgets.count_steps_in_day(log.rows, now_unix_s) + steps
    if work.max_steps_per_day is not None and day_steps > work.max_steps_per_day:
        raise PolicyRefusalError(
            Rule.STEPS_PER_DAY,
            f"24 hours would see {day_steps} steps, the policy permits {work.max_steps_per_day}",
        )
    task_steps = budgets.count_task_steps(log.rows, spec.digest) + steps
    if work.max_steps_per_task is not None and task_steps > work.max_steps_per_task:
        raise PolicyRefusalError(
            Rule.STEPS_PER_TASK,
            f"the task would have {task_steps} steps, the policy permits {work.max_steps_per_task}",
        )


def _build_payloads(spec: TaskSpec, result: SiteResult) -> list[Payload]:
    payloads = []
    if result.adapter is not None:
        # Piece by piece: with full fine-tuning this is as large as the model.
        hashed = hashlib.sha256()
        for chunk in spec.manifest.iter_chunks(result.adapter):
            hashed.update(chunk)
        size_bytes, digest = spec.manifest.file_bytes, format_digest(hashed.digest())
        payloads.append(Payload(kind="adapter", size_bytes=size_bytes, digest=digest))
    if result.metrics:
        payloads.append(
            _json_payload("metrics", {name: repr(value) for name, value in result.metrics.items()})
        )
    if result.sums:
        payloads.append(
            _json_payload("loss_sums", {name: _sums_as_text(sums) for name, sums in result.sums.items()})
        )
    return payloads


def _sums_as_text(sums: StratumSums) -> dict[str, list[str]]:
    # As text: canonical JSON knows no NaN, and no integer above 2^53.
    return {
        "loss_sums": [repr(float(value)) for value in sums.loss_sums],
        "record_counts": [str(int(value)) for value in sums.record_counts],
        "pooled": [repr(sums.pooled_loss_sum), str(sums.pooled_records)],
    }


def _json_payload(kind: Any, body: dict[str, Any]) -> Payload:
    data = rfc8785.dumps(body)
    return Payload(kind=kind, size_bytes=len(data), digest=sha256_digest(data))


def strip_error_details(error: InnerRoundError) -> InnerRoundError:
    """What of an error may be said where nothing permits its words."""
    if isinstance(error, ModelNotFoundError):
        return ModelNotFoundError(
            "the base model is missing; at the hospital run `collegium hospital fetch-model`"
        )
    if isinstance(error, InvalidInputError):
        return InvalidInputError("the hospital's input is wrong; its own log says how")
    return JobFailedError(_WORK_FAILED)


def _append_site_log(state_folder: Path, message: str) -> None:
    """A line in the hospital's own log; that it cannot be written must not hide what it would say."""
    try:
        state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(
            state_folder / _LOG_FILE, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW, 0o600
        )
    except OSError:
        return
    stamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    with os.fdopen(descriptor, "a") as file:
        file.write(f"{stamp} {message}\n".replace("\n", " ").rstrip() + "\n")
