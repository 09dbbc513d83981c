"""Summary of a hospital's egress log for the hub.

It contains only totals over log rows: no payload digests, recipients or rule names.
"""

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
from tier_local.site.policy.egress import EgressEvent, EgressRow
from tier_local.site.policy.privacy_budget import build_report
from tier_local.site.policy.schema import Policy

_KINDS: Mapping[str, EgressKind] = {
    "adapter": "update",
    "gradient": "update",
    "metrics": "metrics",
    "statistics": "metrics",
    "loss_sums": "scores",
    "refusal": "refusal",
    "failure": "failure",
}
"""Maps payload kinds to the summary's kinds. The others, such as dry runs, are not counted."""


def summarize_egress(rows: Sequence[EgressRow], policy: Policy) -> EgressSummary:
    """Summarize an egress log per task, newest task first, with the privacy budget spent.

    The summary has counts and sizes for each kind of data sent. It lists at most `MAX_SUMMARY_TASKS` tasks,
    preferring those for which an adapter was sent.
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
    report, budget = build_report(rows, policy), None
    spent = {
        each.digest: Privacy(epsilon=each.epsilon, delta=each.delta, unit=each.unit) for each in report.tasks
    }
    tasks = tuple(
        _summarize_task(digest, entries, spent.get(digest))
        for digest, entries in events_by_task.items()
        if digest in kept
    )
    if policy.privacy is not None and report.datasets:
        highest = max(report.datasets, key=lambda each: each.epsilon)
        budget = PrivacyBudget(**highest.model_dump(exclude={"name"}))
    return EgressSummary(tasks=tasks, budget=budget)


def _summarize_task(digest: str, newest_first: Sequence[EgressEvent], spent: Privacy | None) -> TaskEgress:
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
                    with_noise=sum(entry.charge is not None for entry, _ in matches),
                )
            )
    return TaskEgress(spec_digest=digest, totals=tuple(totals), privacy=spent)


def _update_events(entries: Sequence[EgressEvent]) -> list[EgressEvent]:
    return [entry for entry in entries if any(_KINDS.get(each.kind) == "update" for each in entry.payloads)]
