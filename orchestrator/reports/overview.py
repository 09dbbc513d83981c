"""The waits on the hub's first page. A caller gets none about anything that its role may not read."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Literal

from sqlalchemy import BigInteger, Select, Text, cast, func, literal, null, select, union_all

from contracts.api.lifecycle import DetailedWait, LocalCause, Party
from contracts.api.nodes import NetworkStatusResponse
from contracts.api.overview import OverviewResponse
from contracts.api.tasks import TaskResponse
from contracts.protocol.terms import DAY_S
from orchestrator.audit.tables import AuditCheckProgress
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.rpc_health.tables import EndpointHealth
from orchestrator.database.tables import WarningRecord
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.governance.council.rules import filter_member_signatures
from orchestrator.governance.enrolment.tables import EnrolmentRecord
from orchestrator.governance.members.tables import Withdrawal
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.rounds.aggregates import list_forged_rounds
from orchestrator.rounds.comments import load_comments
from orchestrator.rounds.flower.tables import FlowerRunRecord
from orchestrator.rounds.tables import Comment
from orchestrator.tasks.tables import TaskReport
from orchestrator.web.access.permissions import may
from orchestrator.web.access.principal import Principal

SILENT_CHAIN_S = 120
SILENT_NETWORK_S = 20 * 60
"""Four missed status reports: a node sends one every five minutes."""
CERTIFICATE_NOTICE_S = 30 * DAY_S
_MAX_FAULTS = _MAX_ACTIONS = 100
_DELIBERATE = ("paused", "policy_refused")
_REQUIRED_PERMISSIONS: dict[str, str] = {
    "enrolment": "list_enrolments",
    "withdrawal": "list_withdrawals",
    "audit_failed": "get_audit_state",
}


def build_overview(consortium: ConsortiumView, reader: Principal) -> OverviewResponse:
    """Return the pending decisions and the problems that a caller may see, most urgent first.

    An operator gets the decisions that its network has to make; other callers get those for admins.
    """
    stored, decided = _load_stored(consortium, reader)
    networks = [
        each
        for node, status in consortium.load_statuses(reader).items()
        if node in consortium.nodes and consortium.nodes[node].admitted
        for each in find_network_problems(node, status, consortium.now_unix_s)
    ]
    certificates = [
        each for each in networks if (each.party, each.cause) == ("network", "certificate_expiring")
    ]
    decisions = list(_find_fines(consortium, reader))
    if reader.node:
        decisions += [*_find_requests(consortium, reader.node, decided), *certificates]
    else:
        decisions += [*stored["enrolment"], *stored["withdrawal"], *_find_idle_tasks(consortium)]
        decisions += find_unsigned_actions(consortium)
    problems = [
        *list_forged_rounds(consortium.unit, consortium.now_unix_s),
        *_find_silent_chain(consortium),
        *stored["endpoint_failed"],
        *stored["audit_failed"],
        *stored["maintenance"],
        *_find_stalled_tasks(consortium),
        *stored["coordinator_failed"],
        *(each for each in networks if each.cause == "silent"),
        *(each for each in networks if each.party == "hospital"),
        *(() if reader.node else certificates),
    ]
    decisions.sort(key=lambda each: (each.until_unix_s or 1 << 62, each.since_unix_s))
    return OverviewResponse(decisions=decisions, problems=problems)


def find_network_problems(node: str, status: NetworkStatusResponse, now_unix_s: int) -> list[DetailedWait]:
    """Return a network's problems (lost contact, its sites', certificate expiry), most severe first.

    If the network has stopped reporting, its site status is stale and only that is returned. A hospital that
    has paused or refused has made a decision, which is no problem.

    Args:
        node: The network's node address.
        status: Its last reported status.
        now_unix_s: Current time.
    """
    contact_unix_s, expires_unix_s = status.last_contact_unix_s, status.certificate_expires_unix_s
    if is_silent(status, now_unix_s):
        return [DetailedWait(party="network", cause="silent", node=node, since_unix_s=contact_unix_s or 0)]
    found = [
        DetailedWait(
            party="hospital", name=site.name, cause=site.problem, node=node, since_unix_s=site.since_unix_s
        )
        for site in status.sites
        if site.problem is not None and site.problem not in _DELIBERATE
    ]
    if expires_unix_s is not None and expires_unix_s < now_unix_s + CERTIFICATE_NOTICE_S:
        found.append(
            DetailedWait(
                party="network", cause="certificate_expiring", node=node, until_unix_s=expires_unix_s
            )
        )
    return found


def is_silent(status: NetworkStatusResponse, now_unix_s: int) -> bool:
    """Return whether a network has stopped reporting."""
    return (
        status.last_contact_unix_s is not None and now_unix_s > status.last_contact_unix_s + SILENT_NETWORK_S
    )


def find_unsigned_actions(consortium: ConsortiumView) -> Iterator[DetailedWait]:
    """Yield a wait for each recent governance action that still needs signatures, and can take effect."""
    council, head = consortium.chain.council(), consortium.chain.last_block()
    if council is None or head is None:
        return
    for record in consortium.unit[GovernanceActionRepository].unexecuted(head.timestamp_unix_s, _MAX_ACTIONS):
        file = record.file
        action, lacking = file.action, council.threshold - len(filter_member_signatures(file, council))
        if lacking > 0 and not consortium.is_obsolete(action.call):
            yield DetailedWait(
                party="council",
                cause="signatures",
                task=getattr(action.call, "task", None),
                subject=record.digest,
                detail=action.call.kind,
                number=lacking,
                since_unix_s=record.created_unix_s,
                until_unix_s=action.expiry_unix_s,
            )


def _find_fines(consortium: ConsortiumView, reader: Principal) -> Iterator[DetailedWait]:
    """Yield the fines that the operator has not explained or, for other callers, that no admin has upheld."""
    has_money = any(task.treasury for task in consortium.tasks.values())
    fined = [
        (each, each.fine.appeal_until_unix_s)
        for each in (consortium.chain.newest_faults(_MAX_FAULTS) if has_money else ())
        if each.fine and not each.fine.is_waived and consortium.now_unix_s < each.fine.appeal_until_unix_s
        if reader.node in (None, each.node)
    ]
    answered = {
        (each.task, each.round, each.node)
        for each in load_comments(consortium.unit, reader, {(each.task, each.round) for each, _ in fined})
        if each.kind == ("explained" if reader.node else "upheld")
    }
    for fault, until_unix_s in fined:
        if (fault.task, fault.round, fault.node) not in answered:
            yield DetailedWait(
                party="network" if reader.node else "council",
                cause="fine",
                task=fault.task,
                round=fault.round,
                node=fault.node,
                until_unix_s=until_unix_s,
            )


def _list_ongoing(consortium: ConsortiumView) -> list[TaskResponse]:
    return [task for task in consortium.tasks.values() if task.status in ("active", "paused")]


def _find_requests(consortium: ConsortiumView, node: str, decided: set[int]) -> Iterator[DetailedWait]:
    """Yield the tasks that a network was asked to approve, and has not decided on."""
    for task in _list_ongoing(consortium):
        has_responded = node in task.approved or task.task in decided
        if not has_responded and any(each.node == node for each in consortium.requested_networks(task)):
            yield DetailedWait(
                party="network", cause="decision", task=task.task, node=node, since_unix_s=task.created_unix_s
            )


def _find_idle_tasks(consortium: ConsortiumView) -> Iterator[DetailedWait]:
    """Yield the tasks that are paused, or for which too few networks are left that could approve."""
    for task in _list_ongoing(consortium):
        if alert := task.quality_alert:
            yield DetailedWait(
                party="hub",
                cause=alert.cause,
                task=task.task,
                number=alert.round,
                until_unix_s=task.expiry_unix_s,
            )
        elif cause := require_task(consortium.unit, task.task).pause_cause:
            yield DetailedWait(party="council", cause=cause, task=task.task)
        elif consortium.lacks_approvals(task) and any(
            each.cause == "too_few_networks" for each in consortium.blocking_waits(task)
        ):
            yield DetailedWait(
                party="council",
                cause="too_few_approvals",
                task=task.task,
                number=consortium.missing_seats(task),
                since_unix_s=task.created_unix_s,
            )


def _find_stalled_tasks(consortium: ConsortiumView) -> Iterator[DetailedWait]:
    """Yield the oldest blocking wait of each task that should be running."""
    for task in consortium.tasks.values():
        if task.status == "active" and not task.forged_round and not consortium.lacks_approvals(task):
            yield from consortium.blocking_waits(task)[:1]


def _find_silent_chain(consortium: ConsortiumView) -> Iterator[DetailedWait]:
    if (head := consortium.chain.last_block()) is None:
        yield DetailedWait(party="chain", cause="no_blocks")
    # Some chains produce no blocks while idle, so silence matters only during a round.
    elif consortium.open_rounds and consortium.now_unix_s >= head.timestamp_unix_s + SILENT_CHAIN_S:
        yield DetailedWait(party="chain", cause="no_blocks", since_unix_s=head.timestamp_unix_s)


def _load_stored(
    consortium: ConsortiumView, reader: Principal
) -> tuple[defaultdict[str, list[DetailedWait]], set[int]]:
    """Return the waits in the hub's small tables by cause, and the tasks that the caller has decided on.

    Needs a single query.
    """
    runs = FlowerRunRecord
    newest_runs = select(func.max(runs.id)).where(runs.task.in_(consortium.open_rounds)).group_by(runs.task)
    query = union_all(
        _row(
            "hub",
            "enrolment",
            number=EnrolmentRecord.id,
            subject=EnrolmentRecord.statement["network"].as_string(),
            since_unix_s=EnrolmentRecord.received_unix_s,
        ).where(EnrolmentRecord.status == "pending"),
        _row(
            "hub",
            "withdrawal",
            number=Withdrawal.id,
            task=Withdrawal.task,
            node=Withdrawal.node,
            since_unix_s=Withdrawal.reported_unix_s,
        ).where(Withdrawal.remedy.is_(None)),
        _row(
            "hub",
            "coordinator_failed",
            task=runs.task,
            round=runs.round,
            detail=runs.error,
            since_unix_s=runs.changed_unix_s,
        ).where(runs.id.in_(newest_runs), runs.status.in_(("failed", "lost"))),
        _row("hub", "audit_failed", number=AuditCheckProgress.fault_row).where(
            AuditCheckProgress.fault.is_not(None)
        ),
        _row("chain", "endpoint_failed", detail=EndpointHealth.fault).where(
            EndpointHealth.fault.is_not(None)
        ),
        _row("hub", "maintenance", subject=WarningRecord.subject, detail=WarningRecord.message),
        _row("network", "decided", task=Comment.task).where(
            Comment.node == reader.node, Comment.kind == "declined"
        ),
        _row("network", "decided", task=TaskReport.task).where(
            TaskReport.node == reader.node, TaskReport.report["decision"].as_string() != "offered"
        ),
    )
    waits, decided = defaultdict[str, list[DetailedWait]](list), set()
    for row in consortium.unit.execute(query).mappings():
        cause = row["cause"]
        is_outdated = (
            cause == "coordinator_failed" and consortium.open_rounds[row["task"]].round != row["round"]
        )
        if cause == "decided":
            decided.add(row["task"])
        elif not is_outdated and may(reader, _REQUIRED_PERMISSIONS.get(cause, "get_overview")):
            fields = {name: value for name, value in row.items() if value is not None}
            waits[cause].append(DetailedWait.model_validate(fields))
    return waits, decided


def _row(party: Party, cause: LocalCause | Literal["decided"], **columns: Any) -> Select[*tuple[Any, ...]]:
    numbers, texts = ("task", "round", "number", "since_unix_s"), ("node", "subject", "detail")
    return select(
        literal(party).label("party"),
        literal(cause).label("cause"),
        *(cast(columns.get(name, null()), BigInteger).label(name) for name in numbers),
        *(cast(columns.get(name, null()), Text).label(name) for name in texts),
    )
