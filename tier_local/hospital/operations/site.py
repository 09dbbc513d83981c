"""Operations on a site as a whole: its state, its pause, its policy, what left it, and its certificate."""

import json
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.api.tokens import Scope, Token
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.operations.commands import Notify
from collegium.common.machine.operations.declaration import (
    Caller,
    Deferred,
    InBody,
    IncomingFile,
    InUrl,
    LocalOnly,
    Operation,
    Upload,
)
from collegium.common.system.checks import DoctorReport, all_pass
from collegium.common.system.text_file import MAX_BYTES, read_text
from contracts.api.base import ListPage
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from tier_local.common.files import read_spec
from tier_local.hospital.hospital import Hospital, HospitalStatus, hash_policy
from tier_local.hospital.operations.inputs import OptionalTask, SpecFile, find_current_task, pin_task
from tier_local.hospital.pause import pause_site, resume_site
from tier_local.hospital.resources import Resources, WarningCode, measure_resources
from tier_local.nvflare.provisioning.hospital import redeem_invite
from tier_local.nvflare.provisioning.invites import HospitalInvite
from tier_local.site.policy import egress
from tier_local.site.policy.description import describe_policy
from tier_local.site.policy.privacy_budget import BudgetReport
from tier_local.site.policy.schema import Policy


class Paused(BaseModel):
    """A site that is paused, but whose status cannot be read. `GET /v1/status` says why."""

    problems: list[Literal["paused", "invalid_installation"]]


class FullStatus(HospitalStatus):
    """The state of a site with its resources. It can work if `problems` is empty, even with `warnings`.

    `progress` is that of its latest job. `key_fingerprint` is what other hospitals pin as a peer's key.
    """

    warnings: list[WarningCode]
    resources: Resources


class SiteLog(BaseModel):
    """The latest lines of a site's log, oldest first."""

    lines: list[str]


@Operation(route="GET /v1/token", command=None, scope=Scope.READ, for_reviewers=True)
def get_own_token(caller: Caller) -> Token:
    """Get the name, scope and expiry of the caller's token."""
    assert caller.token is not None
    return caller.token


def _format_status(result: FullStatus, hospital: Hospital) -> str:
    state = ", ".join(result.problems).replace("_", " ") or "ready"
    lines = [f"{result.name} in {result.network}, version {result.version}: {state}"]
    if result.connection.detail:
        lines.append(sanitize_line(result.connection.detail))
    lines += result.resources.describe()
    lines += (f"warning: {each.replace('_', ' ')}" for each in result.warnings)
    if progress := result.progress:
        lines.append(f"latest job: {progress.stage}, {progress.done} of {progress.total} {progress.unit}")
    if result.key_fingerprint:
        lines.append(f'its entry for `peers`: "{result.name}": "{result.key_fingerprint}"')
    if result.needs_restart:
        lines.append(f"restart the site to apply the changes in {hospital.file}")
    return "\n".join(lines)


@Operation(
    route="GET /v1/status", command="status", scope=Scope.READ, for_reviewers=True, output=_format_status
)
def get_status(hospital: Hospital) -> FullStatus:
    """Show whether the site can work: its connection, key, latest job, resources, budget and clock."""
    status, resources = hospital.read_status(), measure_resources(hospital)
    return FullStatus(**dict(status), warnings=resources.list_warnings(), resources=resources)


@Operation(
    route="GET /v1/log",
    command="status --log",
    scope=Scope.READ,
    output=lambda result: "\n".join(map(sanitize_line, result.lines)),
)
def get_log(
    hospital: Hospital, limit: Annotated[int, Field(ge=1, le=1000), InUrl("The number of lines.")] = 100
) -> SiteLog:
    """Show the site's log: the reasons for refusals and failures, and the numbers of skipped records."""
    return SiteLog(lines=hospital.read_log()[-limit:])


def _choose_trial(hospital: Hospital, digest: str | None, spec: TaskSpec | None) -> dict[str, object]:
    return pin_task(hospital, digest, spec) if digest or spec else {"spec": find_current_task(hospital)}


