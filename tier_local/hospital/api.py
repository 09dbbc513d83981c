"""The endpoints of a hospital. None takes a path, and none returns a record."""

import json
import os
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any, Literal

import anyio
import fastapi
from fastapi import Body, Depends, Query, Request, Response
from fastapi.concurrency import run_in_threadpool
from fastapi.responses import FileResponse
from pydantic import BaseModel, ConfigDict, Field, StrictBool

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.api.app import DoctorReport, Health, MachineApi
from collegium.common.machine.api.jobs import Operation, ProgressCallback
from collegium.common.machine.api.notifications import NotifySettings
from collegium.common.machine.api.routing import (
    FILE_BODY,
    FILE_RESPONSE,
    OPTIONAL_FILE_BODY,
    Context,
    ContextDep,
    SmallFile,
    create_emergency_router,
    create_review_routers,
    create_routers,
    require_scope,
)
from collegium.common.machine.api.store import Job, Scope, Token
from collegium.common.machine.errors import NotFoundError, translate_errors
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.checks import MIN_FREE_BYTES, all_pass
from collegium.common.system.sandbox import Sandbox
from collegium.common.web.body_limits import BODY_TIMEOUT_S
from collegium.common.web.errors import RequestTimeoutError, TooLargeError
from collegium.common.web.pagination import PagingDep
from collegium.common.web.preconditions import ExpectedVersions, entity_tag
from contracts.api.base import ListPage, StrictInteger
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.digests import Digest
from contracts.job import GrantedUse
from contracts.protocol.terms import MAX_ROUNDS
from contracts.task import TaskSpec
from contracts.task.plugin import MAX_PLUGIN_BYTES
from tier_local.common.files import mmap_file
from tier_local.hospital import console
from tier_local.hospital.datasets import Registration, Waiver
from tier_local.hospital.operations import (
    EXPORT_FILE,
    DatasetSummary,
    FinalModel,
    Hospital,
    HospitalStatus,
    OfferReview,
    PluginSummary,
    Withdrawal,
    hash_policy,
)
from tier_local.hospital.pause import pause_site, resume_site
from tier_local.hospital.tasks import HospitalTask
from tier_local.learning.data.mapping import SiteMapping
from tier_local.learning.data.records import InvalidRecordError, parse_record
from tier_local.learning.evaluation.results import Evaluation
from tier_local.learning.plugins.environment import list_pip_paths
from tier_local.learning.plugins.review import PluginReview, review_plugin
from tier_local.learning.plugins.store import parse_wheel, read_wheel
from tier_local.nvflare.provisioning import hospital as provisioning
from tier_local.nvflare.provisioning.invites import HospitalInvite
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile
from tier_local.site.policy.approval import MAX_DAYS
from tier_local.site.policy.egress import EgressRow, lock_egress_log
from tier_local.site.policy.privacy_budget import BudgetReport
from tier_local.site.policy.schema import MAX_POLICY_BYTES, DatasetName, Grant, OutsideWeights, Policy
from tier_local.site.weights import is_own_start_in_subprocess

IMPORT_FOLDER = "import"
"""The folder, next to `hospital.toml`, from which the API takes base models that cannot be downloaded."""

_PAUSE_THREADS = anyio.CapacityLimiter(2)

read, operate, policy = create_routers()
read_or_review, operate_or_review, policy_or_review = create_review_routers()
emergency = create_emergency_router()


def _load_hospital(context: ContextDep) -> Hospital:
    return Hospital.load(context.settings_file)


HospitalDep = Annotated[Hospital, Depends(_load_hospital)]
DigestPath = Annotated[Digest, fastapi.Path(description="The digest of the task's spec.")]


def _find_offer(digest: DigestPath, hospital: HospitalDep) -> TaskSpec:
    return hospital.find_offer(digest)


async def _read_wheel(request: Request) -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        await _save_upload(request, file := Path(folder, "upload"), MAX_PLUGIN_BYTES)
        return read_wheel(file) if file.stat().st_size else b""


