"""A hospital's trust boundary: the permit, without which a request reads no record and gets no result.

    permit = SitePolicy(site, transport).admit(request)
    records = permit.records(kind, cache, start)  # filtered, and charged to the budgets
    reply = permit.release(compute(records))      # checked again, logged, and only then published

A permit is for one request. It opens the records at most once, and releases one result, of the one type that
the request and its task call for. Whatever else is asked of it is refused. The hospital's own staff need a
permit too, for `LocalWork` or an `Inventory`. Theirs have no way to release a result.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, NewType, assert_never, overload

from contracts.adapter.manifest import Tensors
from contracts.api.status import SiteHeartbeat
from contracts.job import JobKind
from contracts.task import TaskSpec
from contracts.task.training import StepRange
from tier_local.common.errors import InnerRoundError, InvalidInputError, JobFailedError, PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.data.records import Record
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.plugins.store import find_plugin
from tier_local.learning.training.training_state import TrainingState
from tier_local.messages import (
    Aggregate,
    Deliver,
    DryRun,
    Evaluate,
    FileReference,
    JobHeader,
    Mask,
    MeasureLabels,
    Meta,
    Precheck,
    Request,
    Statistics,
    Train,
    Unmask,
    Validate,
    encode_failure,
    encode_heartbeat,
    encode_reply,
)
from tier_local.site import results
from tier_local.site.checkpoints import RoundCheckpoints
from tier_local.site.failures import log_failure
from tier_local.site.mechanisms import create_mechanism
from tier_local.site.policy.approval import store_offered_task
from tier_local.site.policy.budgets import Workload, require_granted_result, require_replies, round_down_count
from tier_local.site.policy.egress import EgressLog, TrainingEvent, UnmaskingEvent, select_events
from tier_local.site.policy.resources import limit_memory
from tier_local.site.policy.schema import Policy, read_policy
from tier_local.site.records import (
    InventoryPermit,
    RecordCache,
    RecordStore,
    RoundSelection,
    Selection,
    SiteDataset,
)
from tier_local.site.scope import Purpose, RequestScope
from tier_local.site.secure_aggregation import describe_work, require_pinned_peers
from tier_local.site.settings import SiteFile
from tier_local.site.swarm import require_pinned_swarm
from tier_local.transfers import FileTransport, publish_chunks

Released = NewType("Released", Meta)
"""A message that may leave the hospital. Only this module creates one."""
_SECONDS_BETWEEN_CHECKS = 1.0


@dataclass(frozen=True)
class LocalWork:
    """A request of the hospital's staff to use a task's records. It is free, and admitted at any hour.

    Attributes:
        purpose: `rehearse` is checked like a server's job, and `personalize` needs a task that may train and
            vote. An `audit` needs no approval of the task if the site's settings name a data set.
            A `forecast` needs neither, and gets no record.
        spec: The task.
        use: The job to rehearse.
        model_digest: The shared model to personalize, for the consent ledger.
    """

    purpose: Purpose
    spec: TaskSpec
    use: JobKind = "train"
    model_digest: str | None = None


@dataclass(frozen=True)
class Inventory:
    """A request of the hospital's staff to count or look up the records in a data set's folder.

    It is always admitted: neither a pause nor a broken policy may keep a patient from withdrawing.
    """

    folder: Path


@dataclass(frozen=True)
class SitePolicy:
    """The policy enforcer of a site. It alone can issue permits, publish files and create replies.

    Attributes:
        site: The site's local settings, which name its policy file and state folder.
        transport: Publishes the files of released results. The staff's requests need none.
        clock: Returns the Unix time.
    """

    site: SiteFile
    transport: FileTransport | None = None
    clock: Callable[[], float] = time.time

    @overload
    def admit(self, request: Request, origin: "Permit | None" = None) -> "Permit": ...
    @overload
    def admit(self, request: LocalWork) -> "LocalPermit": ...
    @overload
    def admit(self, request: Inventory) -> InventoryPermit: ...
    def admit(
        self, request: Request | LocalWork | Inventory, origin: "Permit | None" = None
    ) -> "Permit | LocalPermit | InventoryPermit":
        """Return a permit for a request. For a task, apply the policy's memory and GPU limits to the process.

        No budget is spent yet. A server's task is stored for the staff to review, even if it is refused.

        Args:
            request: The request of the server, or of the hospital's staff.
            origin: The permit of the result that the site holds back for secure aggregation, if any.

        Raises:
            PolicyRefusalError: A rule or a pause forbids the request, a budget does not suffice, or
                the policy or egress log is unusable.
            InnerRoundError: The request does not fit its task, or the task's plugin is not installed.
            ProtocolError: The task is malformed.
        """
        if isinstance(request, Inventory):
            return InventoryPermit(request.folder)
        if isinstance(request, LocalWork):
            job = JobHeader(
                kind=request.use,
                spec=request.spec.canonical_bytes().decode(),
                parent_digest=request.model_digest or request.spec.initial_adapter_digest,
                round_number=1,
                members=tuple(read_policy(self.site.policy_file).peers),
            )
            return LocalPermit(RequestScope(self.site, DryRun(job=job), self.clock, request.purpose))
        assert self.transport is not None
        scope = RequestScope(self.site, request, self.clock)
        store_offered_task(self.site.state_folder, scope.spec, read_policy(self.site.policy_file).grants)
        return Permit(scope, self.transport, origin)

    def refuse(self, request: Request, error: Exception) -> Released:
        """Log why a request was not admitted, and return the reply."""
        return _fail(RequestScope(self.site, request, self.clock), error)


@dataclass(frozen=True)
class PermittedRecords:
    """The records of a request, and the work on them that has been paid for.

    Attributes:
        selection: The records.
        steps: The steps to train; None unless the request is `Train`.
        saved: The unfinished state or the result of an identical earlier attempt.
    """

    selection: Selection
    steps: StepRange | None
    saved: TrainingState | results.Update | None = None


@dataclass
class _HeldResult:
    """A result that leaves only as part of a sum, and the permissions under which it was computed."""

    message: results.MaskingKey
    permissions: str
    log_deferred: Callable[[], None] | None


class TaskPermit:
    """Permission to work on a task, for a server or for the hospital's staff.

    Attributes:
        site: The site's local settings, with the task's data set.
        spec: The task.
        request: The request.
        mechanism: Protects the result.
        checkpoints: Stores the progress of training on this permit's records; None keeps nothing.
    """

    checkpoints: RoundCheckpoints | None = None

    def __init__(self, scope: RequestScope) -> None:
        self._scope, self._store, self._next_check_s = scope, RecordStore(scope), 0.0
        self.site, self.spec, self.request = scope.site, scope.spec, scope.request
        self.mechanism = create_mechanism(scope)

    def read_policy(self) -> Policy:
        """Return the hospital's current policy."""
        return self._scope.require_policy()

    def check(self) -> None:
        """Stop work that the policy or a pause now forbids. Reads them at most once per second."""
        if time.monotonic() >= self._next_check_s:
            self._next_check_s = time.monotonic() + _SECONDS_BETWEEN_CHECKS
            self.read_policy()


