"""Collects alerts. A caller gets no alert about anything that its role may not read."""

from collections.abc import Iterator
from typing import Any, get_args

from sqlalchemy import BigInteger, Select, Text, cast, func, literal, null, select, union_all

from contracts.api.nodes import NetworkStatusResponse
from contracts.api.overview import Alert, OverviewResponse, ProblemKind
from contracts.protocol.terms import DAY_S
from orchestrator.audit.tables import AuditCheck
from orchestrator.chain.rpc_health.tables import EndpointHealth
from orchestrator.database.tables import AlertRecord
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.governance.council.rules import filter_member_signatures
from orchestrator.governance.enrolment.tables import EnrolmentRecord
from orchestrator.governance.members.status import load_statuses
from orchestrator.governance.members.tables import Withdrawal
from orchestrator.reports.consortium import Consortium
from orchestrator.rounds.aggregates import list_forgery_alerts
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
_PROBLEM_KINDS = get_args(ProblemKind)
_REQUIRED_PERMISSIONS = {
    "enrolment": "list_enrolments",
    "withdrawal": "list_withdrawals",
    "audit": "get_audit_state",
}
_OPERATOR_KINDS = ("approval_requested", "own_fine", "own_certificate")


def build_overview(consortium: Consortium, reader: Principal) -> OverviewResponse:
    """Return the pending decisions and the problems that a caller may see, most urgent first.

    An operator gets the decisions that its network has to make; other callers get those for admins.
    """
    statuses = load_statuses(consortium.unit, reader.node) if may(reader, "list_sites") else {}
    stored, decided = _load_stored(consortium, reader)
    found = [
        *stored,
        *_find_task_alerts(consortium, reader, decided),
        *(() if reader.node else build_signature_alerts(consortium)),
    ]
    for node, status in statuses.items():
        if node in consortium.nodes and consortium.nodes[node].admitted:
            found += find_network_problems(node, status, consortium.now_unix_s, is_own=reader.node == node)
    visible = [each for each in found if may(reader, _REQUIRED_PERMISSIONS.get(each.kind, "get_overview"))]
    decisions = [
        each
        for each in visible
        if each.kind not in _PROBLEM_KINDS and (each.kind in _OPERATOR_KINDS) == (reader.node is not None)
    ]
    problems = [each for each in visible if each.kind in _PROBLEM_KINDS]
    return OverviewResponse(
        decisions=sorted(decisions, key=lambda each: (each.until_unix_s or 1 << 62, each.since_unix_s or 0)),
        problems=sorted(problems, key=lambda each: _PROBLEM_KINDS.index(each.kind)),
    )


def find_network_problems(
    node: str, status: NetworkStatusResponse, now_unix_s: int, *, is_own: bool = False
) -> list[Alert]:
    """Return a network's alerts (lost contact, site problems, certificate expiry), most severe first.

    If the network has stopped reporting, its site status is stale and only that alert is returned.

    Args:
        node: The network's node address.
        status: Its last reported status.
        now_unix_s: Current time.
        is_own: Whether the caller operates this network, and so must act on a certificate alert.
    """
    if status.last_contact_unix_s is not None and now_unix_s > status.last_contact_unix_s + SILENT_NETWORK_S:
        return [Alert(kind="silent", node=node, since_unix_s=status.last_contact_unix_s)]
    found = [
        Alert(kind="site", node=node, subject=site.name, detail=site.problem, since_unix_s=site.since_unix_s)
        for site in status.sites
        if site.problem is not None
    ]
    expires_unix_s = status.certificate_expires_unix_s
    if expires_unix_s is not None and expires_unix_s < now_unix_s + CERTIFICATE_NOTICE_S:
        found.append(
            Alert(kind="own_certificate" if is_own else "certificate", node=node, until_unix_s=expires_unix_s)
        )
    return found


