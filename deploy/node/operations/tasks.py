"""A network's decisions about tasks and templates."""

from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Annotated, Any

from pydantic import BaseModel, StrictBool

from collegium.common.cli.output import print_status
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.errors import MachineStateError, UnknownItemError
from collegium.common.machine.operations.commands import Yes, confirm
from collegium.common.machine.operations.declaration import (
    Caller,
    Deferred,
    InBody,
    InUrl,
    LocalOnly,
    Operation,
)
from collegium.common.system.checks import all_pass, format_checks
from contracts.api.base import ListPage
from contracts.api.lifecycle import TaskStatus
from contracts.digests import Digest
from contracts.protocol.messages import Approval, Revocation
from contracts.sanitize import sanitize_line
from deploy.node.node import NetworkStatistics, NodeInstallation, NodeTask
from deploy.node.operations.inputs import PAYER_KEY, MessageRelay, TaskId
from deploy.node.restored_chain import AcceptedChain, accept_chain
from tier_global.daemon.doctor import run_node_checks
from tier_global.keys import SigningKey
from tier_global.node.decisions import Decisions
from tier_global.node.factory import build_inner_process, connect_chain
from tier_global.node.transaction import submit_recorded_message

TemplateDigest = Annotated[Digest, InUrl("The digest of a task template.")]


class ApprovalResult(BaseModel):
    """A network's approval of a task. `signed` is null if the running node signs it later.

    `policy` is the document of the hospitals' policies, whose digest is signed.
    """

    task: int
    name: str
    signed: Approval | None = None
    policy: dict[str, Any] | None = None


def _format_tasks(result: ListPage[TaskStatus]) -> str:
    return "\n".join(each.describe() for each in result.items) or "The running node has found no task yet."


@Operation(route="GET /v1/lifecycles", command="tasks", scope=Scope.READ, output=_format_tasks)
def list_lifecycles(node: NodeInstallation, caller: Caller) -> ListPage[TaskStatus]:
    """Show the state of each task and template at the network and its hospitals, and for whom it waits."""
    return caller.paging.by_position(node.list_tasks())


@Operation(route="GET /v1/tasks", command=None, scope=Scope.READ)
def list_tasks(node: NodeInstallation, caller: Caller) -> ListPage[NodeTask]:
    """List the tasks on chain, with their state at each hospital, their waits and the network's points."""
    indexes = caller.paging.select_indexes(node.count_tasks())
    return caller.paging.respond(indexes.map(lambda index: node.read_task(index + 1)))


@Operation(route="GET /v1/tasks/{task}", command=None, scope=Scope.READ)
def get_task(node: NodeInstallation, task: TaskId) -> NodeTask:
    """Get a task's state on chain and at each hospital, its waits, and the network's points."""
    return node.read_task(task)


@Operation(route="GET /v1/tasks/{task}/lifecycle", command=None, scope=Scope.READ)
def get_lifecycle(node: NodeInstallation, task: TaskId) -> TaskStatus:
    """Get a task's state and waits as the node last saw them. This works while the chain is down."""
    if (found := next((each for each in node.list_tasks() if each.task == task), None)) is None:
        raise UnknownItemError(f"the node does not track task {task}")
    return found


@Operation(route="GET /v1/tasks/{task}/terms", command=None, scope=Scope.OPERATE)
def review_task(node: NodeInstallation, task: TaskId) -> NodeTask:
    """Describe the terms of a task that the node can approve. The node signs in to the hub for this."""
    return node.review_task(task)


def _confirm_terms(
    node: NodeInstallation, task: int, relay: MessageRelay, spec: Path | None, yes: Yes = False
) -> dict[str, object]:
    review = relay.open_member(node).review_task(task, spec)
    print_status(review.describe())
    if not yes:
        confirm("approve these terms")
    return {"terms_digest": review.terms.digest}