class Permit(TaskPermit):
    """Permission to serve one request. Obtain it from `SitePolicy.admit`.

    Its methods, except `fetch` and `fail`, raise `PolicyRefusalError` once the policy forbids the request.
    """

    checkpoints: RoundCheckpoints

    def __init__(self, scope: RequestScope, transport: FileTransport, origin: "Permit | None") -> None:
        self._workload, self._transport = _admit(scope), transport
        super().__init__(scope)
        self.checkpoints = RoundCheckpoints(self.site, self.spec, self.request)
        self._selection: Selection | None = None
        self._logged_version: str | None = None
        self._is_spent = False
        self._held: _HeldResult | None = None
        if isinstance(self.request, Mask | Unmask):
            self._held = self._take_over(origin)

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        """Download a file as `FileSource.fetch` does. Handlers get no transport, which could also publish."""
        self._transport.fetch(reference, into, size_bytes)

    def read_data_version(self) -> str:
        """Return a text that changes with the records' file, the policy and the withdrawals of consent."""
        return self._store.read_version()

    def records(self, kind: AnyKind, cache: RecordCache, start: Tensors | None = None) -> PermittedRecords:
        """Return the records that the request may use, after charging the work to the policy's budgets.

        The privacy budget is charged before a record is parsed, so the charge counts even if the work fails.

        Args:
            kind: Tokenizes the records.
            cache: The task's tokenized records from earlier requests.
            start: The adapter that training starts from. With it, a retry resumes from its checkpoint, and is
                not charged again.
        """
        is_used = self._is_spent or self._scope.has_opened_records
        if (
            is_used
            or not self._scope.needs_records
            or not isinstance(self.request, Train | MeasureLabels | Evaluate | Statistics | Validate)
        ):
            raise PolicyRefusalError(Rule.DATASETS, "the permit does not cover opening the records")
        select = partial(self.mechanism.select, partial(self._store.read, kind, cache, self.check))
        saved, trains = None, isinstance(self.request, Train)
        if trains and self.spec.training.gradient_averaging:
            selection = self._select_once_per_round(select, cache)
        elif trains and start is not None:
            selection, saved = self._resume(select, start)
        else:
            selection = select(self._begin_and_charge)
        self._selection = selection
        return PermittedRecords(selection, self._workload.steps, saved)

    def select_counts(self, request: Mask) -> tuple[int, ...]:
        """Return the numbers of records by which a masked sum is weighted, in the order of the sites' names.

        They are those that the sites signed for their first sum in the task. A server that chose them could
        give all weight to one site. A peer that changed its own could move the cap between two sums, whose
        difference would expose the capped sites.
        """
        cohort = tuple(sorted(request.keys))
        with self._scope.lock_log() as (log, _):
            return self._find_counts(log, cohort) or tuple(request.keys[site].records for site in cohort)

    def release(self, result: results.SiteResult) -> Released:
        """Check a result against the policy and consent, log it, publish its file, and return the reply."""
        if self._is_spent or type(result) is not _get_result_type(self.request, self.spec):
            raise PolicyRefusalError(
                Rule.DESTINATIONS, f"the permit does not cover this {type(result).__name__}"
            )
        self._is_spent = True
        match result:
            case results.Acceptance():
                self._log_acceptance(result)
            case (
                results.Update()
                | results.MeasuredLabels()
                | results.SiteVote()
                | results.NoisyVote()
                | results.Counts()
                | results.Performance()
            ):
                self._log_record_use()
                self._log_result(result)
            case results.EncryptedUpdate():
                self._log_record_use()
                self._log_result(result.update)
            case results.Average() | results.ModelReceipt() | results.ProbeVote():
                self._log_message(result)
            case results.MaskingKey():
                result = self._hold(result)
            case results.MaskedValues():
                # They reveal nothing without the seed, whose release is logged.
                self.read_policy()
            case results.MaskSeed():
                self._log_unmasking(result.cohort, result.counts)
            case _:
                assert_never(result)
        publish = partial(publish_chunks, self._transport, folder=self.site.work_folder)
        meta, inner = encode_reply(results.build_reply(self.spec, result, publish)), self.request.inner_round
        # The summary covers the whole log, which is too slow for every step.
        is_due = inner.number in (1, inner.total) and not isinstance(
            self.request, Precheck | DryRun | Mask | Deliver
        )
        return _attach_status(self._scope, meta, with_summary=is_due)

    def fail(self, error: Exception) -> Released:
        """End the permit, log why the request failed, and return a reply that reveals no record."""
        self._is_spent, self._selection = True, None
        return _fail(self._scope, error)

    def _begin(self, records: int, is_paid: bool = False) -> int:
        """Apply the policy's limits to this many records; charge and return the number of training steps."""
        scope, policy = self._scope, self.read_policy()
        scope.has_opened_records = True
        # Admission could not know yet whether this request equals the earlier attempt.
        self._workload = _measure(scope, policy, records, self._workload.paid_steps if is_paid else 0)
        self._workload.require_records(policy)
        if (steps := self._workload.steps) is None:
            return 0
        with scope.lock_log() as (log, now_unix_s):
            self._workload.require_steps(policy, log.rows, now_unix_s)
            event = TrainingEvent(
                time_unix_s=now_unix_s,
                task_digest=self.spec.digest,
                parent_digest=scope.start_digest,
                policy_digest=policy.digest,
                steps=0 if is_paid else len(steps),
            )
            log.append(event)
        return len(steps)

    def _begin_and_charge(self, records: int) -> None:
        self._begin(records)
        self.mechanism.charge()

    def _resume(
        self, select: Callable[[Callable[[int], object]], Selection], start: Tensors
    ) -> tuple[Selection, TrainingState | results.Update | None]:
        """Select the training records, and load what an identical earlier attempt has saved."""
        checkpoints, saved = self.checkpoints, None
        checkpoints.prepare(start, self._store.read_version())
        if self.spec.privacy is None:
            selection = select(lambda records: checkpoints.begin(partial(self._begin, records)))
            return selection, checkpoints.load(selection.training.examples)

        def begin(records: int) -> None:
            nonlocal saved
            is_free = checkpoints.begin(partial(self._begin, records))
            # Without the examples: no record may decide whether the server gets an old result or a new one.
            saved = checkpoints.load(())
            if not (is_free and isinstance(saved, results.Update)):
                self.mechanism.charge()

        selection = select(begin)
        return selection, saved

    def _select_once_per_round(
        self, select: Callable[[Callable[[int], object]], Selection], cache: RecordCache
    ) -> Selection:
        """Select and log the records only for a round's first gradient, and after any change."""
        folder, store, counts = self.site.data_folder, self._store, list[int]()
        logged_version = store.read_version()
        version = logged_version, store.read_file_version(), self.mechanism.read_version()

        def begin(records: int) -> None:
            counts.append(records)
            # With shared noise, every step is charged, and none is replayed: its peers' noise would differ.
            self._begin_and_charge(records)

        known = cache.rounds.pop(folder, None)
        if known is not None and known.version == version and self.request.inner_round.number > 1:
            begin(known.count)
        else:
            # Or the site would hold both the old and the new records of a replaced file.
            del known
            selection = select(begin)
            store.log_use(selection.records)
            known = RoundSelection(version, counts[0], selection)
        cache.rounds[folder], self._logged_version = known, logged_version
        return known.selection

    def _log_record_use(self) -> None:
        # Forget them: the permit of a held result outlasts the site's idle timeout.
        selection, self._selection = self._selection, None
        if selection is None:
            raise PolicyRefusalError(Rule.DATASETS, "the result is not from this permit's records")
        if self._logged_version is None or self._logged_version != self._store.read_version():
            self._store.log_use(selection.records)

    def _log_result(self, result: results.FromRecords) -> None:
        policy, payloads = self.read_policy(), results.list_payloads(self.spec, result)
        self._workload.require_records(policy)
        with self._scope.lock_log() as (log, now_unix_s):
            require_replies(policy, log.rows, now_unix_s)
            event = self._scope.build_event(policy, now_unix_s, payloads)
            event = self.mechanism.authorize(result, event, policy, log)
            require_granted_result(policy, self.spec, self._scope.use, log.rows, event)
            log.append(event)

    def _log_message(self, message: results.UnchargedResult) -> None:
        policy, payloads = self.read_policy(), results.list_payloads(self.spec, message)
        with self._scope.lock_log() as (log, now_unix_s):
            if self._scope.has_opened_records:
                require_replies(policy, log.rows, now_unix_s)
            log.append(self._scope.build_event(policy, now_unix_s, payloads))

    def _log_acceptance(self, acceptance: results.Acceptance) -> None:
        if self._scope.needs_records:
            lines, policy = self._store.count_lines(), self.read_policy()
            workload = _measure(self._scope, policy, lines, self._workload.paid_steps)
            workload.require_records(policy)
            with self._scope.lock_log() as (log, now_unix_s):
                workload.require_steps(policy, log.rows, now_unix_s)
        self._log_message(acceptance)

    def _hold(self, message: results.MaskingKey) -> results.MaskingKey:
        held = _HeldResult(message, self._store.hash_permissions(), log_deferred=None)
        self._log_record_use()
        if self.mechanism.defers_masked_results:
            self._log_message(message)
            held.log_deferred = partial(self._log_result, message.held)
        else:
            self._log_result(message.held)
        with self._scope.lock_log() as (log, _):
            self._held = held
            return replace(message, earlier_cohort=self._find_cohort(log, held))

    def _take_over(self, origin: "Permit | None") -> _HeldResult:
        """Return the held result to which a step of secure aggregation applies."""
        if origin is None or (held := origin._held) is None:
            raise JobFailedError("the site has no result to mask; its process may have restarted")
        if describe_work(self.request) != describe_work(origin.request):
            raise PolicyRefusalError(Rule.SECURE_AGGREGATION, "the request is not for the site's last result")
        if self._store.hash_permissions() != held.permissions:
            raise PolicyRefusalError(Rule.CONSENT, "the policy or the withdrawals changed during the job")
        if isinstance(self.request, Mask):
            # Refuse before signing, or the peers would commit themselves to a cohort that can never finish.
            with self._scope.lock_log() as (log, _):
                self._require_cohort(log, held, tuple(sorted(self.request.keys)))
        return held

    def _log_unmasking(self, cohort: tuple[str, ...], counts: tuple[int, ...]) -> None:
        held, policy = self._held, self.read_policy()
        assert held is not None
        if held.log_deferred is not None:
            held.log_deferred()
            held.log_deferred = None
        with self._scope.lock_log() as (log, now_unix_s):
            self._require_cohort(log, held, cohort)
            if self._find_counts(log, cohort) not in ((), counts):
                raise PolicyRefusalError(Rule.SECURE_AGGREGATION, "a concurrent job had other weights")
            event = UnmaskingEvent(
                time_unix_s=now_unix_s,
                task_digest=self.spec.digest,
                parent_digest=held.message.start_digest,
                policy_digest=policy.digest,
                use=self._scope.use,
                cohort=cohort,
                counts=counts,
            )
            log.append(event)

    def _require_cohort(self, log: EgressLog, held: _HeldResult, cohort: tuple[str, ...]) -> None:
        """Refuse a sum over other sites than an earlier one, because the difference would expose them."""
        if (earlier := self._find_cohort(log, held)) not in ((), cohort):
            raise PolicyRefusalError(
                Rule.SECURE_AGGREGATION,
                f"the server has the sum of {', '.join(earlier)}, and wants that of {', '.join(cohort)}",
            )

    def _find_counts(self, log: EgressLog, cohort: tuple[str, ...]) -> tuple[int, ...]:
        return next((each.counts for each in self._list_sums(log) if each.cohort == cohort), ())

    def _find_cohort(self, log: EgressLog, held: _HeldResult) -> tuple[str, ...]:
        start = held.message.start_digest
        return next((each.cohort for each in self._list_sums(log) if each.parent_digest == start), ())

    def _list_sums(self, log: EgressLog) -> list[UnmaskingEvent]:
        """Return the earlier sums that bind later ones. Without secure aggregation, noise protects each."""
        if not self.spec.training.secure_aggregation:
            return []
        sums, wanted = select_events(log.rows, UnmaskingEvent), (self.spec.digest, self._scope.use)
        return [each for each in sums if (each.task_digest, each.use) == wanted]


