"""Before a private task: whom the patients' budgets cover, and what will remain of them for retraining."""

import time
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from pydantic import BaseModel

from contracts.job import JobKind
from contracts.task import TaskSpec
from tier_local.common.errors import PolicyRefusalError
from tier_local.site.policy.approval import find_offered_task
from tier_local.site.policy.consent import open_ledger
from tier_local.site.policy.egress import lock_egress_log
from tier_local.site.policy.patient_budgets import MAX_FURTHER_TASKS, PatientBudgets, PlannedTask, Remainder
from tier_local.site.policy.privacy_budget import needs_recovery
from tier_local.site.policy.schema import Policy
from tier_local.site.policy.task_review import Facts, Risk


class RemainingBudget(BaseModel):
    """The remaining budget of some patients. `epsilon` is their highest total after the task.

    `further_tasks` is the number of tasks like it that still fit, counted up to 100. `patients` is null for
    anyone who has been in no private task; for a task that protects records, it stands for everybody.
    """

    patients: int | None
    epsilon: float
    further_tasks: int


class RetrainingOutlook(BaseModel):
    """The patients' remaining budgets once a task, and all approved ones, have spent all they may.

    `groups` has the patients who can afford the task, those with the least room first: the patients of
    `dataset`, or if that is null, those of earlier tasks. `pending_tasks` are approved but have not begun,
    and count for every patient.
    """

    max_total_epsilon: float
    dataset: str | None
    groups: list[RemainingBudget]
    pending_tasks: int

    def describe(self) -> str:
        """Say how many more such tasks fit, and for whom."""
        text = f"afterwards, the budget has room for {'; '.join(map(self._describe_group, self.groups))}"
        if self.pending_tasks:
            text += f". That includes {self.pending_tasks} approved task(s) that may yet use them"
        return f"{text}. It never renews"

    def list_risks(self) -> list[Risk]:
        """Warn if this is the last such task for some patients."""
        if not (spent := [self._name(each) for each in self.groups if not each.further_tasks]):
            return []
        message = (
            f"After this task, no other like it fits into the privacy budget of {' or '.join(spent)}. "
            "Retraining would have to do without them. A task with a smaller ε leaves more."
        )
        return [Risk("no_retraining", message)]

    def _describe_group(self, group: RemainingBudget) -> str:
        count = (
            f"at least {MAX_FURTHER_TASKS}"
            if group.further_tasks == MAX_FURTHER_TASKS
            else group.further_tasks
        )
        used = f"up to ε = {group.epsilon:.1f} of {self.max_total_epsilon:g} used"
        return f"{count} more such task(s) for {self._name(group)} ({used})"

    def _name(self, group: RemainingBudget) -> str:
        if group.patients is None:
            return "a new patient" if len(self.groups) > 1 else "any patient who takes part"
        return f"{group.patients:,} patient(s) {f'in {self.dataset}' if self.dataset else 'of earlier tasks'}"


@dataclass(frozen=True)
class BudgetOutlook:
    """The effect of a private task on a hospital's privacy budget.

    Attributes:
        coverage: For whom the budget suffices, as the end of a sentence about it.
        suffices: Whether that is everybody.
        retraining: What remains; None if nobody can take part.
    """

    coverage: str
    suffices: bool
    retraining: RetrainingOutlook | None = None

    def to_facts(self) -> Facts:
        """Return the review's rows."""
        return {"Budget": self.coverage} | (
            {"Retraining": self.retraining.describe()} if self.retraining else {}
        )

    def list_risks(self) -> list[Risk]:
        """Warn of patients who cannot afford this task, or another after it."""
        risks = [] if self.suffices else [Risk("budget_spent", f"The privacy budget {self.coverage}.")]
        return risks + (self.retraining.list_risks() if self.retraining else [])


def predict_budget(
    state_folder: Path,
    policy: Policy,
    spec: TaskSpec,
    uses: Collection[JobKind],
    dataset: str,
    patients: set[bytes],
) -> BudgetOutlook:
    """Apply the site's own accounting to a private task.

    Args:
        state_folder: The site's.
        policy: The hospital's policy.
        spec: The task.
        uses: What it may do with the records.
        dataset: Its data set's name.
        patients: The hashes of that data set's patients; empty if they are not known yet.
    """
    assert spec.privacy is not None
    if needs_recovery(state_folder):
        return BudgetOutlook(
            "is unknown, so your site will refuse the task until the budget is recovered", False
        )
    approved = dict(_iter_approved(state_folder, policy))
    try:
        with lock_egress_log(state_folder) as log, open_ledger(state_folder) as ledger:
            budgets = PatientBudgets(log.rows, policy, spec.digest, spec.privacy, uses)
            budgets.require_room()
            hashes = set(map(ledger.keyed_hash, patients)) or ledger.list_private_patients()
            spent, pending = budgets.find_spent(ledger, hashes), budgets.select_pending(approved)
            remainders = budgets.count_remainders(ledger, hashes - spent, pending, with_newcomer=not patients)
    except PolicyRefusalError as error:
        return BudgetOutlook(f"does not suffice, so your site will refuse the task: {error.detail}", False)
    retraining = RetrainingOutlook(
        max_total_epsilon=policy.privacy.max_total_epsilon,
        dataset=dataset if patients else None,
        groups=_group(remainders),
        pending_tasks=len(pending),
    )
    if spec.privacy.unit == "record":
        return BudgetOutlook("suffices, even if the same people were in all earlier tasks", True, retraining)
    if patients:
        covered = f"{len(patients) - len(spent)} of the {len(patients)} patients in {dataset}"
    else:
        covered = f"all but {len(spent)} patients of earlier tasks" if spent else "every patient"
    consequence = ". Your site leaves the others out, and tells nobody" if spent else ""
    return BudgetOutlook(
        f"suffices for {covered}{consequence}", not spent, retraining if remainders else None
    )


def _iter_approved(state_folder: Path, policy: Policy) -> Iterator[tuple[str, PlannedTask]]:
    for digest, grant in policy.grants.items():
        spec = find_offered_task(state_folder, digest) if time.time() < grant.expires_unix_s else None
        if spec is not None and spec.privacy is not None:
            yield digest, PlannedTask(spec.privacy, grant.uses)


def _group(remainders: Iterable[tuple[Remainder, int | None]]) -> list[RemainingBudget]:
    """Merge the patients who can afford equally many tasks."""
    groups: dict[tuple[int, bool], RemainingBudget] = {}
    for each, count in remainders:
        empty = RemainingBudget(patients=None, epsilon=0, further_tasks=each.further_tasks)
        group = groups.setdefault((each.further_tasks, not count), empty)
        group.patients = count and count + (group.patients or 0)
        group.epsilon = max(group.epsilon, each.epsilon)
    return [groups[key] for key in sorted(groups)]
