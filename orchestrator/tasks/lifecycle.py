"""Reads a task's life cycle: each network's part in it, and what it waits for.

The worker stores the waits that it finds (`orchestrator.worker.waits`), so a reader needs one query for
them. It adds who is working, and whether the worker itself has stopped.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from pydantic import TypeAdapter, ValidationError
from sqlalchemy import delete, func, select, true

from collegium.common.web.errors import ConflictError
from contracts.api.lifecycle import MAX_WAITS, Decision, NetworkTask, TaskPart, TaskStatus, Wait, derive_state
from contracts.names import DisplayName
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import ApprovalState, RoundState, TaskState
from orchestrator.chain.rpc_health.tables import EndpointHealth
from orchestrator.database import UnitOfWork
from orchestrator.database.tables import Lease
from orchestrator.rounds.tables import Comment
from orchestrator.tasks.queries import SpecRepository
from orchestrator.tasks.tables import NO_TASK, TaskReport, TaskStart, WaitRecord
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal

SILENT_WORKER_S = 30
"""Three missed RPC health checks."""

_NAME: TypeAdapter[str] = TypeAdapter(DisplayName)
_WORKER = select(
    select(func.max(Lease.expires_unix_s)).scalar_subquery().label("lease_unix_s"),
    select(func.max(EndpointHealth.checked_unix_s)).scalar_subquery().label("seen_unix_s"),
).subquery()


def store_reports(unit: UnitOfWork, node: str, reports: Sequence[NetworkTask], now_unix_s: int) -> None:
    """Replace what a network reports about its tasks. Its last report about a task that has ended is kept.

    Args:
        unit: Write transaction.
        node: The network's node address.
        reports: One report per task or template.
        now_unix_s: Current time.
    """
    known = {
        (row.spec_digest, row.task): row for row in unit.scalars(select(TaskReport).filter_by(node=node))
    }
    for report in reports:
        key, document = (report.spec_digest, report.task or NO_TASK), report.model_dump(mode="json")
        if (row := known.pop(key, None)) is None:
            unit.add(TaskReport(*key, node, now_unix_s, document))
        elif row.report != document:
            if row.report["decision"] != report.decision:
                row.decided_unix_s = now_unix_s
            row.report = document
    tasks = unit[ProjectionRepository].get_tasks({number for _, number in known}) if known else {}
    for (digest, number), row in known.items():
        if not ((task := tasks.get(number)) and task.is_over and task.terms.spec_digest == digest):
            unit.delete(row)
        elif row.report["waits"]:
            # The node no longer tracks the task, so it would never report the end of a wait.
            hospitals = {name: each | {"obstacle": None} for name, each in row.report["hospitals"].items()}
            row.report = row.report | {"hospitals": hospitals, "waits": []}


def load_stored_waits(unit: UnitOfWork, now_unix_s: int) -> dict[int, list[WaitRecord]]:
    """Return the stored waits of the tasks that have not ended, oldest first, by task number.

    If no worker is active, the stored waits may be stale, and that is each task's first wait.
    """
    rows = unit.execute(
        select(_WORKER.c.lease_unix_s, _WORKER.c.seen_unix_s, WaitRecord)
        .select_from(_WORKER)
        .outerjoin(WaitRecord, true())
        .order_by(WaitRecord.since_unix_s, WaitRecord.party, WaitRecord.node, WaitRecord.cause)
    ).all()
    lease_unix_s, seen_unix_s, _ = rows[0]
    found = defaultdict[int, list[WaitRecord]](list)
    if seen_unix_s is not None and max(lease_unix_s or 0, seen_unix_s + SILENT_WORKER_S) < now_unix_s:
        for task in unit[ProjectionRepository].tasks():
            found[task.task].append(WaitRecord(task.task, "hub", "", "not_connected", seen_unix_s))
    for _, _, record in rows:
        if record is not None:
            found[record.task].append(record)
    tasks = unit[ProjectionRepository].get_tasks(found) if found else {}
    return {number: waits for number, waits in found.items() if number in tasks and not tasks[number].is_over}


def list_waits(
    task: TaskState, open_round: RoundState | None, stored: Sequence[WaitRecord], now_unix_s: int
) -> list[WaitRecord]:
    """Return a task's stored waits, followed by the parties that are working. Empty only if it is over.

    Args:
        task: The task.
        open_round: Its open round, or None.
        stored: Its entry in `load_stored_waits`.
        now_unix_s: Current time.
    """
    if task.is_over:
        return []
    waits, since_unix_s = list(stored), now_unix_s
    if open_round is not None:
        since_unix_s, missing = open_round.phases[-1].started_unix_s, open_round.awaited
        # A network may have submitted since the worker last looked.
        waits = [each for each in waits if not each.node or each.node in missing]
        blocked = {each.node for each in waits}
        waits += [
            WaitRecord(task.task, "network", node, "working", since_unix_s)
            for node in missing
            if node not in blocked
        ]
    is_drawing = open_round is not None and open_round.phase is Phase.REQUESTED
    return waits or [WaitRecord(task.task, "chain" if is_drawing else "hub", "", "working", since_unix_s)]


def build_wait(record: WaitRecord, names: Mapping[str, str]) -> Wait:
    """Convert a stored wait. A network without a valid name is called by its node's address."""
    try:
        name = _NAME.validate_python(names.get(record.node, record.node)) if record.node else None
    except ValidationError:
        name = record.node
    return Wait(party=record.party, name=name, cause=record.cause, since_unix_s=record.since_unix_s)