class LocalPermit(TaskPermit):
    """Permission for `LocalWork`. Obtain it from `SitePolicy.admit`. It can release nothing.

    Its methods raise `PolicyRefusalError`. The records and any error must stay at the hospital.
    """

    def __init__(self, scope: RequestScope) -> None:
        if scope.purpose == "rehearse":
            _admit(scope)
        else:
            limit_memory(scope.require_policy().resources)
            scope.is_admitted = scope.purpose != "forecast"
        super().__init__(scope)
        if scope.purpose in ("rehearse", "forecast") and self.spec.privacy is not None:
            # A trial must not miss the patients that it has chosen.
            everyone = self.spec.privacy.model_copy(update={"sample_rate": 1.0})
            self.spec = self.spec.model_copy(update={"privacy": everyone})

    def read_raw(self) -> Sequence[Record]:
        """Return the training records, not tokenized. Raises `InvalidInputError` if one does not fit."""
        return self._store.read_raw("train")

    def rehearse(self, kind: AnyKind) -> SiteDataset:
        """Return the job's records if they are enough. Raises `InvalidInputError` if one does not fit."""
        read, use = partial(self._store.read, kind, RecordCache(), self.check), self._scope.use
        dataset = self._store.select(read).test if use == "validate" else read(use)
        policy = self.read_policy()
        _measure(self._scope, policy, len(dataset.records)).require_records(policy)
        return dataset

    def records(self, kind: AnyKind) -> Selection:
        """Return all three parts, without withdrawn records. Raises `InvalidInputError` if one is empty."""
        read = partial(self._store.read, kind, RecordCache(), self.check)
        used = Selection(read("train"), read("evaluate"))
        selection = replace(used, test=self._store.without_used(read("test"), used.records))
        for name, part in zip(("training", "held-out", "test"), selection.parts, strict=True):
            if not part.records:
                raise InvalidInputError(
                    f"{self._scope.site.site} has no usable {name} records. Registering a data set puts a "
                    "tenth aside for testing; patients who trained or voted in this task do not count"
                )
        return selection

    def log_use(self, selection: Selection) -> None:
        """Note who is in the hospital's own models. Refuses if one of them has withdrawn meanwhile."""
        self.read_policy()
        self._store.log_use(selection.records)


