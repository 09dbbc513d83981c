"""Pure functions that compute budget usage from the rows of a hospital's egress log.

A day is a sliding window of 24 hours, so a budget cannot be spent twice around midnight.
"""

from collections.abc import Sequence

from tier_local.site.policy.egress import EgressEvent, EgressRow, TrainingEvent

DAY_S = 86_400


def count_steps_in_day(rows: Sequence[EgressRow], now_unix_s: int) -> int:
    """Count the training steps that a hospital's egress log shows as started in the last 24 hours."""
    return sum(entry.steps for entry in _training_events(rows) if entry.time_unix_s > now_unix_s - DAY_S)


def count_task_steps(rows: Sequence[EgressRow], task_digest: str) -> int:
    """Count the training steps that a hospital's egress log shows as started for a task, in all rounds."""
    return sum(entry.steps for entry in _training_events(rows) if entry.task_digest == task_digest)


def count_replies_in_day(rows: Sequence[EgressRow], now_unix_s: int) -> int:
    """Count the replies derived from patient records in the last 24 hours of a hospital's egress log."""
    return sum(
        isinstance(row.entry, EgressEvent)
        and row.entry.depends_on_records
        and row.entry.time_unix_s > now_unix_s - DAY_S
        for row in rows
    )


def _training_events(rows: Sequence[EgressRow]) -> list[TrainingEvent]:
    return [row.entry for row in rows if isinstance(row.entry, TrainingEvent)]