def _check_site(
    hospital: Hospital,
    spec: TaskSpec | None,
    with_workers: bool,
    notify: bool,
    progress: Callable[[str], None],
) -> DoctorReport:
    progress("running the checks")
    checks = hospital.run_doctor(spec, with_workers=with_workers)
    if notify:
        from collegium.common.notifications.destinations import send_test

        checks += send_test(hospital.settings.notify, f"hospital {hospital.settings.name}")
    return DoctorReport(is_ok=all_pass(checks), checks=checks)


@Operation(route="POST /v1/doctor", command="doctor", scope=Scope.OPERATE, ask=_choose_trial)
def run_doctor(
    hospital: Hospital,
    caller: Caller,
    digest: OptionalTask = None,
    spec: SpecFile = None,
    notify: Notify = False,
) -> Deferred[DoctorReport]:
    """Check policy, records, device, certificate, server and disk, and try a task on its longest records."""
    spec = spec or (hospital.find_offer(digest) if digest else None)
    # The API's sandbox has no credentials for SSH or Slurm, which workers need.
    return Deferred(partial(_check_site, hospital, spec, caller.is_local, notify))


@Operation(
    route="PUT /v1/pause",
    command="pause",
    scope=Scope.OPERATE,
    audit="pause",
    is_emergency=True,
    output="the site refuses all work",
)
def pause(caller: Caller) -> HospitalStatus | Paused:
    """Pause all work, even within a round, until it is resumed."""
    # It takes no `hospital`, because it must work with invalid settings.
    pause_site(caller.settings_file)
    try:
        with translate_errors():
            return Hospital.load(caller.settings_file).read_status()
    except CommandError:
        return Paused(problems=["paused", "invalid_installation"])


@Operation(
    route="DELETE /v1/pause",
    command="resume",
    scope=Scope.OPERATE,
    audit="resume",
    output="the site accepts work on approved tasks",
)
def resume(hospital: Hospital) -> HospitalStatus:
    """Allow work again after a pause."""
    resume_site(hospital.file)
    return hospital.read_status()


def _format_policy(result: Policy) -> str:
    return "\n".join(describe_policy(result))


@Operation(
    route="GET /v1/policy",
    command="policy",
    scope=Scope.READ,
    for_reviewers=True,
    etag=hash_policy,
    output=_format_policy,
)
def get_policy(hospital: Hospital) -> Policy:
    """Validate the policy that is in force and its file's permissions, and show what it permits."""
    return hospital.read_policy()


def _read_changes(file: Path) -> dict[str, Any]:
    try:
        return dict(json.loads(read_text(file)))
    except (TypeError, ValueError) as error:
        raise bad_input(f"{file} is not a JSON object: {error}", "invalid_policy") from None


@Operation(
    route="PATCH /v1/policy",
    command="policy --change CHANGES",
    scope=Scope.POLICY,
    audit="change the policy",
    etag=hash_policy,
    output=_format_policy,
)
def change_policy(
    hospital: Hospital,
    caller: Caller,
    changes: Annotated[
        dict[str, Any], Field(examples=[{"min_records": 50}]), InBody("The new values.", read=_read_changes)
    ],
) -> Policy:
    """Replace top-level fields of the policy with those of a JSON object. This affects running work too."""
    return hospital.change_policy(changes, caller.expected_etags)


def _format_egress(result: ListPage[egress.EgressRow]) -> str:
    head = max(result.items, key=lambda row: row.number).hash if result.items else None
    lines = [*map(_format_egress_row, result.items), f"{len(result.items)} rows are intact, head hash {head}"]
    return "\n".join(lines)


def _format_egress_row(row: egress.EgressRow) -> str:
    entry = row.entry
    stamp = datetime.fromtimestamp(entry.time_unix_s, tz=UTC).strftime("%Y-%m-%d %H:%M:%S")
    prefix = f"{row.number}  {stamp}  task {entry.task_digest[:10]}"
    if isinstance(entry, egress.TrainingEvent):
        work = f"started {entry.steps} training steps" if entry.steps else "resumed earlier training"
        return f"{prefix}  {work}"
    if isinstance(entry, egress.PrivacyEvent):
        total = entry.task_total
        return f"{prefix}  charged {entry.count} × {entry.use}: ε {total.epsilon:.2f} per {total.unit} so far"
    if isinstance(entry, egress.RetryEvent):
        return f"{prefix}  retried the work of charge {entry.charge}"
    if isinstance(entry, egress.UnmaskingEvent):
        return f"{prefix}  let the server unmask the sum of {', '.join(entry.cohort)}"
    payloads = ", ".join(f"{each.kind} of {each.size_bytes} bytes {each.digest}" for each in entry.payloads)
    return f"{prefix}  to {entry.recipient}: {payloads}{', with noise' if entry.charge else ''}"


