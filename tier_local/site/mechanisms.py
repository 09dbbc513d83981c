"""How a task's results protect patients: by groups and rounding, or by differential privacy.

One object decides how records are grouped and sampled, which noise a result gets and what it costs, so that
these cannot disagree. The steps of DP-SGD run in the learner, on the groups that the mechanism gives it.

Shapes: S labels.
"""

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from contracts.api.statistics import DatasetStatistics
from contracts.job import JobKind
from contracts.task.data import get_strata
from contracts.task.privacy import DifferentialPrivacy
from contracts.validation.statistics import ValidationStatistics
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.data.records import group_by_unit
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.training.label_offsets import derive_offsets, draw_counts, with_offsets
from tier_local.learning.training.label_prior import compute_shares
from tier_local.learning.training.task_model import AnyExample
from tier_local.messages import MeasureLabels
from tier_local.privacy.accounting import find_epsilon_violation
from tier_local.privacy.noise import Patients, sample_gaussian, sample_patients
from tier_local.site.policy import consent, vote_groups
from tier_local.site.policy.budgets import find_delta_refusal, round_down_count
from tier_local.site.policy.egress import EgressEvent, EgressLog
from tier_local.site.policy.privacy_budget import TaskAccount, needs_recovery
from tier_local.site.policy.schema import Policy
from tier_local.site.records import Excluded, Part, RecordStore, Selection, SiteDataset
from tier_local.site.results import FromRecords, SiteVote, Update
from tier_local.site.scope import RequestScope
from tier_local.site.statistics import BinNames, BinnedRecord, compute_private_statistics, compute_statistics
from tier_local.site.validation import Cohort, summarize_in_groups, summarize_privately

Classify = Callable[[Sequence[AnyExample]], NDArray[np.float64]]
"""Returns each example's probabilities of the labels."""
_MIN_PREDICTED_EXAMPLES = 1000


@dataclass(frozen=True)
class Mechanism(ABC):
    """The protection of one request's result. Its methods raise `PolicyRefusalError`."""

    _scope: RequestScope

    @property
    @abstractmethod
    def defers_masked_results(self) -> bool:
        """Whether a masked result is logged only when it is unmasked, so that a failed attempt is free."""

    @abstractmethod
    def admit(self, policy: Policy, count: int) -> None:
        """Raise unless the protection holds for this many more training steps, or else jobs."""

    @abstractmethod
    def select(self, read: Callable[[Part], SiteDataset], begin: Callable[[int], object]) -> Selection:
        """Choose the request's records.

        Args:
            read: Returns the permitted records of one part.
            begin: Applies the policy's limits to a number of records. The server sees its refusals.
        """

    @abstractmethod
    def read_version(self) -> object:
        """Return a value that changes whenever `select` could choose others of the same training records."""

    @abstractmethod
    def charge(self) -> None:
        """Pay for an attempt to compute a result, before any record is parsed."""

    @abstractmethod
    def authorize(
        self, result: FromRecords, event: EgressEvent, policy: Policy, log: EgressLog
    ) -> EgressEvent:
        """Check a result for the last time, and return its `event` with what pays for it."""

    @abstractmethod
    def group(self, dataset: SiteDataset) -> Patients | None:
        """Return the indices of the examples that are sampled and clipped together, or None if none are."""

    @abstractmethod
    def add_offsets(self, dataset: SiteDataset) -> Sequence[AnyExample]:
        """Return a permit's training examples, with label offsets unless the learner may count labels."""

    @abstractmethod
    def count_shares(self, dataset: SiteDataset) -> Sequence[float]:
        """Return the frequencies of the labels among a permit's training examples."""

    @abstractmethod
    def predict_shares(self, dataset: SiteDataset, classify: Classify) -> Sequence[float]:
        """Return a model's mean probabilities of the labels, for a sample of a permit's training examples."""

    def read_shares(self) -> Sequence[float] | None:
        """Return the frequencies that an earlier call of `count_shares` has stored, if any."""
        return None

    def add_stored_offsets(self, examples: Sequence[AnyExample]) -> Sequence[AnyExample]:
        """Return examples with the offsets that an earlier call of `add_offsets` has stored, if any."""
        return examples

    @abstractmethod
    def filter_metrics(self, metrics: Mapping[str, float]) -> Mapping[str, float]:
        """Return the metrics that may accompany an update or a masking key."""

    @abstractmethod
    def count(self, bins: BinNames, binned: Sequence[BinnedRecord], excluded: Excluded) -> DatasetStatistics:
        """Count the records by label and by feature."""

    @abstractmethod
    def validate(self, kind: AnyKind, test: Cohort) -> ValidationStatistics:
        """Sum a model's results on the test patients."""

    @property
    def _strata(self) -> tuple[str, ...]:
        return tuple(get_strata(self._scope.spec.data))