def reject(error: InnerRoundError) -> Released:
    """Reply to a message that reaches no policy. The error's text must be fixed, and is not logged."""
    return Released(encode_failure(error))


def _admit(scope: RequestScope) -> Workload:
    """Apply every rule that needs no record."""
    site, spec, request = scope.site, scope.spec, scope.request
    _require_fit(request, spec)
    policy = scope.require_policy()
    if isinstance(request, Deliver):
        # It reads no record and runs no code, so it needs no budget and no plugin.
        return _measure(scope, policy, 0)
    workload = _measure(scope, policy, 0, RoundCheckpoints(site, spec, request).count_paid_steps())
    # The other requests only pass on results that have been paid for.
    if scope.needs_records and not isinstance(request, Aggregate | Mask | Unmask):
        _require_budgets(scope, policy, workload)
    limit_memory(policy.resources)
    if spec.training.secure_aggregation and spec.masks(scope.use):
        require_pinned_peers(site, policy, request.job.members)
    find_plugin(spec, site.model_cache)
    if scope.use == "train" and spec.training.workflow == "swarm":
        require_pinned_swarm(site, policy, request.job.members)
    scope.is_admitted = True
    return workload


def _require_fit(request: Request, spec: TaskSpec) -> None:
    inner, training = request.inner_round, spec.training
    if (offsets := request.job.label_offsets) is not None and not (
        spec.corrects_label_mix and len(offsets) in (0, len(spec.data.labels or ()))
    ):
        raise InvalidInputError("the label offsets do not fit the task")
    if isinstance(request, MeasureLabels) and not (request.job.measures_labels(spec) and inner.number == 1):
        raise InvalidInputError("the job does not measure labels")
    if inner.number > request.job.get_training(spec).max_inner_rounds:
        raise InvalidInputError(f"the task has no inner round {inner.number}")
    if inner.number == 1 and inner.start_digest and training.workflow != "cyclic":
        raise InvalidInputError("the first inner round must start from the parent")
    if isinstance(request, Evaluate) and not spec.has_scores:
        raise InvalidInputError("this private task has neither probe records nor a budget for votes")
    if isinstance(request, Aggregate) and training.workflow != "swarm":
        raise InvalidInputError("updates are relayed only to the aggregator of a swarm")


