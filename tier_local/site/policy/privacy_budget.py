"""A hospital's privacy budget per task, kept as rows of its egress log. `patient_budgets` has the totals.

A charge is on disk before a record is parsed, and pays for one release, whose row names it. Work that is
killed has released nothing, so the next attempt takes over its charge and draws fresh noise. Only the label
counts are kept, for which the first charge for training pays. The server can time every attempt, so a charge
covers only `MAX_FREE_RETRIES` further ones.

A backup lacks all later charges. It therefore contains `RESTORED_FILE`, which stops private tasks until
`recover_from_state` or `assume_spent` has brought the budget up to date. A mark keeps the site's sandbox from
deleting that obligation with the file.
"""

import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pydantic import BaseModel

from contracts.api.status import Privacy
from contracts.digests import ZERO_DIGEST
from contracts.job import JobKind
from contracts.task import TaskSpec
from contracts.task.privacy import DifferentialPrivacy
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.privacy.accounting import Usage, compute_epsilon
from tier_local.site.policy import consent, egress
from tier_local.site.policy.budgets import MAX_FREE_RETRIES
from tier_local.site.policy.egress import (
    EgressEvent,
    EgressLog,
    EgressRow,
    PrivacyEvent,
    RetryEvent,
    select_events,
)
from tier_local.site.policy.marks import Mark, Marks
from tier_local.site.policy.patient_budgets import PatientBudgets, sum_usage
from tier_local.site.policy.schema import ROOT_DATASET, Policy

RESTORED_FILE = "restored-from-backup"
_NEEDS_RECOVERY = Mark("needs-recovery", 0, ZERO_DIGEST)
_USES: dict[JobKind, str] = {
    "train": "steps",
    "evaluate": "votes",
    "statistics": "statistics jobs",
    "validate": "validations",
}
_RESULT_KINDS = ("adapter", "gradient", "metrics", "loss_sums", "statistics", "validation")


class TaskBudget(Privacy):
    """The ε that a task has spent, its limit, and the work that its budget still pays for."""

    digest: str
    dataset: str
    max_epsilon: float
    steps_left: int


class HospitalBudget(Privacy):
    """The most that all private tasks together have spent of one patient's ε, and the policy's limit."""

    max_epsilon: float


class BudgetReport(BaseModel):
    """A hospital's privacy budget.

    No ε covers the `unprotected_releases`: results sent for tasks without differential privacy. While
    `needs_recovery` is true, the values are those of a backup, and private tasks are refused.
    """

    tasks: list[TaskBudget]
    total: HospitalBudget | None
    unprotected_releases: int
    needs_recovery: bool