WheelBody = Annotated[bytes, Depends(_read_wheel)]
OfferDep = Annotated[TaskSpec, Depends(_find_offer)]
MappingQuery = Annotated[
    str, Query(description="The text of a mapping file, in TOML.", examples=['age.name = "ALTER"'])
]
OwnModel = Literal["personalized", "shared", "alone"]
LineNumbers = list[Annotated[StrictInteger, Field(ge=1)]]


def _plan_grant(
    spec: OfferDep,
    hospital: HospitalDep,
    dataset: Annotated[DatasetName | None, Query(description="The data set that the task gets.")] = None,
    use: Annotated[
        list[GrantedUse] | None,
        Query(
            description="Default: all; for a feasibility request, `statistics`, which includes validation."
        ),
    ] = None,
    rounds: Annotated[
        int | None, Query(ge=1, le=MAX_ROUNDS, description="Default: as in the spec, or else 5.")
    ] = None,
    days: Annotated[
        int | None, Query(ge=1, le=MAX_DAYS, description="Days until the approval expires. Default: 90.")
    ] = None,
    accept_weights: Annotated[
        list[OutsideWeights] | None, Query(description="The author's weights that the hospital trusts.")
    ] = None,
) -> Grant | None:
    if dataset is not None:
        return hospital.plan_grant(spec, dataset, rounds, use, days, accept_weights)
    if (use, rounds, days, accept_weights) != (None, None, None, None):
        raise bad_input("use, rounds, days and accept_weights need a dataset", "no_dataset")
    return None


async def _receive_initial_adapter(spec: OfferDep, request: Request) -> AsyncIterator[Path | None]:
    with tempfile.TemporaryDirectory() as folder:
        await _save_upload(request, file := Path(folder, "upload"), spec.manifest.file_bytes)
        yield file if file.stat().st_size else None


GrantDep = Annotated[Grant | None, Depends(_plan_grant)]
InitialAdapterBody = Annotated[Path | None, Depends(_receive_initial_adapter)]


class WaiverRequest(BaseModel):
    """Confirms that the disclosure with this digest was read."""

    model_config = ConfigDict(extra="forbid")

    disclosure_digest: Digest


class WithdrawalRequest(BaseModel):
    """Patients by their identifier, or records by their content or line in `train.jsonl` or `heldout.jsonl`.

    Those numbers refer to `dataset`, by default the only one, and differ from the ones in an uploaded file.
    """

    model_config = ConfigDict(
        extra="forbid",
        json_schema_extra={"examples": [{"records": [{"text": "A cough", "label": "J"}], "dry_run": True}]},
    )

    patients: list[Annotated[str, Field(pattern=r"\S", max_length=500)]] = []
    records: list[dict[str, Any]] = []
    lines: LineNumbers = []
    heldout_lines: LineNumbers = []
    dataset: DatasetName | None = None
    dry_run: StrictBool = False


class Paused(BaseModel):
    """A site that is paused, but whose status cannot be read. `GET /v1/status` says why."""

    problems: list[Literal["paused", "invalid_installation"]]


class Log(BaseModel):
    """The latest lines of a log, oldest first."""

    lines: list[str]


@read_or_review.get("/v1/token")
def get_own_token(context: ContextDep) -> Token:
    """Get the name, scope and expiry of the caller's token."""
    return context.token


@read_or_review.get("/v1/status")
def get_status(hospital: HospitalDep) -> HospitalStatus:
    """Get the site's state, its connection and the progress of its latest training or vote."""
    return hospital.read_status()


@operate.post("/v1/doctor", status_code=HTTPStatus.ACCEPTED)
def run_doctor(hospital: HospitalDep, context: ContextDep, task: Digest | None = None) -> Job:
    """Check policy, records, device, certificate and server. With `task`, also run a trial round."""
    return context.start_job(partial(_run_doctor, hospital, hospital.find_offer(task) if task else None))


