"""The endpoints of a network's node."""

import os
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Literal

import fastapi
from fastapi import Depends, Query, Response
from fastapi.responses import FileResponse
from pydantic import BaseModel, ConfigDict, StrictBool

from collegium.common.cli.output import print_status
from collegium.common.machine.api.app import DoctorReport, Health, Id, MachineApi
from collegium.common.machine.api.jobs import ProgressCallback
from collegium.common.machine.api.notifications import NotifySettings
from collegium.common.machine.api.routing import (
    FILE_RESPONSE,
    Context,
    ContextDep,
    create_routers,
)
from collegium.common.machine.api.store import ApiStore, Job
from collegium.common.machine.errors import ConflictError, NotFoundError
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.checks import all_pass
from collegium.common.system.sandbox import Sandbox
from collegium.common.system.setup import lock_setup_folder
from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.lifecycle import TaskStatus
from contracts.api.withdrawals import WithdrawalNotice, WithdrawalResponse
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.digests import Digest
from deploy.node.operations import (
    HospitalSummary,
    Node,
    NodeOverview,
    NodeTask,
    serve_invites,
)
from deploy.node.setup import get_members_folder
from tier_global.daemon.doctor import run_service_checks
from tier_global.flower.supernode.message_sandbox import build_node_sandbox
from tier_global.node.hub_link import request_token
from tier_global.node.settings import open_settings
from tier_global.node.status import NodeStatus, read_status
from tier_local.common.network import SiteName
from tier_local.nvflare.provisioning.invites import MAX_LIFETIME_S, HospitalInvite

read, operate, policy = create_routers()


def _load_node(context: ContextDep) -> Node:
    return Node.load(context.settings_file)


NodeDep = Annotated[Node, Depends(_load_node)]
ModelFile = Literal[
    "adapter.safetensors", "task.json", "validation.json", "adapter_config.json", "adapter_model.safetensors"
]
TaskQuery = Annotated[int | None, Query(ge=1, le=MAX_SAFE_INTEGER)]
RoundQuery = Annotated[int | None, Query(alias="round", ge=0, le=MAX_SAFE_INTEGER)]
NamePath = Annotated[SiteName, fastapi.Path(examples=["hospital-1"])]


def _read_task(task: Id, node: NodeDep) -> NodeTask:
    return node.read_task(task)


TaskDep = Annotated[NodeTask, Depends(_read_task)]


class ApprovalRequest(BaseModel):
    """The digest of the terms that the operator has read.

    With `now`, the node signs at once if enough hospitals are ready, and the job fails otherwise.
    """

    model_config = ConfigDict(extra="forbid")

    terms_digest: Digest
    now: StrictBool = False


class HospitalRequest(BaseModel):
    """The digest of the policy under which the hospital must work. Null accepts any policy.

    One that `validates_only` takes no part in rounds. A listed hospital keeps the value of an omitted field.
    """

    model_config = ConfigDict(extra="forbid")

    policy_digest: Digest | None = None
    validates_only: StrictBool = False


class HubToken(BaseModel):
    """An operator token for the hub's API at `url`. It expires after one hour."""

    url: str
    secret: str


@read.get("/v1/status")
def get_status(node: NodeDep) -> NodeOverview:
    """Get the state of the node's processes and of its hospitals."""
    return node.read_overview()


@read.get("/v1/activity")
def get_activity(node: NodeDep) -> NodeStatus:
    """Get the node's signing key, its admission on chain, and its replies and failures in rounds."""
    return read_status(node.config)


@operate.post("/v1/doctor", status_code=HTTPStatus.ACCEPTED)
def run_doctor(node: NodeDep, context: ContextDep, task: TaskQuery = None) -> Job:
    """Check keys, chain, hub, server and hospitals. With `task`, also whether they can run that task."""
    return context.start_job(partial(_run_doctor, node, task))


@read.get("/v1/hospitals")
def list_hospitals(node: NodeDep, paging: PagingDep) -> ListPage[HospitalSummary]:
    """List the network's hospitals."""
    return paging.by_position(node.read_overview().hospitals)


@policy.put("/v1/hospitals/{name}", status_code=HTTPStatus.NO_CONTENT)
def put_hospital(name: NamePath, body: HospitalRequest, node: NodeDep, context: ContextDep) -> None:
    """Add a hospital, or change its approved policy. It needs an invite to connect."""
    context.audit(body.model_dump_json(exclude_unset=True))
    node.put_hospital(name, body.model_dump(exclude_unset=True))


