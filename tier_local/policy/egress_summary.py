"""A hospital's egress log in short, for the hub. Pure.

It tells of the log's rows, and nothing of records: no digest of what left, no recipient, no rule.
"""

import math
from collections.abc import Mapping, Sequence

from contracts.api.status import (
    MAX_SUMMARY_TASKS,
    DepartureKind,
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

_KINDS: Mapping[str, DepartureKind] = {
    "adapter": "update",
    "metrics": "figures",
    "loss_sums": "scores",
    "refusal": "refusal",
    "failure": "failure",
}
"""By a part's name in the log. Dry runs, and summaries themselves, are not counted."""


def summarize_egress(
    rows: Sequence[EgressRow], floor: PrivacySettings | None, now_unix_s: int
) -> EgressSummary:
    """The summary of a log, under a policy with this privacy floor."""
    of_tasks: dict[str, list[EgressEvent]] = {}
    for row in reversed(rows):
        if (
            isinstance(row.entry, EgressEvent)
            and row.entry.task_digest != ZERO_DIGEST
            and any(part.kind in _KINDS for part in row.entry.payloads)
        ):
            of_tasks.setdefault(row.entry.task_digest, []).append(row.entry)
    # Those with updates stay longest: a server could else push them out with tasks that are refused.
    kept = set(sorted(of_tasks, key=lambda task: not _update_events(of_tasks[task]))[:MAX_SUMMARY_TASKS])
    tasks = tuple(_summarize_task(digest, entries) for digest, entries in of_tasks.items() if digest in kept)
    if floor is None:
        return EgressSummary(tasks=tasks, budget=None)
    spent = compute_epsilon(budgets.sum_mu_squared_in_year(rows, now_unix_s), floor.delta)
    budget = PrivacyBudget(epsilon=spent, delta=floor.delta, max_epsilon=floor.max_epsilon_per_year)
    return EgressSummary(tasks=tasks, budget=budget)


def _summarize_task(digest: str, newest_first: Sequence[EgressEvent]) -> TaskEgress:
    departures = []
    for what, kind in _KINDS.items():
        left = [(entry, part) for entry in newest_first for part in entry.payloads if part.kind == what]
        if left:
            departures.append(
                EgressTotals(
                    kind=kind,
                    count=len(left),
                    size_bytes=sum(part.size_bytes for _, part in left),
                    last_unix_s=left[0][0].time_unix_s,
                    with_noise=sum(kind == "update" and entry.privacy_cost is not None for entry, _ in left),
                )
            )
    return TaskEgress(
        spec_digest=digest, departures=tuple(departures), privacy=_total_privacy_cost(newest_first)
    )


def _update_events(entries: Sequence[EgressEvent]) -> list[EgressEvent]:
    return [entry for entry in entries if any(part.kind == "adapter" for part in entry.payloads)]


def _total_privacy_cost(newest_first: Sequence[EgressEvent]) -> Privacy | None:
    """None where one update left without noise: no ε holds for them together then."""
    updates = _update_events(newest_first)
    releases = [entry.privacy_cost for entry in updates if entry.privacy_cost is not None]
    if not releases or len(releases) < len(updates):
        return None
    delta = releases[0].delta
    epsilon = compute_epsilon(math.fsum(release.mu_squared for release in releases), delta)
    return Privacy(epsilon=epsilon, delta=delta) if math.isfinite(epsilon) else None