@emergency.put("/v1/pause")
async def pause(context: ContextDep) -> HospitalStatus | Paused:
    """Stop all work, even within a round."""
    return await anyio.to_thread.run_sync(_pause, context.settings_file, limiter=_PAUSE_THREADS)


def _pause(file: Path) -> HospitalStatus | Paused:
    pause_site(file)
    try:
        with translate_errors():
            return Hospital.load(file).read_status()
    except CommandError:
        return Paused(problems=["paused", "invalid_installation"])


@operate.delete("/v1/pause")
def resume(hospital: HospitalDep) -> HospitalStatus:
    """Allow work again."""
    resume_site(hospital.file)
    return hospital.read_status()


@read_or_review.get("/v1/tasks")
def list_tasks(hospital: HospitalDep, paging: PagingDep) -> ListPage[HospitalTask]:
    """List the offered and the approved tasks, with their state and for whom they wait."""
    return paging.by_position(hospital.list_tasks())


@read_or_review.get("/v1/tasks/{digest}")
def review_task(spec: OfferDep, grant: GrantDep, hospital: HospitalDep) -> OfferReview:
    """Describe what an offered task would do with the records, and its risks.

    With the parameters of an approval, the description includes what that would grant.
    """
    conflict = hospital.find_conflict(spec, grant.dataset) if grant else None
    return hospital.review_task(spec, grant).model_copy(update={"conflict": conflict})


@policy_or_review.put("/v1/tasks/{digest}/approval", openapi_extra=OPTIONAL_FILE_BODY)
def approve_task(
    spec: OfferDep, grant: GrantDep, initial: InitialAdapterBody, hospital: HospitalDep, context: ContextDep
) -> OfferReview:
    """Grant an offered task some uses of one data set, new or existing. `dataset` is required.

    This replaces any earlier approval. A task without differential privacy first needs a waiver. A base
    model needs `accept_weights`, as does an initial adapter that differs from the recomputed one. With the
    task's `adapter.safetensors` as the body, the two may differ by rounding.
    """
    if grant is None:
        raise bad_input("name the data set that the task gets: ?dataset=NAME", "no_dataset")
    if initial is not None:
        spec.manifest.decode(mmap_file(initial), digest=spec.initial_adapter_digest)
    context.audit(grant.model_dump_json())
    hospital.approve_task(spec, grant, partial(is_own_start_in_subprocess, initial_file=initial))
    return hospital.review_task(spec)


@operate_or_review.put("/v1/tasks/{digest}/refusal", status_code=HTTPStatus.NO_CONTENT)
def refuse_task(digest: DigestPath, hospital: HospitalDep) -> None:
    """Refuse a task, which the network learns. If it is approved, its work stops, even within a round."""
    hospital.refuse_task(digest)


@operate.post("/v1/tasks/{digest}/base-model", status_code=HTTPStatus.ACCEPTED)
def fetch_model(spec: OfferDep, hospital: HospitalDep, context: ContextDep) -> Job:
    """Fetch and verify an approved task's base model.

    A model with the source `folder:NAME` is copied from `import/NAME` in the hospital's folder.
    """
    hospital.require_approved(spec)
    source = spec.base_model.source
    copy = hospital.file.with_name(IMPORT_FOLDER) / source.name if source.kind == "folder" else None
    return context.start_job(partial(hospital.fetch_model, spec, copy))


