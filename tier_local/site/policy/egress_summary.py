"""Summary of a hospital's egress log for the hub.

It contains only totals over log rows: no payload digests, recipients or rule names.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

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
from tier_local.site.policy.egress import EgressEvent, EgressRow, Payload, select_events
from tier_local.site.policy.privacy_budget import build_report
from tier_local.site.policy.schema import Policy

_KINDS: Mapping[str, EgressKind] = {
    "adapter": "update",
    "gradient": "update",
    "metrics": "metrics",
    "statistics": "metrics",
    "validation": "metrics",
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
    sent: defaultdict[str, dict[EgressKind, list[tuple[EgressEvent, Payload]]]] = defaultdict(dict)
    for event in reversed(select_events(rows, EgressEvent)):
        for payload in event.payloads:
            if event.task_digest != ZERO_DIGEST and payload.kind in _KINDS:
                sent[event.task_digest].setdefault(_KINDS[payload.kind], []).append((event, payload))
    # Prefer tasks with updates, or a server could push them out by sending tasks that get refused.
    kept = sorted(sent, key=lambda task: "update" not in sent[task])[:MAX_SUMMARY_TASKS]
    report, budget = build_report(rows, policy), None
    spent = {
        each.digest: Privacy(epsilon=each.epsilon, delta=each.delta, unit=each.unit) for each in report.tasks
    }
    tasks = tuple(
        TaskEgress(spec_digest=digest, totals=tuple(_sum_by_kind(by_kind)), privacy=spent.get(digest))
        for digest, by_kind in sent.items()
        if digest in kept
    )
    if report.total is not None:
        budget = PrivacyBudget(**dict(report.total))
    return EgressSummary(tasks=tasks, budget=budget)


def _sum_by_kind(sent: Mapping[EgressKind, Sequence[tuple[EgressEvent, Payload]]]) -> Iterator[EgressTotals]:
    for kind in dict.fromkeys(_KINDS.values()):
        if newest_first := sent.get(kind):
            yield EgressTotals(
                kind=kind,
                count=len(newest_first),
                size_bytes=sum(payload.size_bytes for _, payload in newest_first),
                last_unix_s=newest_first[0][0].time_unix_s,
                with_noise=sum(event.charge is not None for event, _ in newest_first),
            )
