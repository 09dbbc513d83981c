"""Each patient's total ε over all private tasks: an individual Rényi filter (arXiv:2008.11193).

The egress log says what each task has spent, and the consent ledger who took part in it. A task uses a
patient only if their total stays within the policy's limit even when it and their other approved tasks spend
all they may. That depends on no other patient, so leaving someone out shows the server nothing beyond ε.

Work whose patients are unknown counts for everybody: that of a task which protects records instead of
patients, and that which was assumed after a restore.
"""

import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from functools import cache, cached_property
from typing import NamedTuple

from contracts.api.status import Privacy
from contracts.job import JobKind
from contracts.task.privacy import DifferentialPrivacy
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.privacy.accounting import Usage, compose_tasks
from tier_local.site.policy.consent import ConsentLedger, TaskParticipation
from tier_local.site.policy.egress import EgressRow, PrivacyEvent, select_events
from tier_local.site.policy.schema import Policy

MAX_FURTHER_TASKS = 100
"""The highest count that `PatientBudgets.count_remainders` returns."""


class PlannedTask(NamedTuple):
    """A private task that has spent nothing yet, and the kinds of job that it may run."""

    settings: DifferentialPrivacy
    uses: Collection[JobKind]

    @property
    def has_only_statistics(self) -> bool:
        """Whether it neither trains, votes nor tests."""
        return set(self.uses) == {"statistics"}

    @property
    def usage(self) -> Usage:
        """The work for which a site would reserve its patients' budgets."""
        limits = Usage.from_limits(self.settings)
        statistics = limits.statistics if "statistics" in self.uses else 0
        return (Usage() if self.has_only_statistics else limits)._replace(statistics=statistics)


class Remainder(NamedTuple):
    """A patient's total after a task, and how many more such tasks they can afford."""

    epsilon: float
    further_tasks: int


@dataclass(frozen=True)
class PatientBudgets:
    """The patients' budgets, as seen by a task that wants to use them.

    Attributes:
        rows: The egress log.
        policy: The hospital's policy.
        task_digest: The task.
        settings: Its guarantee.
        uses: The kinds of job that it wants to run.
    """

    rows: Sequence[EgressRow]
    policy: Policy
    task_digest: str
    settings: DifferentialPrivacy
    uses: Collection[JobKind]

    def require_room(self) -> None:
        """Raise `PolicyRefusalError` if not even a new patient could take part. This reads no record."""
        # A record that names no patient may be of someone who has been in every task.
        known = _list_participations(self._charges) if self.settings.unit == "record" else frozenset()
        if (epsilon := self._compute_reserved(known)) > (limit := self.policy.privacy.max_total_epsilon):
            raise PolicyRefusalError(
                Rule.PRIVACY_BUDGET,
                f"a patient could reach ε = {epsilon:.2f}, but privacy.max_total_epsilon is {limit:g}",
            )

    def find_spent(self, ledger: ConsentLedger, patients: Set[bytes]) -> set[bytes]:
        """Return the patients whose budgets do not cover the task. All are hashed as the participants are."""
        participants = ledger.read_participants()
        everybody = _list_participations(self._charges) - participants.keys()

        @cache
        def is_spent(own: frozenset[TaskParticipation]) -> bool:
            return self._compute_reserved(own | everybody) > self.policy.privacy.max_total_epsilon

        return {each for each in patients if is_spent(_find_own(participants, each))}

    def select_pending(self, approved: Mapping[str, PlannedTask]) -> list[PlannedTask]:
        """Return those of the other approved tasks, by digest, that have reserved nobody's budget yet."""
        charged = _list_participations(self._charges)
        return [
            each
            for digest, each in approved.items()
            if digest != self.task_digest
            and TaskParticipation(digest, each.has_only_statistics) not in charged
        ]

    def count_remainders(
        self,
        ledger: ConsentLedger,
        patients: Set[bytes],
        pending: Sequence[PlannedTask],
        *,
        with_newcomer: bool,
    ) -> list[tuple[Remainder, int | None]]:
        """Count the patients by what they have left after this task and the `pending` ones.

        `with_newcomer` adds an entry without a count, for someone who has been in no task. A task that
        protects records has only such an entry, for someone who has been in all.
        """
        charged, participants = _list_participations(self._charges), ledger.read_participants()
        if self.settings.unit == "record":
            return [(self._compute_remainder(charged, pending), None)]
        everybody = charged - participants.keys()
        histories = Counter(_find_own(participants, each) | everybody for each in patients)
        counts = [*histories.items(), *([(everybody, None)] if with_newcomer else [])]
        return [(self._compute_remainder(known, pending), count) for known, count in counts]

    def read_version(self, ledger: ConsentLedger) -> object:
        """Return a value that changes whenever `find_spent` could return other patients. It reads none.

        The steps of this task, and of other approved tasks that protect patients, leave it as it is, because
        their ε is already reserved.
        """
        (use,) = self.uses
        own = TaskParticipation.from_use(self.task_digest, use)
        charged = _list_participations(self._charges)
        statistics = {each for each in charged if each.is_statistics}
        # What a task adds to a patient's total depends only on which of its two participations they have.
        reserved = [self._reserve(each) for each in (set(), statistics, charged - statistics, charged)]
        return self.policy.privacy, self._delta, reserved, ledger.count_other_enrollments(own)

    def compute_sum(self, usage: Usage) -> Privacy:
        """Return the total of a patient who was in every task, once this one has reached `usage`."""
        tasks = _sum_tasks(self._charges, _list_participations(self._charges))
        tasks[self.task_digest] = self.settings, usage
        return Privacy(
            epsilon=compose_tasks(tasks.values(), self._delta),
            delta=self._delta,
            unit="patient" if all(each.unit == "patient" for each, _ in tasks.values()) else "record",
        )

    @cached_property
    def _charges(self) -> list[PrivacyEvent]:
        return select_events(self.rows, PrivacyEvent)

    @cached_property
    def _delta(self) -> float:
        """The δ of the totals: the largest of any task, which suits the hospital's size as theirs do.

        It never falls, so whatever was admitted earlier is within the limit at this δ too.
        """
        tasks = (self.settings, *(each.settings for each in self._charges))
        return min(self.policy.privacy.delta, max(each.delta for each in tasks))

    def _compute_reserved(self, known: Set[TaskParticipation]) -> float:
        """Return a patient's total if they join this task, and their approved tasks spend all they may."""
        return compose_tasks(self._reserve(known).values(), self._delta)

    def _compute_remainder(self, known: Set[TaskParticipation], pending: Sequence[PlannedTask]) -> Remainder:
        tasks = [*self._reserve(known).values(), *((each.settings, each.usage) for each in pending)]
        again, limit = PlannedTask(self.settings, self.uses), self.policy.privacy.max_total_epsilon

        def compute_total(further: int) -> float:
            return compose_tasks([*tasks, *[(again.settings, again.usage)] * further], self._delta)

        further = bisect_right(range(1, MAX_FURTHER_TASKS + 1), limit, key=compute_total)
        # Beyond the limit, the site leaves the patient out of a pending task.
        return Remainder(min(compute_total(0), limit), further)

    def _reserve(self, known: Set[TaskParticipation]) -> dict[str, tuple[DifferentialPrivacy, Usage]]:
        """Return the settings and the work of each task in that total."""
        own = {*known, *(TaskParticipation.from_use(self.task_digest, use) for use in self.uses)}
        tasks = {self.task_digest: (self.settings, Usage())} | _sum_tasks(self._charges, own)
        grants = self.policy.grants
        for task, is_statistics in (each for each in own if each.task_digest in tasks):
            if task == self.task_digest or (task in grants and time.time() < grants[task].expires_unix_s):
                settings, usage = tasks[task]
                limits = Usage.from_limits(settings)
                if is_statistics:
                    tasks[task] = settings, usage._replace(statistics=limits.statistics)
                else:
                    tasks[task] = settings, limits._replace(statistics=usage.statistics)
        return tasks