@operate.post("/v1/tasks/{digest}/dataset", status_code=HTTPStatus.ACCEPTED, openapi_extra=FILE_BODY)
async def upload_dataset(
    spec: OfferDep,
    hospital: HospitalDep,
    context: ContextDep,
    column: Annotated[
        list[str] | None, Query(description="Assigns a column, as ROLE=NAME.", examples=[["prompt=Question"]])
    ] = None,
    mapping: MappingQuery = "",
    register: Annotated[bool, Query(description="Replace the records of the task's data set.")] = False,
    one_row_per_person: Annotated[
        bool,
        Query(
            description="Declare that nobody has several records. Needs `register` and the scope `policy`."
        ),
    ] = False,
    refresh: Annotated[
        bool,
        Query(
            description="Extend the data set's waiver and approvals to this later export. "
            "Needs `register` and the scope `policy`."
        ),
    ] = False,
    revoke_others: Annotated[
        bool,
        Query(description="End the data set's waiver, and its other tasks' approvals. Needs `register`."),
    ] = False,
) -> Job:
    """Check a data file against an approved task, and optionally register it as the task's data set.

    The body is JSON Lines, JSON, CSV, TSV, Excel, Parquet, Arrow, or a zipped folder of images.
    The upload is deleted when the job ends. Only the scope `policy` can replace records with other ones.
    If the data set has records, a registration waits up to ten minutes for its job, and responds with the
    job's error: 409 `breaks_task` if the new records would break another task.
    """
    if one_row_per_person:
        # It admits tasks whose ε holds only per record.
        require_scope(context.token, Scope.POLICY, "one_row_per_person")
    if refresh:
        require_scope(context.token, Scope.POLICY, "refresh")
    await run_in_threadpool(hospital.require_approved, spec)
    choices, has_records = None, False
    if register:
        may_replace = context.token.scope.includes(Scope.POLICY)
        choices = Registration(None, one_row_per_person, revoke_others, refresh, may_replace)
        await run_in_threadpool(hospital.require_registrable, spec, choices)
        has_records = await run_in_threadpool(hospital.has_records, spec)
    elif one_row_per_person or revoke_others or refresh:
        raise bad_input("one_row_per_person, refresh and revoke_others need register=true")
    own = SiteMapping.parse(mapping)
    job = await _start_upload_job(
        context,
        lambda file: partial(hospital.check_dataset, spec, file, column or (), register=choices, mapping=own),
    )
    return await context.require_job_success(job) if has_records else job


@read.get("/v1/tasks/{digest}/model")
def get_final_model(spec: OfferDep, hospital: HospitalDep) -> FinalModel:
    """Show the digest of the final model that the network delivered; 404 until it has arrived."""
    return hospital.describe_final_model(spec)


# The caller chooses the model, and exact losses under chosen models can spell out a record.
@policy.post(
    "/v1/tasks/{digest}/personalization", status_code=HTTPStatus.ACCEPTED, openapi_extra=OPTIONAL_FILE_BODY
)
async def personalize_model(
    spec: OfferDep,
    hospital: HospitalDep,
    context: ContextDep,
    model_digest: Annotated[
        Digest | None,
        Query(description="The final model's digest on the chain. Default: trust the network's delivery."),
    ] = None,
    rounds: Annotated[int | None, Query(ge=1, le=100_000, description="Default: as in the spec.")] = None,
) -> Job:
    """Fine-tune the delivered model, or one in the body, on the hospital's records. Nothing is sent."""
    await run_in_threadpool(hospital.require_approved, spec)
    return await _start_upload_job(
        context, lambda file: partial(_personalize, hospital, spec, file, model_digest, rounds)
    )


@read.get("/v1/tasks/{digest}/comparison")
def get_comparison(digest: DigestPath, hospital: HospitalDep) -> Evaluation:
    """Compare the models `alone`, `shared` and `personalized` on the hospital's test patients."""
    return hospital.read_comparison(digest)


@policy.post("/v1/tasks/{digest}/recalibration", status_code=HTTPStatus.ACCEPTED, openapi_extra=FILE_BODY)
async def recalibrate_model(
    digest: DigestPath,
    hospital: HospitalDep,
    context: ContextDep,
    adapter: OwnModel = "personalized",
    mapping: MappingQuery = "",
) -> Job:
    """Fit the risks of one of the hospital's own models to the records in the body. Nothing is sent.

    Use patients who neither train nor test the model. The latest export is deleted, so export again.
    """
    await run_in_threadpool(hospital.find_results, digest)
    own = SiteMapping.parse(mapping)
    return await _start_upload_job(
        context, lambda file: partial(hospital.recalibrate_model, digest, adapter, file, own)
    )