def _require_budgets(scope: RequestScope, policy: Policy, workload: Workload) -> None:
    """Refuse now what could not be finished, or the earlier inner rounds would be spent in vain."""
    spec, job, mechanism = scope.spec, scope.request.job, create_mechanism(scope)
    trains = workload.steps is not None
    training, count = job.get_training(spec), workload.unpaid_steps if trains else 1
    replies = training.max_inner_rounds - scope.request.inner_round.number + 1 if trains else 1
    if isinstance(scope.request, MeasureLabels):
        # A repeated round measures again, which must not take a step from the last round.
        count += spec.training.steps * max(0, (spec.max_rounds or 0) - job.round_number)
    elif spec.masks(scope.use) and mechanism.defers_masked_results:
        # The masking key and the result are logged separately.
        replies *= 2
    with scope.lock_log() as (log, now_unix_s):
        require_replies(policy, log.rows, now_unix_s, replies)
        workload.require_steps(policy, log.rows, now_unix_s)
        require_granted_result(policy, scope.spec, scope.use, log.rows)
    mechanism.admit(policy, count)


def _measure(scope: RequestScope, policy: Policy, records: int, paid_steps: int = 0) -> Workload:
    rounded, steps = round_down_count(records, policy.min_group_records), None
    if scope.use == "train" and not isinstance(request := scope.request, MeasureLabels):
        steps = request.job.get_training(scope.spec).select_steps(rounded, request.inner_round.number)
    return Workload(scope.spec, records, steps, paid_steps)