@dataclass(frozen=True)
class TaskAccount:
    """One task's view of the budget. It is valid while the log stays locked."""

    log: EgressLog
    policy: Policy
    task_digest: str
    settings: DifferentialPrivacy
    has_waiver: bool = False
    """Whether a waiver covers the task's records, so that the hospital's total does not limit it."""

    @property
    def released(self) -> Usage:
        """The work whose results have been sent."""
        used = _list_used_charges(self.log.rows)
        return sum_usage(event for number, event in self._charges.items() if number in used)

    def require(self, use: JobKind, count: int) -> None:
        """Raise `PolicyRefusalError` unless this many more steps or jobs could be released."""
        spent = _list_used_charges(self.log.rows) | _list_worn_charges(self.log.rows)
        usage = sum_usage(event for number, event in self._charges.items() if number in spent)
        self._add(usage, use, count)
        self._require_total(use)

    def charge_attempt(self, use: JobKind, count: int, now_unix_s: int) -> None:
        """Log an attempt at this work: as a retry under an unused charge, or else with a new charge.

        Raises:
            PolicyRefusalError: The budget of the task or the hospital does not suffice.
        """
        worn = _list_worn_charges(self.log.rows)
        if (
            number := next((each for each in self._list_unused(use, count) if each not in worn), None)
        ) is None:
            self._charge_anew(use, count, now_unix_s)
            return
        event = RetryEvent(
            time_unix_s=now_unix_s,
            task_digest=self.task_digest,
            parent_digest=ZERO_DIGEST,
            policy_digest=self.policy.digest,
            charge=number,
        )
        self.log.append(event)

    def charge_release(self, use: JobKind, count: int, now_unix_s: int) -> int:
        """Return the number of the oldest unused charge for this work. Raises as `charge_attempt` does."""
        # Normally there is the job's own charge, but a concurrent job may have used that.
        return next(iter(self._list_unused(use, count)), None) or self._charge_anew(use, count, now_unix_s)

    def find_charge(self, result_id: str) -> int | None:
        """Return the charge under which this result was sent before, if it was.

        Equal bytes would not prove that: a crafted parent can leave training only a few possible outcomes.
        """
        sent = select_events(self.log.rows, EgressEvent)
        return next((each.charge for each in sent if each.result_id == result_id), None)

    def enroll(self, ledger: consent.ConsentLedger, use: JobKind, patients: set[bytes]) -> set[bytes]:
        """Reserve the task's ε in the budgets of the patients who can afford it, and return those."""
        hashes = {ledger.keyed_hash(each): each for each in patients}
        spent = set() if self.has_waiver else self._view_patients(use).find_spent(ledger, hashes.keys())
        enrolled = hashes.keys() - spent
        participation = consent.TaskParticipation.from_use(self.task_digest, use)
        has_counted = participation.is_statistics and self.released.statistics > 0
        # Release 0.2.0 did not store whom it counted. A list begun now would refund all who are not on it.
        if not has_counted or participation in ledger.read_participants():
            ledger.add_participants(participation, enrolled)
        return {hashes[each] for each in enrolled}

    def read_enrollment_version(self, ledger: consent.ConsentLedger, use: JobKind) -> object:
        """Return a value that changes whenever `enroll` could return others of the same patients."""
        return None if self.has_waiver else self._view_patients(use).read_version(ledger)

    def exhaust(self, now_unix_s: int) -> None:
        """Charge the rest of the task's budget, even beyond the hospital's, and leave no charge unused."""
        spent, limits = sum_usage(self._charges.values()), Usage.from_limits(self.settings)
        for use in _USES:
            self._append(use, getattr(limits, use) - getattr(spent, use), now_unix_s, is_assumed=True)

    @property
    def _dataset(self) -> str:
        # Only `exhaust` charges a task that has no grant.
        grant = self.policy.grants.get(self.task_digest)
        return ROOT_DATASET if grant is None else grant.dataset

    @property
    def _charges(self) -> dict[int, PrivacyEvent]:
        charges = _list_charges(self.log.rows)
        return {number: event for number, event in charges.items() if event.task_digest == self.task_digest}

    def _list_unused(self, use: JobKind, count: int) -> list[int]:
        used, work = _list_used_charges(self.log.rows), (use, count, self._dataset)
        return [
            number
            for number, event in self._charges.items()
            if number not in used and (event.use, event.count, event.dataset) == work
        ]

    def _charge_anew(self, use: JobKind, count: int, now_unix_s: int) -> int:
        self._require_total(use)
        return self._append(use, count, now_unix_s)

    def _view_patients(self, use: JobKind) -> PatientBudgets:
        return PatientBudgets(self.log.rows, self.policy, self.task_digest, self.settings, [use])

    def _require_total(self, use: JobKind) -> None:
        if not self.has_waiver:
            self._view_patients(use).require_room()

    def _add(self, usage: Usage, use: JobKind, count: int) -> Usage:
        total, limit = getattr(usage, use) + count, getattr(Usage.from_limits(self.settings), use)
        if total > limit:
            raise PolicyRefusalError(
                Rule.PRIVACY_BUDGET, f"the task would reach {total} {_USES[use]}, but its ε covers {limit}"
            )
        return usage._replace(**{use: total})

    def _append(self, use: JobKind, count: int, now_unix_s: int, *, is_assumed: bool = False) -> int:
        settings, usage = self.settings, self._add(sum_usage(self._charges.values()), use, count)
        total = self._view_patients(use).compute_sum(usage)
        if not (self.has_waiver or is_assumed):
            # Nobody takes part beyond the limit. The exact total would tell the server whom two tasks share.
            limit = self.policy.privacy.max_total_epsilon
            total = total.model_copy(update={"epsilon": min(total.epsilon, limit)})
        event = PrivacyEvent(
            time_unix_s=now_unix_s,
            task_digest=self.task_digest,
            parent_digest=ZERO_DIGEST,
            policy_digest=self.policy.digest,
            dataset=self._dataset,
            settings=settings,
            use=use,
            count=count,
            is_assumed=is_assumed,
            task_total=Privacy(
                epsilon=compute_epsilon(settings, usage), delta=settings.delta, unit=settings.unit
            ),
            dataset_total=total,
        )
        self.log.append(event)
        return len(_list_charges(self.log.rows))


