"""What a hospital's budgets have been used for, counted from the rows of its egress log. Pure.

A day is the 24 hours and a year the 365 days up to now, so that no midnight and no New Year gives twice
as much.
"""

import math
from collections.abc import Sequence

from tier_local.policy.egress import EgressEvent, EgressRow, Payload, TrainingEvent

DAY_S = 86_400
YEAR_S = 365 * DAY_S


def count_steps_in_day(rows: Sequence[EgressRow], now_unix_s: int) -> int:
    """Training steps that were begun in the last 24 hours."""
    return sum(entry.steps for entry in _training_events(rows) if entry.time_unix_s > now_unix_s - DAY_S)


def count_task_steps(rows: Sequence[EgressRow], task_digest: str) -> int:
    """Training steps that were ever begun for a task."""
    return sum(entry.steps for entry in _training_events(rows) if entry.task_digest == task_digest)


def count_replies_in_day(rows: Sequence[EgressRow], now_unix_s: int) -> int:
    """Count the replies of the last 24 hours that depend on records."""
    return sum(
        isinstance(row.entry, EgressEvent)
        and row.entry.depends_on_records
        and row.entry.time_unix_s > now_unix_s - DAY_S
        for row in rows
    )


def sum_mu_squared_in_year(rows: Sequence[EgressRow], now_unix_s: int) -> float:
    """What the departures of the last 365 days cost in privacy."""
    return math.fsum(
        row.entry.privacy_cost.mu_squared
        for row in rows
        if isinstance(row.entry, EgressEvent)
        and row.entry.privacy_cost is not None
        and row.entry.time_unix_s > now_unix_s - YEAR_S
    )


def has_charged_update(rows: Sequence[EgressRow], task_digest: str, parent_digest: str) -> bool:
    """Whether an update of this parent was paid for before, so that its bytes may come again for nothing."""
    return any(
        isinstance(row.entry, EgressEvent)
        and row.entry.privacy_cost is not None
        and (row.entry.task_digest, row.entry.parent_digest) == (task_digest, parent_digest)
        for row in rows
    )


def was_charged(rows: Sequence[EgressRow], payload: Payload) -> bool:
    """Whether the very same bytes left before, as the noised update that they are."""
    return any(
        isinstance(row.entry, EgressEvent)
        and row.entry.privacy_cost is not None
        and payload in row.entry.payloads
        for row in rows
    )


def _training_events(rows: Sequence[EgressRow]) -> list[TrainingEvent]:
    return [row.entry for row in rows if isinstance(row.entry, TrainingEvent)]