def _get_result_type(request: Request, spec: TaskSpec) -> type[results.SiteResult]:
    match request:
        case Precheck() | DryRun():
            return results.Acceptance
        case Train() | Evaluate() if spec.masks(request.job.kind):
            return results.MaskingKey
        case Train():
            return results.EncryptedUpdate if spec.training.workflow == "swarm" else results.Update
        case MeasureLabels():
            return results.MeasuredLabels
        case Evaluate() if spec.has_noisy_votes:
            return results.NoisyVote
        case Evaluate():
            return results.SiteVote if spec.votes_on_patients else results.ProbeVote
        case Statistics():
            return results.Counts
        case Validate():
            return results.Performance
        case Deliver():
            return results.ModelReceipt
        case Aggregate():
            return results.Average
        case Mask():
            return results.MaskedValues
        case Unmask():
            return results.MaskSeed
    assert_never(request)


def _fail(scope: RequestScope, error: Exception) -> Released:
    public, is_logged = log_failure(scope, error)
    # The summary takes a row of its own.
    return _attach_status(scope, encode_failure(public), with_summary=is_logged)


def _attach_status(scope: RequestScope, meta: Meta, *, with_summary: bool) -> Released:
    site = scope.settings
    heartbeat = SiteHeartbeat(name=site.site, certificate_expires_unix_s=site.certificate_expires_unix_s)
    if with_summary:
        # ValueError: a value exceeds the summary's limits. The reply is already charged, so send it anyway.
        with suppress(PolicyRefusalError, ValueError):
            heartbeat = heartbeat.model_copy(
                update={"summary": scope.export_summary(), "keeps_summary": False}
            )
    return Released(meta | encode_heartbeat(heartbeat))
