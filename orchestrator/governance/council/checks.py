"""Checks whether the contracts would accept a governance action, before anyone is asked to sign it."""

from collegium.common.web.errors import ConflictError, NotFoundError
from contracts.protocol.governance_actions import (
    Admit,
    Cancel,
    CreateTask,
    Dismiss,
    GovernanceCall,
    Pause,
    SetPayWeight,
    Unpause,
    VoidRound,
    Waive,
    WithholdPoints,
)
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.lookups import require_node, require_round, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.database import UnitOfWork
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.tasks.alerts import AlertRepository


def check_call(unit: UnitOfWork, call: GovernanceCall, now_unix_s: int) -> None:
    """Check that the chain would accept a governance call in its current state.

    Args:
        unit: Database transaction with the chain projection.
        call: The call that the action would execute.
        now_unix_s: Current chain time.

    Raises:
        NotFoundError: The node, group, task, round or fine does not exist.
        ConflictError: The current state does not allow the call.
    """
    match call:
        case Admit():
            _check_admission(unit[ProjectionRepository], call, now_unix_s)
        case Dismiss() if not require_node(unit, call.node).admitted:
            raise ConflictError(f"node {call.node} is dismissed already")
        case CreateTask() if tasks := unit[ProjectionRepository].find_tasks_by_spec(call.terms.spec_digest):
            raise ConflictError(f"task {tasks[0].task} has this spec already; give the new spec another name")
        case CreateTask():
            finals = unit[ProjectionRepository].find_final_rounds(call.terms.initial_adapter_digest)
            if finals and not any(map(unit[AggregateRepository].is_usable, finals)):
                raise ConflictError("the initial adapter is a voided or forged model; start from another one")
        case Pause() | Unpause() | Cancel():
            task = require_task(unit, call.task)
            if task.is_over or (task.is_cancelled and isinstance(call, Cancel)):
                raise ConflictError(
                    f"task {task.task} is {'over' if task.is_over else 'cancelled already'}", code="task_over"
                )
            if task.is_paused and isinstance(call, Pause):
                raise ConflictError(f"task {task.task} is paused already", code="task_paused")
            if not task.is_paused and isinstance(call, Unpause):
                message = f"task {task.task} is not paused"
                if unit[AlertRepository].find_hold(task):
                    message += (
                        f" on chain, only at the hub; run `collegium api unpause_task task={task.task}`"
                    )
                raise ConflictError(message, code="task_not_paused")
        case VoidRound():
            state = require_round(unit, call.task, call.round)
            until_unix_s = (state.closed_unix_s or 0) + require_task(unit, call.task).terms.appeal_s
            is_played = state.phase in (Phase.FINAL, Phase.REJECTED)
            if not is_played or state.is_voided or now_unix_s >= until_unix_s:
                raise ConflictError(
                    "only a final or rejected round can be voided, once, within the time for appeals"
                )
        case SetPayWeight() | WithholdPoints() if unit[ProjectionRepository].group(call.group) is None:
            raise NotFoundError(f"there is no group {call.group}")
        case WithholdPoints():
            task = require_task(unit, call.task)
            if task.ended_unix_s is not None and now_unix_s >= task.ended_unix_s + task.terms.appeal_s:
                raise ConflictError("points can be withheld or released only within the time for appeals")
        case Waive():
            result = unit[ProjectionRepository].result(call.task, call.round, call.node)
            if result is None or result.fine is None:
                raise NotFoundError(f"node {call.node} has no fine in that round")
            if result.fine.is_waived or now_unix_s >= result.fine.appeal_until_unix_s:
                raise ConflictError("a fine can be waived once, within the time for appeals")


def _check_admission(projection: ProjectionRepository, call: Admit, now_unix_s: int) -> None:
    if (node := projection.node(call.node)) is not None:
        if node.admitted:
            raise ConflictError(f"node {node.node} is admitted already")
        if (node.signer, node.group) != (call.signer, call.group):
            raise ConflictError(
                f"the node can come back only to group {node.group}, with the key {node.signer}"
            )
    group = projection.group(call.group)
    if group is None or group.owner == call.node:
        return
    consent = projection.consent(group.owner, call.node)
    if consent is None or not consent.allows(call.signer, now_unix_s):
        raise ConflictError(
            f"group {group.group} belongs to {group.owner}, which has not consented to this admission; "
            f"use an unused group number, or ask that network to run `collegium node group --consent "
            f"{call.node} --signer {call.signer}`",
            code="consent_missing",
        )


def is_in_effect(unit: UnitOfWork, call: GovernanceCall) -> bool:
    """Return whether the exact node or task that a governance call would add is already on chain.

    Always False for calls that neither admit a node nor create a task.
    """
    if isinstance(call, Admit) and (node := unit[ProjectionRepository].node(call.node)) is not None:
        return node.admitted and (node.signer, node.group) == (call.signer, call.group)
    if isinstance(call, CreateTask):
        return any(
            task.terms == call.terms
            for task in unit[ProjectionRepository].find_tasks_by_spec(call.terms.spec_digest)
        )
    return False