@policy.post("/v1/tasks/{digest}/export", status_code=HTTPStatus.ACCEPTED)
def export_model(
    digest: DigestPath,
    hospital: HospitalDep,
    context: ContextDep,
    adapter: OwnModel = "personalized",
    merged: Annotated[bool, Query(description="Merge the adapter into the base model.")] = False,
) -> Job:
    """Export one of the hospital's own models for PEFT, Transformers or ONNX."""
    hospital.find_results(digest)
    return context.start_job(partial(hospital.export_model, digest, adapter, merged=merged))


@policy.get("/v1/tasks/{digest}/export", **FILE_RESPONSE)
def download_export(digest: DigestPath, hospital: HospitalDep) -> Response:
    """Download the latest export as a zip archive. The model can reveal records: keep it in the hospital."""
    if not (file := hospital.find_results(digest) / EXPORT_FILE).exists():
        raise NotFoundError(f"export a model first: POST /v1/tasks/{digest}/export")
    return FileResponse(file, media_type="application/octet-stream", filename=EXPORT_FILE)


@read_or_review.get("/v1/plugins")
def list_plugins(hospital: HospitalDep, paging: PagingDep) -> ListPage[PluginSummary]:
    """List the approved plugins."""
    return paging.by_position(hospital.list_plugins())


@operate.post("/v1/plugin-reviews", openapi_extra=FILE_BODY)
def inspect_plugin(wheel: WheelBody) -> PluginReview:
    """List a wheel's digest, entry points, files and dependencies. It is neither stored nor run."""
    return review_plugin(parse_wheel(wheel))


@read_or_review.get("/v1/plugins/{digest}")
def review_offered_plugin(digest: Digest, hospital: HospitalDep) -> PluginReview:
    """List the entry points, files and dependencies of a plugin that arrived with a task. It is not run."""
    return review_plugin(parse_wheel(hospital.read_offered_plugin(digest)))


@read_or_review.get("/v1/plugins/{digest}/file", **FILE_RESPONSE)
def download_offered_plugin(digest: Digest, hospital: HospitalDep) -> Response:
    """Download the wheel of a plugin that arrived with a task, to read its source."""
    return Response(hospital.read_offered_plugin(digest), media_type="application/octet-stream")


@policy.put("/v1/plugins/{digest}", status_code=HTTPStatus.ACCEPTED, openapi_extra=OPTIONAL_FILE_BODY)
def approve_plugin(digest: Digest, wheel: WheelBody, hospital: HospitalDep, context: ContextDep) -> Job:
    """Approve and install the plugin with this digest: the wheel in the body, or the one that was offered."""
    wheel = wheel or hospital.read_offered_plugin(digest)
    parse_wheel(wheel)
    return context.start_job(partial(hospital.approve_plugin, digest, wheel))


@operate.delete("/v1/plugins/{digest}", status_code=HTTPStatus.NO_CONTENT)
def revoke_plugin(digest: Digest, hospital: HospitalDep) -> None:
    """Revoke a plugin's approval, and uninstall it. Work with it stops, even within a round."""
    hospital.revoke_plugin(digest)


@read_or_review.get("/v1/datasets")
def list_datasets(hospital: HospitalDep, paging: PagingDep) -> ListPage[DatasetSummary]:
    """List the registered data sets, their protection, and the approved tasks that use each."""
    return paging.by_position(hospital.list_datasets())