@policy.post("/v1/hospitals/{name}/invite")
def invite_hospital(
    name: NamePath,
    node: NodeDep,
    ttl_s: Annotated[int, Query(ge=60, le=MAX_LIFETIME_S, description="The invite's lifetime.")] = 259_200,
) -> HospitalInvite:
    """Add a hospital if it is new, and create the secret invite with which it joins or renews its key.

    This revokes the hospital's earlier invite. Its current key works until the new invite is used.
    """
    with lock_setup_folder(node.config.file.parent):
        return node.invite_hospital(name, ttl_s)


@policy.delete("/v1/hospitals/{name}", status_code=HTTPStatus.NO_CONTENT)
def remove_hospital(name: NamePath, node: NodeDep) -> None:
    """Remove a hospital. The server disconnects it, and refuses its certificate from now on."""
    node.remove_hospital(name)


@read.get("/v1/tasks")
def list_tasks(node: NodeDep, paging: PagingDep) -> ListPage[NodeTask]:
    """List the tasks on chain, with their state at each hospital, their waits and the network's points."""
    indexes = paging.select_indexes(node.count_tasks())
    return paging.respond(indexes.map(lambda index: node.read_task(index + 1)))


@read.get("/v1/tasks/{task}")
def get_task(summary: TaskDep) -> NodeTask:
    """Get a task's state on chain and at each hospital, its waits, and the network's points."""
    return summary


@read.get("/v1/tasks/{task}/lifecycle")
def get_lifecycle(task: Id, node: NodeDep) -> TaskStatus:
    """Get a task's state and waits as the node last saw them. This works while the chain is down."""
    if (found := next((each for each in node.list_tasks() if each.task == task), None)) is None:
        raise NotFoundError(f"the node does not track task {task}")
    return found


@operate.get("/v1/tasks/{task}/terms")
def review_task(task: Id, node: NodeDep) -> NodeTask:
    """Describe the terms of a task that the node can approve. The node signs in to the hub for this."""
    return node.review_task(task)


@policy.put("/v1/tasks/{task}/approval", status_code=HTTPStatus.ACCEPTED)
def approve_task(summary: TaskDep, body: ApprovalRequest, node: NodeDep, context: ContextDep) -> Job:
    """Approve a task. The node signs when its hospitals are ready; the task's `waits` show the rest."""
    if body.terms_digest != summary.terms_digest:
        raise ConflictError(f"task {summary.task} has the terms {summary.terms_digest}", "wrong_terms")
    return context.start_job(partial(node.approve_task, summary.task, now=body.now))


@operate.delete("/v1/tasks/{task}/approval", status_code=HTTPStatus.ACCEPTED)
def revoke_task(summary: TaskDep, node: NodeDep, context: ContextDep) -> Job:
    """Revoke the approval of a task.

    A reply that is then missing from an open round can count as a fault, which is fined in a paid task.
    """
    return context.start_job(partial(node.revoke_task, summary.task))


@operate.put("/v1/tasks/{task}/refusal", status_code=HTTPStatus.NO_CONTENT)
def refuse_task(task: Id, node: NodeDep) -> None:
    """Refuse a task that the node has not signed. Its hospitals and the hub learn that."""
    node.refuse_task(task)


@operate.post("/v1/tasks/{task}/model", status_code=HTTPStatus.ACCEPTED)
def fetch_model(summary: TaskDep, node: NodeDep, context: ContextDep) -> Job:
    """Fetch a task's latest final adapter, verify it against the chain, and export it for PEFT."""
    if not summary.has_model:
        raise ConflictError(f"no round of task {summary.task} is final yet", "no_model")
    return context.start_job(
        partial(node.fetch_model, summary.task, _get_model_folder(context, summary.task))
    )


@operate.get("/v1/tasks/{task}/model/{file}", **FILE_RESPONSE)
def download_model(task: Id, file: ModelFile, context: ContextDep) -> Response:
    """Download a file of the model that was fetched last. PEFT loads the two named `adapter_*`.

    `validation.json` has the metrics, and any recalibration that predictions and exports must apply.
    """
    if not (path := _get_model_folder(context, task) / file).exists():
        if file == "validation.json":
            raise NotFoundError(f"once the model is validated, fetch it: POST /v1/tasks/{task}/model")
        if path.with_name("adapter.safetensors").exists():
            raise NotFoundError(f"there is no {file}: full fine-tuning needs `collegium export`")
        raise NotFoundError(f"fetch the model first: POST /v1/tasks/{task}/model")
    return FileResponse(path, media_type="application/octet-stream", filename=file)