def _approve(
    node: NodeInstallation,
    task: int,
    relay: MessageRelay,
    spec: Path | None,
    progress: Callable[[str], None],
    *,
    now: bool,
    doctor: bool,
) -> ApprovalResult:
    member, decisions = relay.open_member(node), Decisions(node.config.file)
    review = member.review_task(task, spec)
    # Approving a task again binds the approval to the hospitals' current policies.
    if not now and member.address not in member.chain.task(task).approved:
        decisions.write(task, "approved", review.terms.digest)
        return ApprovalResult(task=task, name=review.name)
    if doctor:
        progress("checking whether the hospitals can run the task")
        with_hub = relay.payer_key is None
        checks = run_node_checks(node.config, review.spec, with_hub=with_hub, rounds=review.terms.rounds)
        if not all_pass(checks):
            failures = format_checks(check for check in checks if check.state == "failed")
            raise MachineStateError(f"nothing was signed:\n{failures}", "not_ready")
    policy = build_inner_process(node.config).network_policy()
    with decisions.suspend(task):
        signed = member.approve(review, policy)
    document = policy.model_dump(mode="json", by_alias=True)
    return ApprovalResult(task=task, name=review.name, signed=signed, policy=document)


def _format_approval(result: ApprovalResult, relay: MessageRelay) -> str:
    if (signed := result.signed) is None:
        return (
            f"task {result.task} ({result.name}) is approved; the running node signs when its hospitals are "
            "ready, and `collegium node tasks` shows for whom it waits"
        )
    text = f"{signed.node} approves task {result.task} ({result.name}, terms {signed.terms_digest})"
    return text if relay.payer_key else f"{text}, once the hub has relayed it"


@Operation(
    route="PUT /v1/tasks/{task}/approval",
    command="approve",
    scope=Scope.POLICY,
    audit="approve task {task}",
    ask=_confirm_terms,
    output=_format_approval,
)
def approve_task(
    node: NodeInstallation,
    task: TaskId,
    relay: MessageRelay,
    terms_digest: Annotated[Digest, InBody("Confirms that these terms were read.", has_option=False)],
    now: Annotated[
        StrictBool, InBody("Sign at once if enough hospitals are ready, and fail otherwise.")
    ] = False,
    doctor: Annotated[
        bool, LocalOnly("With --no-doctor, sign at once, whether or not the hospitals are ready.")
    ] = True,
    spec: Annotated[Path | None, LocalOnly("The task spec. Default: fetch it from the hub.")] = None,
) -> Deferred[ApprovalResult]:
    """Approve a task's terms. The running node signs when its hospitals are ready.

    The command first shows the terms. --payer-key-file and --spec imply --now, as does a task that the node
    has signed before.
    """
    if terms_digest != (actual := connect_chain(node.config).task(task).terms.digest):
        raise MachineStateError(f"task {task} has the terms {actual}", "wrong_terms")
    now = now or not doctor or relay.payer_key is not None or spec is not None
    return Deferred(partial(_approve, node, task, relay, spec, now=now, doctor=doctor))


@Operation(
    route="PUT /v1/tasks/{task}/refusal",
    command="refuse --task TASK",
    scope=Scope.OPERATE,
    audit="refuse task {task}",
    output="task {task} is refused; you can still take part later",
)
def refuse_task(node: NodeInstallation, task: TaskId) -> None:
    """Refuse a task that the node has not signed. Its hospitals and the hub learn that."""
    node.refuse_task(task)


def _warn_of_fine(task: int) -> dict[str, object]:
    print_status(
        f"Warning: once the revocation is on chain, the node starts no more work for task {task}. If it has "
        "a seat in an open round, its missing reply can count as a fault, which in a paid task costs a fine "
        "of 1 % of the collateral."
    )
    return {}


def _revoke(
    node: NodeInstallation, task: int, relay: MessageRelay, progress: Callable[[str], None]
) -> Revocation:
    progress("waiting for the revocation to appear on chain")
    return relay.open_member(node).revoke(task)


@Operation(
    route="DELETE /v1/tasks/{task}/approval",
    command="revoke --task TASK",
    scope=Scope.OPERATE,
    audit="revoke the approval of task {task}",
    ask=_warn_of_fine,
    output="confirmed on chain: {result.node} no longer approves task {task}",
)
def revoke_task(node: NodeInstallation, task: TaskId, relay: MessageRelay) -> Deferred[Revocation]:
    """Revoke the signed approval of a task. The node stops working on it at once, even in an open round.

    A reply that is then missing can count as a fault, which is fined in a paid task.
    """
    # A request about a task that does not exist fails at once, and not as a job.
    connect_chain(node.config).task(task)
    return Deferred(partial(_revoke, node, task, relay))


