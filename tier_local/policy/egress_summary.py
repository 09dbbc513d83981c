"""Summary of a hospital's egress log for the hub.

It contains only totals over log rows: no payload digests, recipients or rule names.
"""

import math
from collections.abc import Mapping, Sequence

from contracts.api.status import (
    MAX_SUMMARY_TASKS,
    EgressKind,
    EgressSummary,
    EgressTotals,
    Privacy,
    PrivacyBudget,
    TaskEgress,
)
from contracts.digests import ZERO_DIGEST
from tier_local.policy import budgets
from tier_local.policy.egress import EgressEvent, EgressRow
from tier_local.policy.privacy import compute_epsilon
from tier_local.policy.schema import PrivacySettings

_KINDS: Mapping[str, EgressKind] = {
    "adapter": "update",
    "gradient": "update",
    "metrics": "metrics",
    "statistics": "metrics",
    "loss_sums": "scores",
    "refusal": "refusal",
    "failure": "failure",
}
"""Maps payload kinds to the summary's kinds. Dry runs, summaries and a swarm's averages are not counted."""


def summarize_egress(
    rows: Sequence[EgressRow], settings: PrivacySettings | None, now_unix_s: int
) -> EgressSummary:
    """Summarize an egress log per task, newest task first, with the privacy budget spent.

    The summary has counts and sizes for each kind of data sent. It lists at most `MAX_SUMMARY_TASKS` tasks,
    preferring those for which an adapter was sent.

    Args:
        rows: The egress log.
        settings: The policy's privacy settings, or None if it adds no noise.
        now_unix_s: The end of the 365-day budget window.
    """
    events_by_task: dict[str, list[EgressEvent]] = {}
    for row in reversed(rows):
        if (
            isinstance(row.entry, EgressEvent)
            and row.entry.task_digest != ZERO_DIGEST
            and any(payload.kind in _KINDS for payload in row.entry.payloads)
        ):
            events_by_task.setdefault(row.entry.task_digest, []).append(row.entry)
    # Prefer tasks with updates, or a server could push them out by sending tasks that get refused.
    kept = set(
        sorted(events_by_task, key=lambda task: not _update_events(events_by_task[task]))[:MAX_SUMMARY_TASKS]
    )
    tasks = tuple(
        _summarize_task(digest, entries) for digest, entries in events_by_task.items() if digest in kept
    )
    if settings is None:
        return EgressSummary(tasks=tasks, budget=None)
    spent = compute_epsilon(budgets.sum_mu_squared_in_year(rows, now_unix_s), settings.delta)
    budget = PrivacyBudget(epsilon=spent, delta=settings.delta, max_epsilon=settings.max_epsilon_per_year)
    return EgressSummary(tasks=tasks, budget=budget)


def _summarize_task(digest: str, newest_first: Sequence[EgressEvent]) -> TaskEgress:
    totals = []
    for kind in dict.fromkeys(_KINDS.values()):
        matches = [
            (entry, payload)
            for entry in newest_first
            for payload in entry.payloads
            if _KINDS.get(payload.kind) == kind
        ]
        if matches:
            totals.append(
                EgressTotals(
                    kind=kind,
                    count=len(matches),
                    size_bytes=sum(payload.size_bytes for _, payload in matches),
                    last_unix_s=matches[0][0].time_unix_s,
                    with_noise=sum(
                        kind == "update" and entry.privacy_cost is not None for entry, _ in matches
                    ),
                )
            )
    return TaskEgress(spec_digest=digest, totals=tuple(totals), privacy=_total_privacy_cost(newest_first))


def _update_events(entries: Sequence[EgressEvent]) -> list[EgressEvent]:
    return [entry for entry in entries if any(_KINDS.get(each.kind) == "update" for each in entry.payloads)]


def _total_privacy_cost(newest_first: Sequence[EgressEvent]) -> Privacy | None:
    """Return the composed (ε, δ) of a task's updates, or None if any was sent without noise."""
    updates = _update_events(newest_first)
    costs = [entry.privacy_cost for entry in updates if entry.privacy_cost is not None]
    if not costs or len(costs) < len(updates):
        return None
    delta = costs[0].delta
    epsilon = compute_epsilon(math.fsum(cost.mu_squared for cost in costs), delta)
    return Privacy(epsilon=epsilon, delta=delta) if math.isfinite(epsilon) else None