def create_mechanism(scope: RequestScope) -> Mechanism:
    """Return the mechanism that a request's task specifies."""
    if scope.spec.privacy is None:
        return _Plain(scope)
    # The accountant imports torch. See `model.load_task_kind` for why the learner must come first.
    import tier_local.learning.training.learner  # noqa: F401

    return _Private(scope, scope.spec.privacy)


class _Plain(Mechanism):
    """No noise and no budget. No count or loss sum describes fewer than `min_group_records` records."""

    defers_masked_results = False

    def admit(self, policy: Policy, count: int) -> None:
        pass

    def select(self, read: Callable[[Part], SiteDataset], begin: Callable[[int], object]) -> Selection:
        scope = self._scope
        usable = RecordStore(scope).select(read)
        begin(len(records := usable.records))
        if scope.use != "evaluate":
            return usable
        min_records = scope.require_policy().min_group_records
        with consent.open_ledger(scope.site.state_folder) as ledger:
            is_pooled = vote_groups.select_records(ledger, records, scope.spec.data, min_records)
        scope.site.log_locally(
            f"voting on {len(is_pooled)} of {len(records)} records; "
            "the rest are in no complete group, or beyond the task's max_vote_examples"
        )
        heldout = usable.heldout.filter([index in is_pooled for index in range(len(records))])
        return Selection(heldout=heldout, is_pooled=[is_pooled[index] for index in sorted(is_pooled)])

    def read_version(self) -> None:
        return None

    def charge(self) -> None:
        pass

    def authorize(
        self, result: FromRecords, event: EgressEvent, policy: Policy, log: EgressLog
    ) -> EgressEvent:
        sums = result.sums.values() if isinstance(result, SiteVote) else ()
        if any(each.has_group_below(policy.min_group_records) for each in sums):
            raise PolicyRefusalError(Rule.MIN_RECORDS, "min_group_records was raised during the vote")
        return event

    def group(self, dataset: SiteDataset) -> None:
        return None

    def add_offsets(self, dataset: SiteDataset) -> Sequence[AnyExample]:
        return dataset.examples

    def count_shares(self, dataset: SiteDataset) -> Sequence[float]:
        counts_S = np.bincount([each.stratum for each in dataset.examples], minlength=len(self._strata))
        # They leave with the update. The middle of a rounded count's range keeps a rare label unbiased.
        step = self._scope.require_policy().min_group_records
        return compute_shares(np.array([round_down_count(each, step) + (step - 1) / 2 for each in counts_S]))

    def predict_shares(self, dataset: SiteDataset, classify: Classify) -> Sequence[float]:
        examples, step = dataset.examples, self._scope.require_policy().min_group_records
        size = min(len(examples), max(_MIN_PREDICTED_EXAMPLES, len(examples) // 5))
        sample = random.Random(self._scope.start_digest).sample(examples, size)
        # Rounded like the counts.
        return compute_shares(step * (classify(sample).sum(axis=0) // step) + step / 2)

    def filter_metrics(self, metrics: Mapping[str, float]) -> Mapping[str, float]:
        return metrics

    def count(self, bins: BinNames, binned: Sequence[BinnedRecord], excluded: Excluded) -> DatasetStatistics:
        min_records = self._scope.require_policy().min_group_records
        return compute_statistics(bins, self._strata, binned, excluded, min_records)

    def validate(self, kind: AnyKind, test: Cohort) -> ValidationStatistics:
        return summarize_in_groups(kind, test, self._scope.require_policy().min_group_records)


@dataclass(frozen=True)
class _Private(Mechanism):
    """Differential privacy: every result has noise, and uses up one charge to the privacy budget."""

    _settings: DifferentialPrivacy
    defers_masked_results = True

    def admit(self, policy: Policy, count: int) -> None:
        if problem := find_epsilon_violation(self._settings):
            raise PolicyRefusalError(Rule.PRIVACY, problem)
        with self._scope.lock_log() as (log, _):
            self._open_account(policy, log).require(self._scope.use, count)
        if self._settings.unit == "patient" and not RecordStore(self._scope).names_patients():
            raise PolicyRefusalError(Rule.PRIVACY, "register the records with a patient column")
        # The server sees a refusal, so it follows the rounded count of all patients, usable or not.
        units = round_down_count(
            RecordStore(self._scope).count_units(self._settings.unit), policy.min_group_records
        )
        if (refusal := find_delta_refusal(self._settings, units)) and not self._scope.has_waiver(policy):
            raise refusal

    def select(self, read: Callable[[Part], SiteDataset], begin: Callable[[int], object]) -> Selection:
        # A refusal has no noise, so it must not depend on how many records the task finds usable.
        begin((store := RecordStore(self._scope)).count_lines())
        selection = self._enroll(store.select(read))
        if self._scope.use == "statistics":
            return selection
        return replace(
            selection,
            training=self._claim(selection.training, "train"),
            heldout=self._claim(selection.heldout, "evaluate"),
            test=self._claim(selection.test, "validate"),
        )

    def read_version(self) -> object:
        # Claims are permanent, so only the patients' budgets matter.
        if self._settings.unit == "record":
            return None
        scope, policy = self._scope, self._scope.require_policy()
        with scope.lock_log() as (log, _), consent.open_ledger(scope.site.state_folder) as ledger:
            return self._open_account(policy, log).read_enrollment_version(ledger, scope.use)

    def charge(self) -> None:
        policy = self._scope.require_policy()
        with self._scope.lock_log() as (log, now_unix_s):
            self._open_account(policy, log).charge_attempt(self._scope.use, self._cost, now_unix_s)

    def authorize(
        self, result: FromRecords, event: EgressEvent, policy: Policy, log: EgressLog
    ) -> EgressEvent:
        if isinstance(result, Update) and result.metrics not in ({}, self.filter_metrics({})):
            raise PolicyRefusalError(Rule.PRIVACY, "training metrics have no noise")
        account = self._open_account(policy, log)
        charge = account.find_charge(result.result_id)
        if charge is None:
            charge = account.charge_release(self._scope.use, self._cost, event.time_unix_s)
        return event.model_copy(update={"charge": charge, "result_id": result.result_id})

    def group(self, dataset: SiteDataset) -> Patients:
        return group_by_unit(dataset.records, self._settings.unit)

    def add_offsets(self, dataset: SiteDataset) -> Sequence[AnyExample]:
        return with_offsets(dataset.examples, self._derive_offsets(self._draw_row(dataset)))

    def add_stored_offsets(self, examples: Sequence[AnyExample]) -> Sequence[AnyExample]:
        return with_offsets(examples, self._derive_offsets(self._read_row()))

    def count_shares(self, dataset: SiteDataset) -> Sequence[float]:
        row = self._draw_row(dataset)
        assert row is not None
        return self._derive_shares(row)

    def predict_shares(self, dataset: SiteDataset, classify: Classify) -> Sequence[float]:
        # It has the sample and the noise of a step, and costs one: a patient's probabilities have a norm ≤ 1.
        std, rate = self._settings.noise_multiplier, self._settings.sample_rate
        sample = [dataset.examples[index] for (index,) in sample_patients(self.group(dataset), rate, 1)]
        noise_S = sample_gaussian(len(self._strata), std if self._scope.site.adds_noise else 0.0)
        return compute_shares(classify(sample).sum(axis=0) + noise_S, std)

    def read_shares(self) -> Sequence[float] | None:
        return None if (row := self._read_row()) is None else self._derive_shares(row)

    def filter_metrics(self, metrics: Mapping[str, float]) -> Mapping[str, float]:
        row = self._read_row() if self._scope.spec.sends_noisy_size else None
        return {"records": max(1, row[-1])} if row else {}

    def count(self, bins: BinNames, binned: Sequence[BinnedRecord], excluded: Excluded) -> DatasetStatistics:
        event = self._scope.spec.data.event
        return compute_private_statistics(bins, self._strata, binned, excluded, self._settings, event)

    def validate(self, kind: AnyKind, test: Cohort) -> ValidationStatistics:
        return summarize_privately(kind, test, self._settings)

    @property
    def _cost(self) -> int:
        """The inner round's training steps, or else one job."""
        if self._scope.use != "train" or isinstance(request := self._scope.request, MeasureLabels):
            return 1
        return len(request.job.get_training(self._scope.spec).select_steps(0, request.inner_round.number))

    def _draw_row(self, dataset: SiteDataset) -> list[float] | None:
        """Return the task's one draw: the noisy counts by label, and then their total."""
        scope, is_trial = self._scope, self._scope.purpose is not None
        if not self._settings.label_noise_multiplier:
            return None
        # The draw is paid for by the task's first round, and must not come from a trial's records.
        if not is_trial and (row := self._read_row()) is not None:
            return row
        counts_S = draw_counts(
            scope.spec, dataset.examples, self.group(dataset), adds_noise=scope.site.adds_noise
        )
        assert counts_S is not None
        row = [*counts_S.tolist(), float(counts_S.sum())]
        if is_trial:
            return row
        with scope.lock_log() as (log, _):
            has_trained = self._open_account(scope.require_policy(), log).released.train > 0
        if has_trained:
            raise PolicyRefusalError(
                Rule.PRIVACY_BUDGET, f"{consent.LEDGER_FILE} is older than the egress log: restore the newest"
            )
        # Later rounds use the counts even if this one is never released.
        RecordStore(scope).log_use(dataset.records)
        with consent.open_ledger(scope.site.state_folder) as ledger:
            ledger.add_offsets(scope.spec.digest, row)
        # Read again: a concurrent job may have stored its draw first.
        return self._read_row()

    def _read_row(self) -> list[float] | None:
        with consent.open_ledger(self._scope.site.state_folder) as ledger:
            return ledger.find_offsets(self._scope.spec.digest)

    def _derive_shares(self, row: Sequence[float]) -> Sequence[float]:
        return compute_shares(np.array(row[:-1]), self._settings.label_noise_multiplier or 0)

    def _derive_offsets(self, row: Sequence[float] | None) -> NDArray[np.float64] | None:
        if row is not None and len(row) == len(self._scope.spec.data.labels or ()):
            # Before 0.4.0, the ledger held the offsets themselves.
            return np.array(row)
        return derive_offsets(self._scope.spec, None if row is None else np.array(row[:-1]))

    def _enroll(self, selection: Selection) -> Selection:
        """Leave out the patients whose own budgets do not cover the task. Only the hospital learns of it."""
        scope, excluded = self._scope, selection.excluded
        if self._settings.unit == "record":
            return selection
        records = (*selection.records, *excluded.withdrawn, *excluded.unusable)
        patients, policy = {each.get_unit_id("patient") for each in records}, scope.require_policy()
        # With the log locked, so that two tasks cannot both reserve what is left of a patient's budget.
        with scope.lock_log() as (log, _), consent.open_ledger(scope.site.state_folder) as ledger:
            enrolled = self._open_account(policy, log).enroll(ledger, scope.use, patients)
        if enrolled == patients:
            return selection
        scope.site.log_locally(f"left out {len(patients - enrolled)} patients whose privacy budget is spent")
        training, heldout, test = (
            part.filter([each.patient in enrolled for each in part.records]) for part in selection.parts
        )
        withdrawn, unusable = (
            [each for each in part if each.patient in enrolled]
            for part in (excluded.withdrawn, excluded.unusable)
        )
        excluded = replace(excluded, withdrawn=withdrawn, unusable=unusable)
        return replace(selection, training=training, heldout=heldout, test=test, excluded=excluded)

    def _claim(self, dataset: SiteDataset, use: JobKind) -> SiteDataset:
        """Reserve the patients for a use, and leave out those that another use in the task has taken."""
        if not dataset.records:
            return dataset
        scope, unit = self._scope, self._settings.unit
        unit_ids = (record.get_unit_id(unit) for record in dataset.records)
        with consent.open_ledger(scope.site.state_folder) as ledger:
            is_free = ledger.claim_units(scope.spec.digest, use, unit_ids)
        if taken := is_free.count(False):
            scope.site.log_locally(f"left out {taken} records: a {unit} only trains, votes or tests")
        return dataset.filter(is_free)

    def _open_account(self, policy: Policy, log: EgressLog) -> TaskAccount:
        if needs_recovery(self._scope.site.state_folder):
            raise PolicyRefusalError(
                Rule.PRIVACY_BUDGET,
                "the egress log was restored or replaced; run `collegium hospital budget --recover`",
            )
        scope = self._scope
        return TaskAccount(log, policy, scope.spec.digest, self._settings, scope.has_waiver(policy))