def _leave(
    node: NodeInstallation, relay: MessageRelay, progress: Callable[[str], None]
) -> dict[str, list[int]]:
    progress("waiting for the revocations to appear on chain")
    return {"revoked": relay.open_member(node).leave()}


@Operation(
    route="DELETE /v1/approvals",
    command="revoke --all",
    scope=Scope.OPERATE,
    audit="revoke the approvals of all tasks",
    audit_result=dict,
    output="{node.config.address} no longer approves any task; you can stop the node. Keep its key: points "
    "and collateral are paid to it. Once your pay has arrived (it is held while a group's owner is "
    "dismissed), the hub's admin ends the membership with `collegium api end_enrolment`",
)
def revoke_all_tasks(node: NodeInstallation, relay: MessageRelay) -> Deferred[dict[str, list[int]]]:
    """Leave all unfinished tasks. This fails while the node is selected for an open round."""
    return Deferred(partial(_leave, node, relay))


def _format_acceptance(result: AcceptedChain) -> str:
    lines = ["the node follows the restored chain; restart it, and repeat any lost change of its keys"]
    if tasks := ", ".join(map(str, result.left_tasks)):
        lines.append(f"it revokes its approval of task(s) {tasks}; `collegium node approve` rejoins one")
    if result.models is not None:
        lines.append(f"the models that it had fetched are now in {result.models}")
    return "\n".join(lines)


@Operation(
    route=None, command="revoke --accept-chain", audit="accept the restored chain", output=_format_acceptance
)
def accept_restored_chain(node: NodeInstallation) -> AcceptedChain:
    """Go on after the hub's built-in chain has lost blocks. The node leaves all open tasks."""
    return accept_chain(node.config)


def _format_submission(result: dict[str, Any]) -> str:
    how = "already" if result["transaction"] is None else f"in transaction {result['transaction']}"
    return f"the {result['kind']} for round {result['round']} of task {result['task']} is on chain {how}"


@Operation(
    route=None, command="submit", audit="submit the message for task {task}", output=_format_submission
)
def submit_message(
    node: NodeInstallation, task: TaskId, payer_key: Annotated[SigningKey, PAYER_KEY]
) -> dict[str, Any]:
    """Send the node's stored proposal, vote or attestation directly to the chain, bypassing the hub."""
    return asdict(submit_recorded_message(node.config, task, payer_key))


@Operation(route="GET /v1/task-templates", command=None, scope=Scope.READ)
def list_templates(node: NodeInstallation, caller: Caller) -> ListPage[TaskStatus]:
    """List the templates for which the node asks its hospitals for counts."""
    return caller.paging.by_position([each for each in node.list_tasks() if each.task is None])


@Operation(
    route="PUT /v1/task-templates/{digest}/refusal",
    command="refuse --template DIGEST",
    scope=Scope.OPERATE,
    audit="refuse template {digest}",
    output="template {digest} is refused; you can still take part later",
)
def refuse_template(node: NodeInstallation, digest: TemplateDigest) -> None:
    """Keep the node from counting for a template by itself. Its hospitals and the hub learn that."""
    node.refuse_task(digest)


def _format_statistics(result: NetworkStatistics) -> str:
    mark = "~" if result.has_noise else ""
    total = f"{mark or 'at least '}{result.records} records"
    lines = [f"{total}, {mark}{result.heldout_records} held out, at {result.sites} hospital(s)"]
    for name, counts in [("labels", result.labels), *result.features.items()]:
        if counts:
            lines.append(f"{name}: " + ", ".join(f"{cell} ({mark}{n})" for cell, n in counts.items()))
    if result.has_noise:
        lines.append("~: with privacy noise")
    return "\n".join(map(sanitize_line, lines))


@Operation(
    route="POST /v1/task-templates/{digest}/statistics",
    command="statistics DIGEST",
    scope=Scope.POLICY,
    audit="count records for template {digest}",
    output=_format_statistics,
)
def report_statistics(
    node: NodeInstallation,
    digest: TemplateDigest,
    share: Annotated[bool, InUrl("Send the totals to the hub.")] = True,
) -> Deferred[NetworkStatistics]:
    """Count the hospitals' records by label and feature, to see whether a task is feasible.

    The running node does this once by itself, when all hospitals are ready or have refused.
    """
    return Deferred(partial(node.report_statistics, digest, share=share))