def build_status(
    unit: UnitOfWork, task: TaskState, waits: Sequence[WaitRecord], parts: Sequence[TaskPart] = ()
) -> TaskStatus:
    """Return a task's status from its `list_waits`, and the networks' parts that the reader may see."""
    names, digest = unit[NameRepository].names(), task.terms.spec_digest
    decision: Decision = "ready" if task.rounds_requested else "offered"
    state = derive_state(decision, is_in_round=True, is_over=task.is_over)
    return TaskStatus(
        party="hub",
        task=task.task,
        name=unit[NameRepository].get_task_name(digest),
        spec_digest=digest,
        state=state,
        round=task.rounds_requested if state == "in_round" else None,
        waits=[build_wait(each, names) for each in waits[:MAX_WAITS]],
        parts=parts,
    )


def load_status(unit: UnitOfWork, task: TaskState, reader: Principal, now_unix_s: int) -> TaskStatus:
    """Return what a task waits for, and each network's part in it as far as the caller may see it."""
    state = (
        unit[ProjectionRepository].round(task.task, task.rounds_requested) if task.has_open_round else None
    )
    waits = list_waits(task, state, load_stored_waits(unit, now_unix_s).get(task.task, ()), now_unix_s)
    return build_status(unit, task, waits, [redact_part(each, reader) for each in load_parts(unit, task)])


def load_parts(unit: UnitOfWork, task: TaskState) -> list[TaskPart]:
    """Return the part of each admitted network that was asked to approve a task or has decided on it."""
    digest, chain = task.terms.spec_digest, unit[ProjectionRepository]
    requested = unit[SpecRepository].load_metadata([digest])[digest].requested_nodes
    approvals, reports = chain.approvals(task.task), load_reports(unit, digest, task.task)
    declined = select(Comment).filter_by(task=task.task, round=0, kind="declined")
    comments, parts = {each.node: each for each in unit.scalars(declined)}, []
    for node, name, admitted_unix_s in _list_members(unit):
        row, comment = reports.get(node), comments.get(node)
        decision, since_unix_s = _decide(node in task.approved, approvals.get(node), comment, row) or (
            "offered",
            max(task.created_unix_s, admitted_unix_s),
        )
        if not requested or node in requested or decision != "offered":
            part = _build_part(node, name, decision, since_unix_s, row, task)
            reason = comment.text if comment and decision == "refused" else None
            parts.append(part.model_copy(update={"reason": reason}))
    return parts


def list_undecided(
    unit: UnitOfWork, task: TaskState, now_unix_s: int, parts: Sequence[TaskPart] = ()
) -> list[TaskPart]:
    """Return the networks for whose decision the first round waits. None do after the enrolment period.

    Pass the task's `load_parts` as `parts` if they are at hand.
    """
    is_over = task.rounds_requested or now_unix_s >= task.created_unix_s + task.terms.enrolment_s
    if is_over or unit.get(TaskStart, task.task) is not None:
        return []
    groups = {each.node: each.group for each in unit[ProjectionRepository].nodes()}
    signed = {groups[node] for node in task.approved}
    return [
        part
        for part in parts or load_parts(unit, task)
        if part.state != "refused" and groups[str(part.node)] not in signed
        if not any(each.cause == "hospitals_refused" for each in part.waits)
    ]


def list_without_chain(unit: UnitOfWork, task: TaskState) -> set[str]:
    """Return the nodes which report that they cannot read the chain, as after it has lost blocks."""
    reports = load_reports(unit, task.terms.spec_digest, task.task)
    return {
        node for node, row in reports.items() if any(each["party"] == "chain" for each in row.report["waits"])
    }