def build_report(rows: Sequence[EgressRow], policy: Policy, *, needs_recovery: bool = False) -> BudgetReport:
    """Summarize the budget from an egress log's rows. Its total is a bound that depends on no patient."""
    events, tasks = select_events(rows, PrivacyEvent), []
    for digest, latest in {each.task_digest: each for each in events}.items():
        own = [each for each in events if each.task_digest == digest]
        usage = sum_usage(own)
        tasks.append(
            TaskBudget(
                **dict(_select_highest([each.task_total for each in own])),
                digest=digest,
                dataset=latest.dataset,
                max_epsilon=latest.settings.epsilon,
                steps_left=latest.settings.max_steps - usage.train,
            )
        )
    limit = policy.privacy.max_total_epsilon
    # A single task's results are all there is, so its own, tighter ε covers them. Admission keeps to the
    # Rényi bound: a server that could choose between the two bounds would get the δ of both.
    totals = [each.task_total if len(tasks) == 1 else each.dataset_total for each in events]
    sent = select_events(rows, EgressEvent)
    return BudgetReport(
        tasks=tasks,
        total=HospitalBudget(**dict(_select_highest(totals)), max_epsilon=limit) if events else None,
        unprotected_releases=sum(not each.charge and each.payloads[0].kind in _RESULT_KINDS for each in sent),
        needs_recovery=needs_recovery,
    )


def needs_recovery(state_folder: Path) -> bool:
    """Return whether a site's log may lack charges, because it is a backup's or replaces a damaged one."""
    is_marked = bool(Marks(state_folder).select(_NEEDS_RECOVERY.sequence))
    return is_marked or (state_folder / RESTORED_FILE).exists()


def update_marks(state_folder: Path) -> None:
    """Mark a log that came from a backup, and remove the marks that are obsolete.

    A log that is unusable is left to the site, which refuses all work and says why.
    """
    with suppress(PolicyRefusalError, OSError), egress.lock_egress_log(state_folder):
        if (state_folder / RESTORED_FILE).exists():
            Marks(state_folder).add(_NEEDS_RECOVERY)


def replace_damaged_log(state_folder: Path) -> None:
    """If a site's egress log is unusable, move it aside, and start one whose budget needs recovery."""
    with suppress(PolicyRefusalError), egress.lock_egress_log(state_folder):
        return
    marks = Marks(state_folder)
    marks.add(_NEEDS_RECOVERY)
    aside = Path(tempfile.mkdtemp(prefix="damaged-log-", dir=state_folder))
    for name in (egress.LOG_FILE, egress.HEAD_FILE):
        with suppress(FileNotFoundError):
            (state_folder / name).rename(aside / name)
    # The new log continues no backup's.
    (state_folder / RESTORED_FILE).unlink(missing_ok=True)
    marks.remove(marks.select(egress.ROW_MARKS))