def _find_task_alerts(consortium: Consortium, reader: Principal, decided: set[int]) -> Iterator[Alert]:
    now_unix_s, head = consortium.now_unix_s, consortium.chain.last_block()
    ongoing = [task for task in consortium.tasks.values() if task.status in ("active", "paused")]
    # Some chains produce no blocks while idle, so silence matters only during a round.
    if head is None or (consortium.open_rounds and now_unix_s >= head.timestamp_unix_s + SILENT_CHAIN_S):
        yield Alert(kind="chain", since_unix_s=head and head.timestamp_unix_s)
    yield from list_forgery_alerts(consortium.unit, now_unix_s)
    has_money = any(task.treasury for task in consortium.tasks.values())
    fined = [
        (each, each.fine.appeal_until_unix_s)
        for each in (consortium.chain.newest_faults(_MAX_FAULTS) if has_money else ())
        if each.fine and not each.fine.is_waived and now_unix_s < each.fine.appeal_until_unix_s
    ]
    about = {(each.task, each.round) for each, _ in fined}
    commented = {
        (each.kind, each.task, each.round, each.node)
        for each in load_comments(consortium.unit, reader, about)
    }
    for fault, until_unix_s in fined:
        is_own = fault.node == reader.node
        if ("explained" if is_own else "upheld", fault.task, fault.round, fault.node) not in commented:
            yield Alert.from_source(fault, kind="own_fine" if is_own else "fine", until_unix_s=until_unix_s)
    for task in ongoing:
        if task.status == "paused":
            yield Alert(kind="paused", task=task.task)
        elif not task.forged_round and consortium.lacks_approvals(task):
            lacking = consortium.missing_seats(task)
            yield Alert(kind="approvals", task=task.task, number=lacking, since_unix_s=task.created_unix_s)
        elif not task.forged_round and (obstacles := consortium.obstacles(task)):
            oldest = obstacles[0]
            yield Alert.from_source(oldest, kind="stalled", node=oldest.node or None, detail=oldest.cause)
        has_responded = reader.node in task.approved or task.task in decided
        if (
            reader.node
            and not has_responded
            and any(each.node == reader.node for each in consortium.requested_networks(task))
        ):
            yield Alert(kind="approval_requested", task=task.task, since_unix_s=task.created_unix_s)


def build_signature_alerts(consortium: Consortium) -> Iterator[Alert]:
    """Yield an alert for each recent governance action that still needs signatures."""
    council, head = consortium.chain.council(), consortium.chain.last_block()
    if council is None or head is None:
        return
    for record in consortium.unit[GovernanceActionRepository].unexecuted(head.timestamp_unix_s, _MAX_ACTIONS):
        file = record.file
        action, lacking = file.action, council.threshold - len(filter_member_signatures(file, council))
        if lacking > 0:
            yield Alert(
                kind="action",
                subject=record.digest,
                detail=action.call.kind,
                number=lacking,
                since_unix_s=record.created_unix_s,
                until_unix_s=action.expiry_unix_s,
            )


def _load_stored(consortium: Consortium, reader: Principal) -> tuple[list[Alert], set[int]]:
    """Return the alerts in the hub's small tables, and the tasks that the caller's network has decided on.

    Needs a single query.
    """
    runs = FlowerRunRecord
    newest_runs = select(func.max(runs.id)).where(runs.task.in_(consortium.open_rounds)).group_by(runs.task)
    network = EnrolmentRecord.statement["network"].as_string()
    query = union_all(
        _row(
            "enrolment",
            number=EnrolmentRecord.id,
            subject=network,
            since_unix_s=EnrolmentRecord.received_unix_s,
        ).where(EnrolmentRecord.status == "pending"),
        _row(
            "withdrawal",
            number=Withdrawal.id,
            task=Withdrawal.task,
            node=Withdrawal.node,
            since_unix_s=Withdrawal.reported_unix_s,
        ).where(Withdrawal.remedy.is_(None)),
        _row(
            "coordinator",
            task=runs.task,
            round=runs.round,
            detail=runs.error,
            since_unix_s=runs.changed_unix_s,
        ).where(runs.id.in_(newest_runs), runs.status.in_(("failed", "lost"))),
        _row("audit", number=AuditCheck.fault_row).where(AuditCheck.fault.is_not(None)),
        _row("endpoint", detail=EndpointHealth.fault).where(EndpointHealth.fault.is_not(None)),
        _row("maintenance", subject=AlertRecord.subject, detail=AlertRecord.message),
        _row("decided", task=Comment.task).where(Comment.node == reader.node, Comment.kind == "declined"),
        _row("decided", task=TaskReport.task).where(
            TaskReport.node == reader.node, TaskReport.report["decision"].as_string() != "offered"
        ),
    )
    alerts, decided = [], set()
    for row in consortium.unit.execute(query).mappings():
        if row["kind"] == "decided":
            decided.add(row["task"])
        elif row["kind"] != "coordinator" or consortium.open_rounds[row["task"]].round == row["round"]:
            alerts.append(Alert.model_validate(dict(row)))
    return alerts, decided


def _row(kind: str, **columns: Any) -> Select[*tuple[Any, ...]]:
    numbers, texts = ("task", "round", "number", "since_unix_s"), ("node", "subject", "detail")
    return select(
        literal(kind).label("kind"),
        *(cast(columns.get(name, null()), BigInteger).label(name) for name in numbers),
        *(cast(columns.get(name, null()), Text).label(name) for name in texts),
    )