@operate.delete("/v1/datasets/{name}", status_code=HTTPStatus.NO_CONTENT)
def delete_dataset(
    name: DatasetName,
    hospital: HospitalDep,
    revoke_tasks: Annotated[bool, Query(description="Delete it even if that ends tasks' approvals.")] = False,
) -> None:
    """Delete the records and the waiver of a data set that no approved task uses."""
    hospital.delete_dataset(name, revoke_tasks=revoke_tasks)


@read_or_review.get("/v1/datasets/{name}/waiver")
def get_waiver(name: DatasetName, hospital: HospitalDep) -> Waiver:
    """Read who could learn what if differential privacy were waived for a data set, new or existing."""
    return hospital.get_protection(name).describe_waiver()


@policy.put("/v1/datasets/{name}/waiver")
def waive_privacy(name: DatasetName, body: WaiverRequest, hospital: HospitalDep) -> Waiver:
    """Let approved tasks use a data set's current records without differential privacy."""
    (protection := hospital.get_protection(name)).waive(body.disclosure_digest)
    return protection.describe_waiver()


@operate.delete("/v1/datasets/{name}/waiver", status_code=HTTPStatus.NO_CONTENT)
def revoke_waiver(name: DatasetName, hospital: HospitalDep) -> None:
    """Require differential privacy for a data set again. Work without it stops, even within a round."""
    hospital.get_protection(name).revoke_waiver()


@operate.post("/v1/withdrawals")
def withdraw_records(body: WithdrawalRequest, hospital: HospitalDep, context: ContextDep) -> Withdrawal:
    """Exclude records from all future training and voting, and list the rounds that used them.

    This cannot be undone. With `dry_run`, nothing changes.
    """
    context.audit(
        json.dumps(body.model_dump() | {"records": len(body.records), "patients": len(body.patients)})
    )
    try:
        records = [parse_record(json.dumps(record).encode()) for record in body.records]
    except InvalidRecordError as error:
        raise bad_input(f"records: {error}") from None
    return hospital.withdraw(
        records, body.lines, body.heldout_lines, body.patients, dry_run=body.dry_run, dataset=body.dataset
    )


@read_or_review.get("/v1/policy")
def get_policy(hospital: HospitalDep, response: Response) -> Policy:
    """Get the policy that is in force."""
    current = hospital.read_policy()
    response.headers["ETag"] = entity_tag(hash_policy(current))
    return current


@policy.patch("/v1/policy")
def change_policy(
    changes: Annotated[dict[str, Any], Body(examples=[{"min_records": 50}])],
    hospital: HospitalDep,
    expected: ExpectedVersions,
    context: ContextDep,
) -> Policy:
    """Replace top-level fields of the policy. The change also applies to running work."""
    context.audit(json.dumps(changes)[:MAX_POLICY_BYTES])
    changed = hospital.change_policy(changes, expected)
    context.response.headers["ETag"] = entity_tag(hash_policy(changed))
    return changed


@read_or_review.get("/v1/egress")
def list_egress(hospital: HospitalDep, paging: PagingDep, newest_first: bool = False) -> ListPage[EgressRow]:
    """List the size and digest of everything that left the hospital, after verifying the log's hash chain."""
    with lock_egress_log(hospital.settings.state_folder) as log:
        if newest_first:
            return paging.by_key(log.rows, lambda row: MAX_SAFE_INTEGER - row.number, int)
        return paging.by_position(log.rows)


@read_or_review.get("/v1/privacy")
def get_privacy_budget(hospital: HospitalDep) -> BudgetReport:
    """Get the ε spent by each task and in total, with its unit and its limit."""
    return hospital.read_privacy_budget()


@read.get("/v1/log")
def get_log(hospital: HospitalDep, limit: Annotated[int, Query(ge=1, le=1000)] = 100) -> Log:
    """Get the site's log: the reasons for refusals and failures, and the numbers of skipped records."""
    return Log(lines=hospital.read_log()[-limit:])