@Operation(
    route="GET /v1/egress", command="egress", scope=Scope.READ, for_reviewers=True, output=_format_egress
)
def list_egress(
    hospital: Hospital, caller: Caller, newest_first: Annotated[bool, InUrl("Reverse the order.")] = False
) -> ListPage[egress.EgressRow]:
    """List the size and digest of everything that left the hospital.

    It fails if rows of that log were edited, deleted, inserted or reordered.
    """
    with egress.lock_egress_log(hospital.settings.state_folder) as log:
        if newest_first:
            return caller.paging.by_key(log.rows, lambda row: MAX_SAFE_INTEGER - row.number, int)
        return caller.paging.by_position(log.rows)


def _format_budget(result: BudgetReport) -> str:
    return "\n".join(_describe_budget(result))


def _describe_budget(report: BudgetReport) -> Iterator[str]:
    if report.needs_recovery:
        yield "These values lack the latest charges. Run `collegium hospital budget --recover`."
    if not report.tasks:
        yield "No privacy budget has been spent."
    for task in report.tasks:
        yield (
            f"task {task.digest}: ε {task.epsilon:.2f} of {task.max_epsilon:g} per {task.unit} "
            f"(δ {task.delta:g}); {task.steps_left} steps left"
        )
    if total := report.total:
        yield (
            f"highest total: ε {total.epsilon:.2f} of {total.max_epsilon:g} per {total.unit} "
            f"(δ {total.delta:g})"
        )
    if report.unprotected_releases:
        yield f"No ε covers the {report.unprotected_releases} results that other tasks sent without noise."


@Operation(
    route="GET /v1/privacy", command="budget", scope=Scope.READ, for_reviewers=True, output=_format_budget
)
def get_privacy_budget(hospital: Hospital) -> BudgetReport:
    """Show the ε spent by each task and the highest total of any patient, with their limits."""
    return hospital.read_privacy_budget()


@Operation(route=None, command="budget --recover", audit="recover the privacy budget", output=_format_budget)
def recover_privacy_budget(
    hospital: Hospital,
    old_state: Annotated[
        Path | None, LocalOnly("The replaced machine's state folder, readable by the site's user.")
    ] = None,
    assume_spent: Annotated[
        bool, LocalOnly("Otherwise: charge each approved task its whole budget.")
    ] = False,
    later_tasks: Annotated[
        list[TaskSpec] | None,
        LocalOnly(
            "With --assume-spent: a task.json that began after the backup. Repeatable.",
            flag="--spec",
            read=read_spec,
            is_repeatable=True,
        ),
    ] = None,
) -> BudgetReport:
    """Bring the privacy budget up to date after a restore, so that private tasks can run again.

    With --assume-spent, it also replaces an egress log that is damaged or was rolled back.
    """
    if assume_spent == (old_state is not None) or (later_tasks and old_state):
        raise bad_input("pass either --old-state, or --assume-spent with any --spec")
    hospital.recover_privacy_budget(old_state, later_tasks or ())
    return hospital.read_privacy_budget()


def _renew_key(file: Path, invite: HospitalInvite, progress: Callable[[str], None]) -> dict[str, str]:
    return {"key_fingerprint": redeem_invite(file, invite, progress).read_key_fingerprint()}


@Operation(
    route="POST /v1/certificate",
    command="renew",
    scope=Scope.OPERATE,
    audit="renew the key",
    audit_result=dict,
    output="the network has certified the new key {result[key_fingerprint]}",
)
def renew_certificate(
    caller: Caller, invite: Annotated[IncomingFile, Upload("A new invite from your network.")]
) -> Deferred[dict[str, str]]:
    """Create a new key, and have the network certify it for 360 days. That revokes the old key.

    The site connects with the new key, without a restart.
    """
    parsed = HospitalInvite.parse(read_text(invite.save(MAX_BYTES)))
    return Deferred(partial(_renew_key, caller.settings_file, parsed))