def recover_from_state(state_folder: Path, newer_folder: Path) -> None:
    """Bring a restored site's budget up to date from the state folder of the machine that it replaces.

    Raises:
        InvalidInputError: That folder's log is unreadable, damaged, another site's, or not the newer one.
    """
    try:
        newer = egress.read_rows(newer_folder)
        if tampering := egress.verify_log(newer_folder, newer):
            raise ValueError(tampering[0].sentence)
    except (OSError, ValueError) as error:
        raise InvalidInputError(f"cannot use the egress log in {newer_folder}: {error}") from error
    with egress.lock_egress_log(state_folder) as log:
        if not (state_folder / RESTORED_FILE).exists():
            raise InvalidInputError("the site does not know which backup its log is from: use --assume-spent")
        backed_up = (state_folder / RESTORED_FILE).read_text()
        hashes = [ZERO_DIGEST, *(row.hash for row in newer)]
        if needs_recovery(newer_folder) or backed_up not in hashes:
            raise InvalidInputError(f"the egress log in {newer_folder} does not continue the backup's")
        if _list_charges(newer) and not (newer_folder / consent.LEDGER_FILE).exists():
            raise InvalidInputError(
                f"{newer_folder} lacks {consent.LEDGER_FILE}: copy the whole state folder"
            )
        with consent.open_ledger(state_folder) as ledger:
            ledger.copy_private_state(newer_folder)
        # An interrupted recovery has appended some of them already.
        known = Counter(row.entry.model_dump_json() for row in log.rows)
        for row in newer:
            known[text := row.entry.model_dump_json()] -= 1
            if known[text] < 0:
                log.append(row.entry)
        _finish_recovery(state_folder)


def assume_spent(state_folder: Path, policy: Policy, specs: Iterable[TaskSpec]) -> None:
    """Bring a site's budget up to date by charging in full `specs` and all tasks in its log.

    Raises:
        InvalidInputError: A damaged log had charged a task that is not among them.
    """
    with egress.lock_egress_log(state_folder) as log:
        tasks = {each.task_digest: each.settings for each in _list_charges(log.rows).values()}
        tasks |= {spec.digest: spec.privacy for spec in specs if spec.privacy is not None}
        charged = {each.digest for each in Marks(state_folder).select(egress.TASK_MARKS)}
        if unknown := sorted(charged - tasks.keys()):
            raise InvalidInputError(
                f"the lost log had charged {', '.join(unknown)}: get each task.json from the network, "
                "and name it with --spec"
            )
        for digest, settings in tasks.items():
            TaskAccount(log, policy, digest, settings).exhaust(max(int(time.time()), log.newest_unix_s))
        _finish_recovery(state_folder)


def _finish_recovery(state_folder: Path) -> None:
    marks = Marks(state_folder)
    marks.remove(marks.select(_NEEDS_RECOVERY.sequence))
    (state_folder / RESTORED_FILE).unlink(missing_ok=True)


def _list_charges(rows: Sequence[EgressRow]) -> dict[int, PrivacyEvent]:
    return dict(enumerate(select_events(rows, PrivacyEvent), start=1))


def _list_used_charges(rows: Sequence[EgressRow]) -> set[int | None]:
    charges = _list_charges(rows)
    exhausted = {event.task_digest for event in charges.values() if event.is_assumed}
    released = {each.charge for each in select_events(rows, EgressEvent)}
    return released | {number for number, event in charges.items() if event.task_digest in exhausted}


def _list_worn_charges(rows: Sequence[EgressRow]) -> set[int]:
    """Return the charges that cover no further retry."""
    retries = Counter(each.charge for each in select_events(rows, RetryEvent))
    return {number for number, count in retries.items() if count >= MAX_FREE_RETRIES}


def _select_highest(totals: Sequence[Privacy]) -> Privacy:
    """Return the newest total with the highest ε of all, so that no appended row can lower it."""
    return totals[-1].model_copy(update={"epsilon": max(each.epsilon for each in totals)})