@read.get("/v1/task-templates")
def list_templates(node: NodeDep, paging: PagingDep) -> ListPage[TaskStatus]:
    """List the templates for which the node asks its hospitals for counts."""
    return paging.by_position([each for each in node.list_tasks() if each.task is None])


@operate.put("/v1/task-templates/{digest}/refusal", status_code=HTTPStatus.NO_CONTENT)
def refuse_template(digest: Digest, node: NodeDep) -> None:
    """Keep the node from counting for a template by itself. Its hospitals and the hub learn that."""
    node.refuse_task(digest)


@policy.post("/v1/task-templates/{digest}/statistics", status_code=HTTPStatus.ACCEPTED)
def report_statistics(digest: Digest, node: NodeDep, context: ContextDep, share: bool = True) -> Job:
    """Count the hospitals' records for a task template, and with `share` send the totals to the hub.

    The node does this once by itself, when all hospitals are ready or have refused.
    """
    return context.start_job(partial(node.report_statistics, digest, share=share))


@policy.post("/v1/tasks/{task}/validation", status_code=HTTPStatus.ACCEPTED)
def validate(
    task: Id, node: NodeDep, context: ContextDep, repeat: bool = False, round_number: RoundQuery = None
) -> Job:
    """Validate a task's model on the hospitals' test patients, and send the sums to the hub.

    The model is the latest, or that of `round`. Without `repeat`, an existing report about it is sent again,
    and no hospital is asked.
    """
    return context.start_job(partial(node.validate, task, repeat=repeat, round_number=round_number))


@operate.post("/v1/withdrawals")
def report_withdrawal(
    notice: WithdrawalNotice, node: NodeDep, context: ContextDep, task: TaskQuery = None
) -> WithdrawalResponse:
    """Pass a hospital's notice on to the hub, and list the affected models.

    If several tasks have the same spec, send it once for each, with its id in `task`.
    """
    context.audit(notice.model_dump_json())
    return node.report_withdrawal(notice, task)


@policy.post("/v1/hub-token")
def create_hub_token(node: NodeDep) -> HubToken:
    """Sign in to the hub as the network's operator, to create read-only tokens there."""
    return HubToken(url=node.config.hub_url, secret=request_token(node.config))


@policy.post("/v1/signing-key", status_code=HTTPStatus.ACCEPTED)
def rotate_key(node: NodeDep, context: ContextDep) -> Job:
    """Replace the key that signs proposals, votes and approvals, on chain and in the running node."""
    return context.start_job(node.rotate_key)


def _get_model_folder(context: Context, task: int) -> Path:
    return context.store.folder / "models" / str(task)


def _run_doctor(node: Node, task: int | None, progress: ProgressCallback) -> DoctorReport:
    progress("running the checks")
    checks = run_service_checks(node.config, task)
    return DoctorReport(is_ok=all_pass(checks), checks=checks)


def _configure(file: Path) -> tuple[ApiSettings | None, Sandbox]:
    config = open_settings(file)
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    node = build_node_sandbox(config, file.parent)
    readable = (*node.read, config.key_file, config.flower_key_file)
    writable = (*node.write, config.ca_folder, get_members_folder(config))
    return config.api, replace(
        node,
        read=tuple(path for path in readable if path and os.path.exists(path)),
        write=tuple(path for path in writable if path and os.path.exists(path)),
    )


def _read_startup_settings(file: Path) -> object:
    config = Node.load(file).config
    return config.hash_startup_settings(), config.api, config.ca_folder


def _revoke_unlisted(file: Path) -> None:
    for name in Node.load(file).revoke_unlisted_hospitals():
        print_status(f"{name} is no longer in `sites`, so its key is revoked; to undo that, invite it again")
        ApiStore(file).audit_command(f"remove hospital {name}, which {file.name} no longer lists")


def _read_health(file: Path) -> Health:
    overview = Node.load(file).read_overview()
    versions = {hospital.name: hospital.version for hospital in overview.hospitals}
    return Health(overview.problems, versions, overview.certificate_expires_unix_s)


def _read_notify_settings(file: Path) -> NotifySettings:
    config = Node.load(file).config
    sender = f"network {config.network_name or config.address}"
    return NotifySettings(sender, config.notify, config.notify_after_minutes)


API = MachineApi(
    "Collegium node",
    (read, operate, policy),
    _configure,
    _read_startup_settings,
    _read_health,
    lambda file: Node.load(file).list_tasks(),
    _read_notify_settings,
    _revoke_unlisted,
    run_in_background=serve_invites,
)
