"""Pure functions that compute budget usage from the rows of a hospital's egress log.

Days and years are sliding windows (24 hours, 365 days), so a budget cannot be spent twice around midnight or
New Year.
"""

import math
from collections.abc import Sequence

from tier_local.policy.egress import EgressEvent, EgressRow, Payload, TrainingEvent

DAY_S = 86_400
YEAR_S = 365 * DAY_S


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


def sum_mu_squared_in_year(rows: Sequence[EgressRow], now_unix_s: int) -> float:
    """Sum the differential privacy cost of the updates that the egress log shows for the last 365 days.

    The cost is μ², the squared parameter of Gaussian differential privacy, which adds up across updates.
    """
    return math.fsum(
        row.entry.privacy_cost.mu_squared
        for row in rows
        if isinstance(row.entry, EgressEvent)
        and row.entry.privacy_cost is not None
        and row.entry.time_unix_s > now_unix_s - YEAR_S
    )


def has_charged_update(rows: Sequence[EgressRow], task_digest: str, parent_digest: str) -> bool:
    """Return whether a hospital has logged a differentially private update for a task and starting adapter.

    If so, its privacy cost is already counted, and a retry may be able to resend the stored bytes for free.

    Args:
        rows: The egress log.
        task_digest: Digest of the task spec.
        parent_digest: Digest of the adapter that the round starts from.
    """
    return any(
        isinstance(row.entry, EgressEvent)
        and row.entry.privacy_cost is not None
        and (row.entry.task_digest, row.entry.parent_digest) == (task_digest, parent_digest)
        for row in rows
    )


def was_charged(rows: Sequence[EgressRow], payload: Payload) -> bool:
    """Return whether the egress log shows this exact payload as sent and charged to the privacy budget."""
    return any(
        isinstance(row.entry, EgressEvent)
        and row.entry.privacy_cost is not None
        and payload in row.entry.payloads
        for row in rows
    )


def _training_events(rows: Sequence[EgressRow]) -> list[TrainingEvent]:
    return [row.entry for row in rows if isinstance(row.entry, TrainingEvent)]