def compute_highest_total(rows: Sequence[EgressRow], ledger: ConsentLedger, delta: float) -> float:
    """Return the most that any patient has spent. It depends on single patients, so it must not be sent."""
    charges, participants = select_events(rows, PrivacyEvent), ledger.read_participants()
    everybody = _list_participations(charges) - participants.keys()
    histories = {_find_own(participants, each) for each in ledger.list_private_patients()}
    return max(
        compose_tasks(_sum_tasks(charges, own | everybody).values(), delta)
        for own in histories or [frozenset[TaskParticipation]()]
    )


def sum_usage(charges: Iterable[PrivacyEvent]) -> Usage:
    """Return the work that these charges have paid for."""
    counts = Counter[str]()
    for each in charges:
        counts[each.use] += each.count
    return Usage(**counts)


def _sum_tasks(
    charges: Sequence[PrivacyEvent], known: Set[TaskParticipation]
) -> dict[str, tuple[DifferentialPrivacy, Usage]]:
    """Return each task's settings, and its work on a patient who has taken part in these ways."""
    # Those of a task's first charge, so that no later row can make what it has spent look cheaper.
    settings = {each.task_digest: each.settings for each in reversed(charges)}
    own = [
        each
        for each in charges
        if each.is_assumed or each.settings.unit == "record" or _get_participation(each) in known
    ]
    return {
        task: (settings[task], sum_usage(each for each in own if each.task_digest == task))
        for task in settings
    }


def _find_own(
    participants: dict[TaskParticipation, set[bytes]], patient: bytes
) -> frozenset[TaskParticipation]:
    return frozenset(each for each, patients in participants.items() if patient in patients)


def _list_participations(charges: Iterable[PrivacyEvent]) -> frozenset[TaskParticipation]:
    return frozenset(map(_get_participation, charges))


def _get_participation(charge: PrivacyEvent) -> TaskParticipation:
    return TaskParticipation.from_use(charge.task_digest, charge.use)