@operate.post("/v1/certificate", status_code=HTTPStatus.ACCEPTED, openapi_extra=FILE_BODY)
def renew_certificate(invite: SmallFile, context: ContextDep) -> Job:
    """Create a new key, and have the network certify it. The body is an invite from the network.

    The site connects with the new key, without a restart.
    """
    return context.start_job(partial(_redeem_invite, context.settings_file, HospitalInvite.parse(invite)))


def _redeem_invite(file: Path, invite: HospitalInvite, progress: ProgressCallback) -> dict[str, str]:
    return {"key_fingerprint": provisioning.redeem_invite(file, invite, progress).read_key_fingerprint()}


def _run_doctor(hospital: Hospital, spec: TaskSpec | None, progress: ProgressCallback) -> DoctorReport:
    progress("running the checks")
    # The API's sandbox has no credentials for SSH or Slurm.
    checks = hospital.run_doctor(spec, with_workers=False)
    return DoctorReport(is_ok=all_pass(checks), checks=checks)


def _personalize(
    hospital: Hospital,
    spec: TaskSpec,
    file: Path,
    digest: str | None,
    rounds: int | None,
    progress: ProgressCallback,
) -> None:
    hospital.personalize(spec, mmap_file(file) if file.stat().st_size else None, digest, rounds, progress)


async def _start_upload_job(context: Context, build_operation: Callable[[Path], Operation]) -> Job:
    """Save the request's body, and start a job on that file, which is deleted when the job ends."""
    folder = tempfile.TemporaryDirectory()
    with ExitStack() as on_failure:
        on_failure.callback(folder.cleanup)
        await _save_upload(context.request, file := Path(folder.name, "upload"))
        job = await run_in_threadpool(context.start_job, build_operation(file), folder.cleanup)
        on_failure.pop_all()
    return job


async def _save_upload(request: Request, path: Path, max_bytes: int = sys.maxsize) -> None:
    # Leave room for the converted records, and for the site's own work.
    max_bytes = min(max_bytes, max(0, shutil.disk_usage(path.parent).free - MIN_FREE_BYTES) // 2)
    size_bytes = 0
    async with await anyio.open_file(path, "wb") as file:
        with anyio.move_on_after(BODY_TIMEOUT_S) as timeout:
            async for chunk in request.stream():
                if (size_bytes := size_bytes + len(chunk)) > max_bytes:
                    raise TooLargeError(f"there is room for a file of only {max_bytes} bytes")
                await file.write(chunk)
                timeout.deadline = anyio.current_time() + BODY_TIMEOUT_S
    if timeout.cancelled_caught:
        raise RequestTimeoutError(f"no data arrived for {BODY_TIMEOUT_S:.0f} s")


def _configure(file: Path) -> tuple[ApiSettings | None, Sandbox]:
    settings = Hospital.load(file).settings
    # The doctor's trial starts inside this sandbox, so it must permit all that the site's does.
    site = build_site_profile(settings.site_file())
    writable = (*site.write, settings.kit, settings.policy_file.parent, settings.model_cache)
    readable = (*site.read, *list_pip_paths())
    return settings.api, replace(
        site,
        read=readable,
        write=tuple(filter(os.path.exists, writable)),
        keep_folders=(),
        loopback_only=False,
    )


def _read_health(file: Path) -> Health:
    status = Hospital.load(file).read_status()
    version = status.version if status.connection.is_connected else None
    return Health(status.problems, {status.name: version}, status.certificate_expires_unix_s)


def _read_notify_settings(file: Path) -> NotifySettings:
    settings = Hospital.load(file).settings
    return NotifySettings(f"hospital {settings.name}", settings.notify, settings.notify_after_minutes)


API = MachineApi(
    "Collegium hospital",
    (read_or_review, read, emergency, operate_or_review, operate, policy_or_review, policy, console.router),
    _configure,
    Hospital.load,
    _read_health,
    lambda file: Hospital.load(file).list_tasks(),
    _read_notify_settings,
    has_reviewers=True,
)
