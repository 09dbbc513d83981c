"""A policy's limits on records, steps, replies and rounds, as pure functions of the rows of the egress log.

A day is a sliding window of 24 hours, so a budget cannot be spent twice around midnight.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from contracts.job import JobKind
from contracts.protocol.settlement import ABORTS_UNTIL_PAUSE
from contracts.task import TaskSpec
from contracts.task.privacy import VOTE_JOBS, DifferentialPrivacy, find_delta_violation
from contracts.task.training import StepRange
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.site.policy.egress import EgressEvent, EgressRow, TrainingEvent, select_events
from tier_local.site.policy.schema import Policy

DAY_S = 86_400
MAX_FREE_RETRIES = 3
"""Retries that a charge of steps or of privacy covers. Each takes time, which the server can measure."""
_REPLIES_OUTSIDE_ROUNDS = 7
"""A task's dry run and its statistics take two each, and its validation takes three."""
_RESULT_USES: dict[str, JobKind] = {
    "adapter": "train",
    "gradient": "train",
    "metrics": "train",
    "loss_sums": "evaluate",
    "statistics": "statistics",
    "validation": "validate",
}


def count_steps_in_day(rows: Sequence[EgressRow], now_unix_s: int) -> int:
    """Count the training steps that a hospital's egress log shows as started in the last 24 hours."""
    return sum(
        each.steps for each in select_events(rows, TrainingEvent) if each.time_unix_s > now_unix_s - DAY_S
    )


def count_task_steps(rows: Sequence[EgressRow], task_digest: str) -> int:
    """Count the training steps that a hospital's egress log shows as started for a task, in all rounds."""
    return sum(each.steps for each in select_events(rows, TrainingEvent) if each.task_digest == task_digest)


def round_down_count(records: int, min_group_records: int) -> int:
    """Round a record count down to a multiple of `min_group_records`, to hide the exact number.

    Anything that the network's server can observe must be derived from the rounded count.
    """
    return records - records % min_group_records


def find_delta_refusal(privacy: DifferentialPrivacy | None, units: int) -> PolicyRefusalError | None:
    """Return a refusal if a task's δ is too large for a data set with this many patients or records."""
    if privacy is None or (problem := find_delta_violation(privacy.delta, units, privacy.unit)) is None:
        return None
    remedy = f"The task's author must set privacy.delta to that, or omit it and set hospital_size = {units}"
    return PolicyRefusalError(Rule.PRIVACY, f"{problem}. {remedy}")


def require_replies(policy: Policy, rows: Sequence[EgressRow], now_unix_s: int, replies: int = 1) -> None:
    """Raise `PolicyRefusalError` if this many more replies would exceed the policy's daily limit."""
    limit = policy.max_replies_per_day
    recent = (each for each in select_events(rows, EgressEvent) if each.time_unix_s > now_unix_s - DAY_S)
    if limit is not None and sum(each.depends_on_records for each in recent) + replies > limit:
        raise PolicyRefusalError(
            Rule.REPLIES_PER_DAY,
            f"the job would exceed {limit} replies in 24 hours; wait, or raise max_replies_per_day",
        )


@dataclass(frozen=True)
class DailyLimit:
    """A daily limit of a policy, and the most that a task takes of it.

    Attributes:
        setting: The limit's name in the policy.
        limit: Its value.
        needed: The replies or steps of the whole task, if no job is repeated.
    """

    setting: str
    limit: int
    needed: int

    @property
    def days(self) -> int:
        """The number of days over which the task must be spread."""
        return math.ceil(self.needed / self.limit)


def find_exceeded_daily_limit(
    policy: Policy,
    spec: TaskSpec,
    *,
    trainings: int,
    votes: int,
    records: int | None = None,
) -> DailyLimit | None:
    """Return the daily limit that slows a task the most, or None if all of the task fits into one day.

    Args:
        policy: A hospital's policy.
        spec: The task.
        trainings: The number of rounds in which the hospital trains.
        votes: The number of rounds in which it votes.
        records: The number of its training records. Default: enough for all of the task's `steps`.
    """
    training = spec.training
    # Every job starts with a precheck. A private result that is masked follows its masking key.
    per_update = 2 if spec.masks_updates and spec.privacy is not None else 1
    replies = _REPLIES_OUTSIDE_ROUNDS + trainings * (
        1 + training.max_inner_rounds * per_update + spec.corrects_label_mix
    )
    replies += 2 * votes * VOTE_JOBS if spec.votes_on_patients else 0
    steps = training.steps
    if records is not None:
        steps = training.select_steps(round_down_count(records, policy.min_group_records), 1).total
    exceeded = (
        DailyLimit(setting, limit, needed)
        for setting, limit, needed in (
            ("max_replies_per_day", policy.max_replies_per_day, replies),
            ("work.max_steps_per_day", policy.work.max_steps_per_day, trainings * steps),
        )
        if limit is not None and needed > limit
    )
    return max(exceeded, key=lambda each: each.needed / each.limit, default=None)