def end_enrolment_period(unit: UnitOfWork, task: TaskState, now_unix_s: int) -> None:
    """Let a task start with the networks that are ready. Does nothing if all networks have decided.

    Raises:
        ConflictError: Too few are ready, or the task is not active.
    """
    if not task.may_open_rounds:
        raise ConflictError(f"task {task.task} is {task.status}", code="task_not_active")
    if (ready := len(task.approved)) < task.terms.min_seats:
        raise ConflictError(
            f"task {task.task} needs {task.terms.min_seats} networks, and has {ready}",
            code="too_few_approvals",
        )
    if list_undecided(unit, task, now_unix_s):
        unit.add(TaskStart(task.task))
        # These waits are over, though the worker has not looked yet.
        unit.execute(delete(WaitRecord).filter_by(task=task.task, party="network"))


def load_template_parts(unit: UnitOfWork, template: str) -> list[TaskPart]:
    """Return each admitted network's part in the feasibility stage of the task template with this digest."""
    reports, parts = load_reports(unit, template, NO_TASK), []
    for node, name, _ in _list_members(unit):
        row = reports.get(node)
        decision: Decision = row.report["decision"] if row else "offered"
        since_unix_s = row.decided_unix_s if row else None
        parts.append(_build_part(node, name, decision, since_unix_s, row))
    return parts


def load_reports(unit: UnitOfWork, spec_digest: str, task: int) -> dict[str, TaskReport]:
    """Return the networks' reports about a task, or about a template with `NO_TASK`, by node address."""
    query = select(TaskReport).filter_by(spec_digest=spec_digest, task=task)
    return {row.node: row for row in unit.scalars(query)}


def redact_part(part: TaskPart, reader: Principal) -> TaskPart:
    """Remove a network's hospitals, its own waits and its reason unless the caller may read them."""
    is_inside = reader.node in (None, part.node)
    if not (is_inside and permissions.may(reader, "list_sites")):
        part = part.model_copy(update={"parts": None, "waits": ()})
    if not (is_inside and permissions.may(reader, "list_comments")):
        part = part.model_copy(update={"reason": None})
    return part


def _list_members(unit: UnitOfWork) -> list[tuple[str, str | None, int]]:
    """Return the address, name and time of admission of each admitted network, sorted by name."""
    names = unit[NameRepository].names()
    nodes = (each for each in unit[ProjectionRepository].nodes() if each.admitted)
    found = ((each.node, names.get(each.node), each.admitted_unix_s) for each in nodes)
    return sorted(found, key=lambda each: (each[1] or each[0]).lower())


def _decide(
    is_signed: bool, approval: ApprovalState | None, declined: Comment | None, row: TaskReport | None
) -> tuple[Decision, int | None] | None:
    """Return a network's decision and its time, or None if it has not decided.

    An approval on chain counts before anything else. Otherwise, the later of a report and a comment does.
    """
    if is_signed and approval is not None:
        return "ready", approval.approved_unix_s
    decisions: list[tuple[Decision, int]] = [("refused", declined.created_unix_s)] if declined else []
    # A report of a signature is outdated if the chain shows that it was revoked.
    if row is not None and row.report["decision"] not in ("offered", "ready" if approval else "offered"):
        decisions.append(
            ("refused" if row.report["decision"] == "refused" else "approved", row.decided_unix_s)
        )
    if decisions:
        return max(decisions, key=lambda each: each[1])
    return None if approval is None else ("refused", None)


def _build_part(
    node: str,
    name: str | None,
    decision: Decision,
    since_unix_s: int | None,
    row: TaskReport | None,
    task: TaskState | None = None,
) -> TaskPart:
    report = None if row is None else NetworkTask.model_validate(row.report)
    is_over = task is not None and task.is_over
    is_in_round = task is not None and decision == "ready" and node in task.seats
    hospitals = []
    for hospital, own in sorted(report.hospitals.items() if report else ()):
        shown = (
            own.model_copy(update={"obstacle": None}) if is_over and own.obstacle != "undelivered" else own
        )
        hospitals.append(
            TaskPart.from_participation(hospital, shown, is_in_round=is_in_round, is_over=is_over)
        )
    reported = report.waits if report else ()
    waits = reported if not is_over or any(each.cause == "undelivered" for each in reported) else ()
    # After the end, it must still show which networks never signed.
    state = derive_state(decision, is_in_round=is_in_round, is_over=is_over and decision == "ready")
    return TaskPart(
        name=name, node=node, state=state, since_unix_s=since_unix_s, waits=waits, parts=hospitals
    )