def count_granted_results(spec: TaskSpec, rounds: int, use: JobKind) -> int:
    """Return how many updates, votes, statistics or validations a grant of this many rounds permits."""
    per_attempt = {"train": spec.training.max_inner_rounds, "evaluate": VOTE_JOBS}
    # Aborted rounds are repeated. Even a short task must last until the chain would pause it.
    repeats = max(rounds, ABORTS_UNTIL_PAUSE - 1)
    return (rounds + repeats) * per_attempt.get(use, 1)


def require_granted_result(
    policy: Policy, spec: TaskSpec, use: JobKind, rows: Sequence[EgressRow], event: EgressEvent | None = None
) -> None:
    """Raise `PolicyRefusalError` unless a task's grant has room for `event`, or else for any new result.

    The server chooses round numbers and parents, so only the hospital's own log can tell how much was done.
    """
    digest = spec.digest  # Each access serializes and hashes the spec.
    # Mixes of labels have the limit of the updates, but are counted apart from them.
    is_mix = event is not None and event.payloads[0].kind == "metrics"
    sent = [
        each
        for each in select_events(rows, EgressEvent)
        if each.task_digest == digest
        and _RESULT_USES.get(kind := each.payloads[0].kind) == use
        and (kind == "metrics") == is_mix
    ]
    total = _count_results(sent) + 1 if event is None else _count_results([*sent, event])
    rounds = policy.grants[digest].rounds
    if total > (limit := count_granted_results(spec, rounds, use)):
        raise PolicyRefusalError(
            Rule.ROUNDS,
            f"the task has had the {limit} results of '{use}' that its {rounds} approved rounds permit; "
            "if its network had to repeat that many, approve it again with more --rounds",
        )


def _count_results(events: Sequence[EgressEvent]) -> int:
    """Count the events, but an update that was sent again in a retry only once."""

    def identify(number: int, event: EgressEvent) -> object:
        if event.charge is not None:
            return "charge", event.charge
        # Equal votes count separately, because they can be about different candidates.
        is_update = _RESULT_USES[event.payloads[0].kind] == "train"
        return (event.parent_digest, event.payloads[0].digest) if is_update else number

    return len({identify(number, event) for number, event in enumerate(events)})


@dataclass(frozen=True)
class Workload:
    """The size of a request, to which a policy's limits on records, steps and epochs apply.

    Attributes:
        spec: The task.
        records: The exact number of records; 0 until they are counted.
        steps: The inner round's training steps, or None if the job does not train.
        paid_steps: How many of the round's remaining steps an earlier attempt was charged for.
    """

    spec: TaskSpec
    records: int
    steps: StepRange | None
    paid_steps: int

    @property
    def unpaid_steps(self) -> int:
        """The steps of this and the later inner rounds that still need budget."""
        return 0 if self.steps is None else max(0, self.steps.total - self.steps.start - self.paid_steps)

    def require_records(self, policy: Policy) -> None:
        """Raise `PolicyRefusalError` if the records are too few, or a round would take too many epochs."""
        if self.steps is None and policy.min_records < policy.min_group_records:
            # Without a complete group a vote reports no records. A refusal would stop the network's vote.
            return
        # Refuse "no records" and "too few" alike. A task chooses which records are usable, so it could
        # otherwise probe whether a kind of record exists.
        if self.records < (minimum := max(policy.min_records, policy.min_group_records)):
            raise PolicyRefusalError(
                Rule.MIN_RECORDS,
                f"there are {self.records} usable records, but the policy requires {minimum}",
            )
        if self.steps is not None:
            epochs, limit = self._count_epochs(policy, self.steps.total), policy.work.max_epochs_per_round
            _require_limit(Rule.EPOCHS_PER_ROUND, epochs, limit, f"the task needs {epochs:.2f} epochs")

    def require_steps(self, policy: Policy, rows: Sequence[EgressRow], now_unix_s: int) -> None:
        """Raise `PolicyRefusalError` if the rest of the round would exceed a budget of steps or epochs."""
        if self.steps is None:
            return
        work, day = policy.work, count_steps_in_day(rows, now_unix_s) + self.unpaid_steps
        _require_limit(
            Rule.STEPS_PER_DAY, day, work.max_steps_per_day, f"that would be {day} steps in 24 hours"
        )
        total = count_task_steps(rows, self.spec.digest) + self.unpaid_steps
        _require_limit(
            Rule.STEPS_PER_TASK, total, work.max_steps_per_task, f"the task would reach {total} steps"
        )
        epochs, limit = self._count_epochs(policy, total), work.max_epochs_per_task
        _require_limit(Rule.EPOCHS_PER_TASK, epochs, limit, f"the task would reach {epochs:.2f} epochs")

    def _count_epochs(self, policy: Policy, steps: int) -> float:
        # Rounded like the reported count, so that probing an epoch limit reveals no exact number.
        if not (records := round_down_count(self.records, policy.min_group_records)):
            return 0.0
        if self.spec.privacy is not None:
            return steps * self.spec.privacy.sample_rate
        return steps * min(self.spec.training.batch_size, records) / records


def _require_limit(rule: Rule, value: float, limit: float | None, problem: str) -> None:
    if limit is not None and value > limit:
        raise PolicyRefusalError(rule, f"{problem}, but the policy permits {limit}")
