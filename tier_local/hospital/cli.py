"""``collegium hospital``: set up, check and run a hospital's site, and approve tasks."""

import json
import shlex
import sys
import time
from collections.abc import Iterator
from contextlib import nullcontext
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO

import click
import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import (
    CommandError,
    CommandGroup,
    CommandResult,
    JsonOption,
    NotifyOption,
    bad_input,
    exit_on_error,
    exit_with_checks,
    print_status,
)
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.maintenance_cli import InitOptions, build_maintenance_app
from collegium.common.machine.token_cli import ConfigOption, audit_command, build_token_app
from tier_local.common.files import DEFAULT_CACHE, USER_CACHE

if TYPE_CHECKING:
    from contracts.task import TaskSpec
    from tier_local.hospital.operations import Hospital, Withdrawal
    from tier_local.nvflare.provisioning.hospital import HospitalSettings
    from tier_local.nvflare.provisioning.invites import HospitalInvite

app = CommandGroup(translate_errors, help="Set up, check and run a hospital's site.")
app.add_typer(build_token_app("hospital"), name="token")
app.add_typer(build_maintenance_app("hospital", "tier_local.hospital.maintenance"))
plugin_app = app.add_group("plugin", "Approve, list and revoke the code that tasks bring.")

_MAX_OPT_OUT_BYTES = 256 << 20
SpecOption = Annotated[
    Path | None,
    typer.Option("--spec", help="A task.json, or an offered task's digest. Default: the newest open task."),
]
DigestArgument = Annotated[str, typer.Argument(help="SHA-256 digest of the task spec.")]


def _open_settings_file(config: ConfigOption = None) -> Path:
    """Switch from root to the site's user for good, and return the path of the settings."""
    from collegium.common.system.privileges import become_owner
    from collegium.common.system.settings_file import find_settings

    become_owner(file := find_settings("hospital", config))
    return file


def open_hospital(config: ConfigOption = None) -> "Hospital":
    """Switch from root to the site's user for good, and load the hospital."""
    from tier_local.hospital.operations import Hospital

    return Hospital.load(_open_settings_file(config))


HospitalDep = Annotated["Hospital", open_hospital]
"""Injects the hospital. A command that reads the caller's files calls `open_hospital` after that instead."""


class HospitalPart(StrEnum):
    """A service that `collegium hospital start` can run."""

    SITE = "site"
    API = "api"


@app.result_command("init")
def init(
    invite: Annotated[Path | None, typer.Option(help="Invite file from your network.")] = None,
    data_folder: Annotated[
        Path | None,
        typer.Option(
            "--data",
            readable=False,
            help="Folder with train.jsonl, heldout.jsonl and test.jsonl. Default: the site's own.",
        ),
    ] = None,
    model: Annotated[str | None, typer.Option(help="Base model to fetch now: hub:NAME or a folder.")] = None,
    model_cache: Annotated[
        Path | None, typer.Option(readable=False, help="Existing folder of base models.")
    ] = None,
    threads: Annotated[
        int | None, typer.Option(min=1, max=256, help="CPU threads. Default: one per core.")
    ] = None,
    device: Annotated[
        str | None, typer.Option(help="cpu, cuda or cuda:N. Default: auto, a GPU if there is one.")
    ] = None,
    *,
    shared: Annotated[InitOptions, InitOptions],
) -> CommandResult:
    """Set up a site: hospital.toml, a policy, a key and its certificate. Existing files are kept."""
    from collegium.common.http.proxies import apply_proxy_settings
    from collegium.common.machine.api.store import ApiStore
    from collegium.common.machine.commands import (
        grant_read_access,
        make_folder,
        option_or_prompt,
        owner_name,
        run_as_owner,
    )
    from collegium.common.machine.installation import Installation
    from collegium.common.system.privileges import find_owner
    from tier_local.hospital.units import render_hospital_units
    from tier_local.learning.data.records import RECORD_FILES
    from tier_local.learning.data.rejected import REJECTED_FILE
    from tier_local.learning.models.model_cache import add_by_name
    from tier_local.nvflare.provisioning import hospital as hospitals

    installation = Installation("hospital", shared)
    home, file = installation.home, installation.file
    # Not resolved: whoever controls a symlink in the path must not choose what root opens to the site.
    text, records = None, data_folder and data_folder.absolute()
    if invite is None and installation.is_new:
        invite = Path(option_or_prompt(None, "--invite", "the invite file from your network"))
    invited = None if invite is None else _read_invite(invite)
    if invited is not None and installation.is_new:
        real = (records or home / "records").resolve()
        text = hospitals.render_settings(
            {
                "name": invited.name,
                "network": invited.network,
                "ca_fingerprint": invited.ca_fingerprint,
                # Store paths inside the site's folder as relative, so that the folder can be moved.
                "data_folder": real.relative_to(home) if real.is_relative_to(home) else real,
                "model_cache": model_cache and model_cache.resolve(),
                "threads": threads or hospitals.count_default_threads(),
                "device": device,
                **installation.build_settings(),
            }
        )
    make_folder(home, installation.user)
    hospital = run_as_owner(home, hospitals.HospitalSettings, lambda: hospitals.init_hospital(file, text))
    if text is None:
        installation.require_unchanged(
            hospital.proxy_url,
            hospital.api,
            data=(records and records.resolve(), hospital.data_folder.resolve()),
            model_cache=(model_cache and model_cache.resolve(), hospital.model_cache.resolve()),
            threads=(threads, hospital.threads),
            device=(device, hospital.device),
        )
    if hospital.api is not None:
        run_as_owner(home, type(None), lambda: ApiStore(file).create_first_token())
    if invited is not None:
        run_as_owner(home, str, lambda: hospitals.redeem_invite(file, invited, print_status).name)
    key = run_as_owner(home, str, hospital.read_request_fingerprint)
    # Grant access only to the folder given on the command line: the site's user can edit hospital.toml.
    is_access_granted = (
        records is not None
        and records.is_dir()
        and find_owner(home) is not None
        and grant_read_access(owner_name(home), records, (*RECORD_FILES, REJECTED_FILE))
    )
    if model is not None:
        typer.echo(f"fetching {model} …", err=True)
        apply_proxy_settings(hospital.proxy_url, hospital.no_proxy)
        wanted = str(Path(model).resolve()) if Path(model).is_dir() else model
        run_as_owner(home, str, lambda: add_by_name(wanted, hospital.model_cache))
    lines = installation.finish(render_hospital_units(file, hospital), hospital.proxy_url, hospital.api)
    if is_access_granted:
        lines.append(f"The user {owner_name(home)} may now read the records in {records} (through an ACL).")
    if invited is not None:
        lines += [
            "Compare these with your network's `collegium node hospital list`, by telephone:",
            f"  your key  {key}",
            f"  its CA    {invited.ca_fingerprint}",
        ]
    request = [] if hospital.has_kit else ["  collegium hospital init --invite FILE"]
    lines += [
        f"Read its policy, {hospital.policy_file}. The site works only on tasks that you have approved,",
        "and requires differential privacy for every data set for which you have not waived it.",
        *installation.describe_next_steps(*request),
        "  collegium hospital approve --dataset NAME    # when your network has offered a task",
    ]
    data = {"config": str(file), "policy": str(hospital.policy_file), "key_fingerprint": key}
    return CommandResult(data, "\n".join(lines))


@app.command()
def doctor(
    spec_file: SpecOption = None,
    notify: NotifyOption = False,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check policy, records, device, certificates, server and disk, and try a task on its longest records."""
    with exit_on_error(translate_errors, as_json):
        spec = read_spec_option(spec_file, config)
        hospital = open_hospital(config)
        found = hospital.run_doctor(spec or _find_current_task(hospital))
    if notify:
        from collegium.common.notifications.destinations import send_test

        found += send_test(hospital.settings.notify, f"hospital {hospital.settings.name}")
    exit_with_checks(found, as_json)


@app.command()
def start(
    only: Annotated[HospitalPart | None, typer.Option(help="Run only this part.")] = None,
    config: ConfigOption = None,
    parent: Annotated[int | None, typer.Option(hidden=True, help="Exit when this process exits.")] = None,
) -> None:
    """Run the site and its REST API until stopped."""
    from collegium.common.system.processes import die_with_parent
    from tier_local.hospital.service import run_site, supervise_services

    with exit_on_error(translate_errors):
        hospital = open_hospital(config)
        if parent is not None:
            die_with_parent(parent)
        if only is not HospitalPart.SITE and hospital.settings.api is not None:
            raise typer.Exit(supervise_services(hospital, with_site=only is None))
        if only is HospitalPart.API:
            raise bad_input(f"{hospital.file} does not set `api`")
        run_site(hospital)


@app.result_command("status")
def status(hospital: HospitalDep) -> CommandResult:
    """Show whether the site can work, its connection, and the progress of its latest job."""
    from contracts.sanitize import sanitize_line

    found = hospital.read_status()
    state = ", ".join(found.problems).replace("_", " ") or "ready"
    lines = [f"{found.name} in {found.network}, version {found.version}: {state}"]
    if found.connection.detail:
        lines.append(sanitize_line(found.connection.detail))
    if progress := found.progress:
        lines.append(f"latest job: {progress.stage}, {progress.done} of {progress.total} {progress.unit}")
    if found.needs_restart:
        lines.append(f"restart the site to apply the changes in {hospital.file}")
    return CommandResult(found.model_dump(mode="json"), "\n".join(lines))


@app.result_command("pause")
def pause(config: ConfigOption = None) -> CommandResult:
    """Stop all work, even in the middle of a round, until `resume`."""
    from tier_local.hospital.pause import pause_site

    pause_site(file := _open_settings_file(config))
    try:
        audit_command(file, "pause")
    except Exception as error:  # whatever is wrong with the log, the pause has succeeded
        print_status(f"the site is paused, but the audit log lacks that: {error}")
    return CommandResult({"is_paused": True}, "the site refuses all work")


@app.result_command("resume")
def resume(hospital: HospitalDep) -> CommandResult:
    """Allow work again after `pause`."""
    from tier_local.hospital.pause import resume_site

    resume_site(hospital.file)
    audit_command(hospital.file, "resume")
    return CommandResult({"is_paused": False}, "the site accepts work on approved tasks")


@app.result_command("approve")
def approve(
    digest: Annotated[str | None, typer.Argument(help="SHA-256 digest of the task spec.")] = None,
    spec_file: Annotated[
        Path | None, typer.Option("--spec", help="A task.json, instead of an offered task.")
    ] = None,
    *,
    dataset: Annotated[
        str,
        typer.Option(help="The data set, new or existing, that the task gets; `default` is the data folder."),
    ],
    use: Annotated[
        list[str] | None,
        typer.Option(
            help="train, evaluate or statistics. Repeatable. `statistics` includes validation. "
            "Default: all; for a feasibility request, statistics."
        ),
    ] = None,
    rounds: Annotated[
        int | None, typer.Option(help="The rounds in the task's terms. Default: as in its spec, or else 5.")
    ] = None,
    days: Annotated[int | None, typer.Option(help="Days until the approval expires. Default: 90.")] = None,
    accept_weights: Annotated[
        list[str] | None,
        typer.Option(help="base-model or initial-adapter: trust these weights of the author. Repeatable."),
    ] = None,
    initial_adapter: Annotated[
        Path | None, typer.Option(help="The task's adapter.safetensors, to compare it up to rounding.")
    ] = None,
    records: Annotated[
        Path | None,
        typer.Option(
            dir_okay=False,
            help="Also register this file as the new data set, and download an accepted base model.",
        ),
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask; needs DIGEST or --spec.")] = False,
    config: ConfigOption = None,
) -> CommandResult:
    """Show what a task does with your records and what it risks, and approve it if you agree.

    DIGEST is the SHA-256 of the task's spec. Default: the one task that awaits a decision. Approving a task
    again replaces its approval. A task without differential privacy first needs `collegium hospital waive`.
    A base model needs --accept-weights, as does an initial adapter that differs from the recomputed one.
    """
    from tier_local.common.files import mmap_copy
    from tier_local.site.policy.description import summarize_grant
    from tier_local.site.weights import is_own_start

    spec = read_spec_option(spec_file, config)
    initial_file = None if initial_adapter is None else mmap_copy(initial_adapter)
    # Open the caller's file before root switches to the site's user.
    source = None if records is None else click.get_current_context().with_resource(records.open("rb"))
    hospital = open_hospital(config)
    if source and dataset in hospital.settings.find_datasets():
        # The site could start on the old records before the new ones replace them.
        message = f"{dataset} has records: omit --records, or replace them with `collegium hospital dataset`"
        raise bad_input(message, "dataset_exists")
    if source:
        hospital.require_own_data_folder()
    digest = None if digest is None else _parse_digest(digest)
    if yes and digest is None and spec_file is None:
        raise bad_input("--yes needs DIGEST or --spec: otherwise the server would choose what you approve")
    spec, settings = spec or hospital.find_offer(digest), hospital.settings
    if digest not in (None, spec.digest):
        raise bad_input(f"{spec_file} has the digest {spec.digest}, not {digest}: ask the task's author")
    grant = hospital.plan_grant(spec, dataset, rounds, use, days, accept_weights)
    initial = (
        None
        if initial_file is None
        else spec.manifest.decode(initial_file, digest=spec.initial_adapter_digest)
    )
    review = hospital.review_task(spec, grant)
    warnings = [f"WARNING ({risk.code}): {risk.message}" for risk in review.warnings]
    print_status("\n".join([*review.description, "", *warnings]))
    hospital.require_approvable(spec, grant, partial(is_own_start, initial=initial))
    if not yes:
        print_status("Compare the digest and the rounds with those that the consortium's council signed.")
        _confirm(f"let {review.name} use the data set {dataset} of {settings.name}", "--yes")
    if source and "base-model" in grant.outside_weights:
        hospital.fetch_model(spec, None, print_status)
    hospital.approve_task(spec, grant)
    audit_command(hospital.file, f"approve task {spec.digest}: {summarize_grant(grant)}")
    data = review.model_dump(include={"name", "warnings"}) | {
        "digest": spec.digest,
        "grant": grant.model_dump(),
    }
    text = f"{review.name} is approved: {spec.digest}.{_restart_hint(settings)}"
    if source is None:
        return CommandResult(data, text)
    registered = _register_new_dataset(hospital, spec, dataset, source)
    return CommandResult(data | {"records": registered.data}, f"{registered.text}\n{text}")


def _register_new_dataset(
    hospital: "Hospital", spec: "TaskSpec", name: str, source: BinaryIO
) -> CommandResult:
    from tier_local.hospital.datasets import Registration
    from tier_local.learning.tasks.check_report import format_check_report

    try:
        with translate_errors(), hospital.stage_file(source, Path(source.name).name) as copy:
            report = hospital.check_dataset(spec, copy, (), print_status, register=Registration(name))
    except CommandError as error:
        message = (
            f"{error}. The task is approved, but has no records: register them with "
            f"`collegium hospital dataset FILE --register --dataset {name}`"
        )
        raise CommandError(message, code=error.code, exit_code=error.exit_code) from error
    audit_command(hospital.file, f"register data set {name} for task {spec.digest}")
    return CommandResult(report, f"{format_check_report(report)}\nRegistered as the data set {name}.")


@app.result_command("waive")
def waive(
    dataset: Annotated[str, typer.Argument(help="The name of a data set, new or existing.")],
    hospital: HospitalDep,
    revoke: Annotated[bool, typer.Option("--revoke", help="End the waiver, even within a round.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask.")] = False,
) -> CommandResult:
    """Show who could learn what without differential privacy, and waive it for a data set if you agree."""
    protection = hospital.get_protection(dataset)
    if revoke:
        protection.revoke_waiver()
        audit_command(hospital.file, f"revoke the waiver for data set {dataset}")
        message = f"{dataset} requires differential privacy again."
    else:
        waiver = protection.describe_waiver()
        print_status("\n".join(waiver.disclosure))
        if not yes:
            _confirm(f"waive differential privacy for the patients in {dataset}", "--yes")
        protection.waive(waiver.disclosure_digest)
        audit_command(hospital.file, f"waive differential privacy for data set {dataset}")
        message = f"Differential privacy is waived for {dataset}."
    return CommandResult(
        protection.describe_waiver().model_dump(), message + _restart_hint(hospital.settings)
    )


@app.result_command("revoke")
def revoke(digest: DigestArgument, hospital: HospitalDep) -> CommandResult:
    """Revoke the approval of a task. Work on it stops, even in the middle of a round.

    DIGEST is the SHA-256 of the task's spec, as listed by `collegium hospital tasks`.
    """
    hospital.revoke_task(digest := _parse_digest(digest))
    audit_command(hospital.file, f"revoke task {digest}")
    message = f"{digest} is no longer approved.{_restart_hint(hospital.settings)}"
    return CommandResult({"digest": digest}, message)


@app.result_command("refuse")
def refuse(digest: DigestArgument, hospital: HospitalDep) -> CommandResult:
    """Refuse a task, which your network learns. Revokes its approval if it has one."""
    hospital.refuse_task(digest := _parse_digest(digest))
    audit_command(hospital.file, f"refuse task {digest}")
    return CommandResult({"digest": digest}, f"{digest} is refused.")


@app.result_command("tasks")
def tasks(hospital: HospitalDep) -> CommandResult:
    """List the offered and the approved tasks, newest first, with their state and for whom they wait."""
    found = hospital.list_tasks()
    text = "\n".join(each.describe() for each in found) or "No task was offered or approved."
    return CommandResult({"tasks": [each.model_dump() for each in found]}, text)


@app.result_command("fetch-model")
def fetch_model(
    path: Annotated[
        Path | None,
        typer.Option(
            "--path",
            resolve_path=True,
            readable=False,
            help="Your copy of the model, if the task names a folder.",
        ),
    ] = None,
    spec_file: SpecOption = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Download or copy a task's base model, and verify its digest."""
    spec = read_spec_option(spec_file, config)
    hospital = open_hospital(config)
    folder = hospital.fetch_model(spec or _find_latest_task(hospital), path, print_status)
    if folder is not None:
        audit_command(hospital.file, f"fetch model {folder.name}")
    text = f"the base model is in {folder}; no restart is needed" if folder else "the task has no base model"
    return CommandResult({"folder": folder and str(folder)}, text)


@app.result_command("dataset")
def dataset(
    file: Annotated[
        Path,
        typer.Argument(help="JSON, CSV, Excel, Parquet or Arrow; a Parquet or image folder; a .sql query."),
    ],
    register: Annotated[bool, typer.Option("--register", help="Replace the records of a data set.")] = False,
    name: Annotated[
        str | None,
        typer.Option("--dataset", help="That data set. Default: the one that --spec is approved for."),
    ] = None,
    one_row_per_person: Annotated[
        bool, typer.Option("--one-row-per-person", help="Declare that no person has several records.")
    ] = False,
    refresh: Annotated[
        bool,
        typer.Option("--refresh", help="Extend the data set's waiver and approvals to this later export."),
    ] = False,
    revoke_others: Annotated[
        bool,
        typer.Option("--revoke-others", help="End the data set's waiver, and its other tasks' approvals."),
    ] = False,
    column: Annotated[
        list[str] | None, typer.Option(metavar="ROLE=NAME", help="Assign a column by name. Repeatable.")
    ] = None,
    mapping: Annotated[
        Path | None,
        typer.Option(help="A TOML file that maps the data's names, units and spellings to the task's."),
    ] = None,
    spec_file: SpecOption = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Check a data file against a task, and optionally register it as a data set.

    With --dataset and without --spec, the task is the only one that is approved for that data set, or else
    the one that its records were registered for.
    """
    from tier_local.hospital.datasets import Registration
    from tier_local.learning.data.mapping import SiteMapping
    from tier_local.learning.tasks.check_report import format_check_report

    if not register and (one_row_per_person or revoke_others or refresh):
        raise bad_input("--one-row-per-person, --refresh and --revoke-others need --register")
    if register and name is None and spec_file is None:
        message = (
            "--register needs --dataset or --spec: otherwise the server would choose who gets the records"
        )
        raise bad_input(message, "no_dataset")
    choices = Registration(name, one_row_per_person, revoke_others, refresh) if register else None
    spec, own = read_spec_option(spec_file, config), SiteMapping.load(mapping)
    # Open the caller's file before root switches to the site's user, who must be able to read a folder.
    with nullcontext() if file.is_dir() else file.open("rb") as source:
        hospital = open_hospital(config)
        with hospital.stage_file(source, file.name) if source else nullcontext(file) as copy:
            spec = spec or (_find_latest_task(hospital) if name is None else hospital.find_dataset_task(name))
            report = hospital.check_dataset(
                spec, copy, column or (), print_status, register=choices, mapping=own
            )
    lines = [format_check_report(report)]
    if register:
        effects = [f"Revoked: {each}." for each in report["revoked"]]
        effects += [f"Extended to these records: {each}." for each in report["extended"]]
        lines += [f"Registered as the data set {report['dataset']}.", *effects]
        audit_command(
            hospital.file,
            " ".join([f"register data set {report['dataset']} for task {spec.digest}", *effects]),
        )
    return CommandResult(report, "\n".join(lines))


@app.result_command("datasets")
def datasets(
    hospital: HospitalDep,
    delete: Annotated[str | None, typer.Option(help="First delete this data set.")] = None,
    revoke_tasks: Annotated[
        bool, typer.Option("--revoke-tasks", help="Delete it even if that ends tasks' approvals.")
    ] = False,
) -> CommandResult:
    """List the registered data sets, their protection, and the approved tasks that use each."""
    from tier_local.site.policy.description import summarize_protection
    from tier_local.site.policy.schema import Dataset

    if revoke_tasks and delete is None:
        raise bad_input("--revoke-tasks needs --delete")
    if delete is not None:
        hospital.delete_dataset(delete, revoke_tasks=revoke_tasks)
        audit_command(hospital.file, f"delete data set {delete}")
    found, lines = hospital.list_datasets(), []
    for each in found:
        declared = Dataset(one_row_per_person=each.one_row_per_person, privacy_waived=each.privacy_waived)
        lines.append(
            f"{each.name}: {each.records} records of {each.patients or 'unnamed'} patients; "
            f"{summarize_protection(declared)}"
        )
        lines += (f"  {task}" for task in each.tasks)
    data = {"datasets": [each.model_dump() for each in found]}
    return CommandResult(data, "\n".join(lines) or "No data set is registered.")


@app.result_command("final-model")
def final_model(digest: DigestArgument, hospital: HospitalDep) -> CommandResult:
    """Show the digest of the final model that your network has delivered for a task."""
    found = hospital.describe_final_model(hospital.find_offer(_parse_digest(digest)))
    return CommandResult(
        found.model_dump(), f"the model {found.digest} has arrived; compare its digest with the chain's"
    )


@app.result_command("personalize")
def personalize(
    model: Annotated[
        str, typer.Argument(help="The task's digest, or a folder with task.json and adapter.safetensors.")
    ],
    digest: Annotated[
        str | None,
        typer.Option(help="The final model's digest on the chain. Default: trust your network's delivery."),
    ] = None,
    rounds: Annotated[
        int | None, typer.Option(min=1, help="The task's rounds. Default: as in its spec.")
    ] = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Fine-tune a task's final model on your records, and compare it with training alone. Nothing is sent."""
    from tier_local.common.files import mmap_copy, read_spec
    from tier_local.common.report import ADAPTER_FILE, SPEC_FILE

    shared: memoryview | None = None
    if model.startswith("0x") and "/" not in model:
        hospital = open_hospital(config)
        spec = hospital.find_offer(_parse_digest(model))
    else:
        # Read the caller's files before root switches to the site's user.
        spec, shared = read_spec(Path(model, SPEC_FILE)), mmap_copy(Path(model, ADAPTER_FILE))
        hospital = open_hospital(config)
    hospital.personalize(
        spec, shared, None if digest is None else _parse_digest(digest), rounds, print_status
    )
    audit_command(hospital.file, f"personalize the model of task {spec.digest}")
    return _describe_comparison(hospital, spec.digest)


@app.result_command("recalibrate")
def recalibrate(
    run: Annotated[Path, typer.Argument(help="The model's folder, with task.json and adapter.safetensors.")],
    data: Annotated[
        Path, typer.Argument(help="Records with outcomes, of patients who neither train nor test the model.")
    ],
    adapter: Annotated[str | None, typer.Option(help="Default: federated, or else personalized.")] = None,
    column: Annotated[list[str] | None, typer.Option(help="A column, as ROLE=NAME. Repeatable.")] = None,
    mapping: Annotated[Path | None, typer.Option(help="A file with your names, units and spellings.")] = None,
    model_cache: Annotated[
        Path, typer.Option(help="The folder of base models and plugins.", show_default=USER_CACHE)
    ] = DEFAULT_CACHE,
) -> CommandResult:
    """Fit a model's risks to your own patients, for `predict`, `evaluate` and `export`. Nothing is sent."""
    from tier_local.learning.data.layout import parse_assignments
    from tier_local.learning.run import Run

    columns = parse_assignments(column, "--column")
    fitted = Run.load(run, model_cache).recalibrate(data, columns=columns, mapping=mapping, adapter=adapter)
    if fitted is None:
        return CommandResult({"calibration": None}, "no correction: the risks fit within chance")
    return CommandResult(
        {"calibration": fitted.model_dump(mode="json")}, f"{fitted.describe()}; stored in {run}"
    )


@app.result_command("comparison")
def comparison(digest: DigestArgument, hospital: HospitalDep) -> CommandResult:
    """Show again how the models from `personalize` did on your test patients."""
    return _describe_comparison(hospital, _parse_digest(digest))


@app.result_command("renew")
def renew(
    invite: Annotated[Path, typer.Option(help="A new invite file from your network.")],
    config: ConfigOption = None,
) -> CommandResult:
    """Create a new key, and have the network certify it for 360 days. That revokes the old key."""
    from tier_local.nvflare.provisioning.hospital import redeem_invite

    # Read the caller's file before root switches to the site's user.
    invited, file = _read_invite(invite), _open_settings_file(config)
    key = redeem_invite(file, invited, print_status).read_key_fingerprint()
    audit_command(file, f"renew the key: {key}")
    return CommandResult({"key_fingerprint": key}, f"the network has certified the new key {key}")


@app.result_command("withdraw")
def withdraw(
    patients: Annotated[
        Path | None, typer.Option(help="File with one patient identifier per line, such as an opt-out list.")
    ] = None,
    records: Annotated[
        Path | None, typer.Option(help="File with the records, one per line as in train.jsonl.")
    ] = None,
    line: Annotated[
        list[int] | None, typer.Option(min=1, help="Line number in train.jsonl. Repeatable.")
    ] = None,
    heldout_line: Annotated[
        list[int] | None, typer.Option(min=1, help="Line number in heldout.jsonl. Repeatable.")
    ] = None,
    dataset: Annotated[
        str | None, typer.Option(help="The data set to which line numbers refer, if there are several.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list the rounds that used them.")] = False,
    config: ConfigOption = None,
) -> CommandResult:
    """Exclude records from future training and voting, and list the rounds that used them. Irreversible."""
    from collegium.common.system.text_file import read_text
    from tier_local.learning.data.records import read_records_by_line

    # Read the caller's file before root switches to the site's user.
    named = [] if records is None else list(read_records_by_line(records).values())
    rows = [] if patients is None else read_text(patients, _MAX_OPT_OUT_BYTES).splitlines()
    identifiers = [row for row in rows if row.strip()]
    hospital = open_hospital(config)
    withdrawal = hospital.withdraw(
        named,
        line or [],
        heldout_line or [],
        identifiers,
        dry_run=dry_run,
        dataset=dataset,
    )
    if not dry_run:
        audit_command(hospital.file, f"withdraw {withdrawal.records} records, {withdrawal.patients} patients")
    return CommandResult(withdrawal.model_dump(), "\n".join(_describe_withdrawal(withdrawal)))


@plugin_app.result_command("approve")
def approve_plugin(
    plugin: Annotated[str, typer.Argument(help="The digest of a plugin that came with a task, or a wheel.")],
    digest: Annotated[
        str | None, typer.Option(help="The digest that you have reviewed. Skips the question.")
    ] = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Show what a plugin contains and, if you agree, install it into an environment of its own."""
    from contracts.digests import is_digest
    from tier_local.learning.plugins.review import review_plugin
    from tier_local.learning.plugins.store import parse_wheel, read_wheel
    from tier_local.site.offers import get_plugin_file

    # Read the caller's file before root switches to the site's user.
    data = None if is_digest(plugin) else read_wheel(Path(plugin))
    hospital = open_hospital(config)
    wheel = plugin if data is not None else str(get_plugin_file(hospital.settings.state_folder, plugin))
    review = review_plugin(
        parse_wheel(data := hospital.read_offered_plugin(plugin) if data is None else data)
    )
    print_status(str(review))
    if digest is None:
        print_status(f"To read its source: collegium plugin inspect {shlex.quote(wheel)} --out FOLDER")
        _confirm(f"let {review.digest} run at {hospital.settings.name}", "--digest")
    approved = hospital.approve_plugin(
        review.digest if digest is None else _parse_digest(digest), data, print_status
    )
    audit_command(hospital.file, f"approve plugin {approved.digest}")
    problem = f", but {approved.problem}" if approved.problem else ""
    message = f"{review.name} is approved and installed{problem}.{_restart_hint(hospital.settings)}"
    return CommandResult(approved.model_dump(), message)


@plugin_app.result_command("list")
def list_plugins(hospital: HospitalDep) -> CommandResult:
    """List the approved plugins."""
    found = hospital.list_plugins()
    lines = ["  ".join(filter(None, [each.digest, each.name, each.problem])) for each in found]
    data = {"plugins": [each.model_dump() for each in found]}
    return CommandResult(data, "\n".join(lines) or "No plugin is approved.")


@plugin_app.result_command("revoke")
def revoke_plugin(
    digest: Annotated[str, typer.Argument(help="SHA-256 digest of the plugin.")], hospital: HospitalDep
) -> CommandResult:
    """Revoke a plugin's approval and uninstall it. Work with it stops, even in the middle of a round."""
    hospital.revoke_plugin(digest := _parse_digest(digest))
    audit_command(hospital.file, f"revoke plugin {digest}")
    message = f"{digest} is no longer approved.{_restart_hint(hospital.settings)}"
    return CommandResult({"digest": digest}, message)


def _describe_comparison(hospital: "Hospital", digest: str) -> CommandResult:
    found, folder = hospital.read_comparison(digest), hospital.find_results(digest)
    command = shlex.join(
        ["collegium", "export", str(folder), "OUT", f"--model-cache={hospital.settings.model_cache}"]
    )
    data = {"folder": str(folder), "comparison": json.loads(found.model_dump_json())}
    return CommandResult(
        data, f"{found}\n\nTo export the personalized model, run as the site's user: {command}"
    )


def _confirm(action: str, option: str) -> None:
    typer.echo(f"Type yes to {action}: ", nl=False, err=True)
    if sys.stdin.readline().strip().lower() != "yes":
        raise CommandError(f"nothing was changed; scripts can pass {option}", exit_code=ExitCode.REFUSED)


def _describe_withdrawal(withdrawal: "Withdrawal") -> Iterator[str]:
    from tier_local.exchange.messages import JOB_KIND_LABELS

    outcome = (
        "this site no longer trains or votes on them" if withdrawal.is_withdrawn else "nothing was changed"
    )
    yield f"{withdrawal.records} records; {outcome}."
    if withdrawal.patients:
        yield f"The withdrawal covers all records of {withdrawal.patients} patients, including future ones."
    if len(counts := withdrawal.records_by_dataset) > 1:
        yield "By data set: " + ", ".join(f"{name} {count}" for name, count in counts.items())
    for name in withdrawal.blocked_datasets:
        yield f"Warning: {name} names no patients. After a withdrawal, no task can use it until it does."
    if withdrawal.patients_not_found:
        yield f"Warning: the site knows no record of {withdrawal.patients_not_found} of the patients."
    if withdrawal.records_not_found:
        yield f"Warning: {withdrawal.records_not_found} of them match none of the site's current records."
    for each in withdrawal.rounds:
        day = time.strftime("%Y-%m-%d", time.gmtime(each.time_unix_s))
        work = JOB_KIND_LABELS.get(each.use, each.use)
        yield f"  {day}  {each.task_name}, round {each.round}: {each.records} for {work}"
    if withdrawal.rounds:
        yield "A round counts every record that it could have sampled. Aborted rounds are not numbered."
    for task in withdrawal.personalized_tasks:
        yield f"Your own models for {task} used them; `collegium hospital personalize` replaces those."
    if unused := withdrawal.records_never_used:
        yield f"{unused} were not used in any round. Records are matched by their exact text."
    if withdrawal.notices:
        yield "Ask your network to run this; it contains no personal data:"
        for notice in withdrawal.notices:
            first_use = f"--task {notice.task_digest} --round {notice.parent_digest}"
            yield f"  collegium node withdraw {first_use} --records {notice.records}"
    else:
        yield "None was trained on, so there is nothing to tell your network."


def read_spec_option(spec_file: Path | None, config: Path | None = None) -> "TaskSpec | None":
    """Read the caller's task file, or an offered task by digest. Call this before root switches users."""
    from collegium.common.machine.commands import run_as_owner
    from collegium.common.system.settings_file import find_settings
    from contracts.digests import is_digest
    from contracts.task import TaskSpec
    from tier_local.common.files import read_spec
    from tier_local.hospital.operations import Hospital

    if spec_file is None or not is_digest(digest := str(spec_file)):
        return None if spec_file is None else read_spec(spec_file)
    file = find_settings("hospital", config)
    return TaskSpec.parse(
        run_as_owner(file.parent, bytes, lambda: Hospital.load(file).find_offer(digest).canonical_bytes())
    )


def _find_current_task(hospital: "Hospital") -> "TaskSpec | None":
    """Return the newest open task that is approved but not ready, or else ready, or else undecided."""
    ranks = {"approved": 0, "ready": 1, "in_round": 1, "offered": 2}
    tasks = [each for each in hospital.list_tasks() if each.name is not None and each.state in ranks]
    return hospital.find_offer(min(tasks, key=lambda each: ranks[each.state]).spec_digest) if tasks else None


def _find_latest_task(hospital: "Hospital") -> "TaskSpec":
    """Return the current task, provided that it is approved."""
    if (spec := _find_current_task(hospital)) is None:
        raise bad_input("the network offers no open task: give one with --spec")
    hospital.require_approved(spec)
    return spec


def _parse_digest(text: str) -> str:
    """Normalize a typed digest; `sha256sum` prints one without the 0x."""
    from contracts.digests import is_digest

    if not is_digest(digest := "0x" + text.lower().removeprefix("0x")):
        raise bad_input(f"{text!r} is not a digest: give all 64 hex digits")
    return digest


def _restart_hint(hospital: "HospitalSettings") -> str:
    from tier_local.nvflare.runners.sandbox_profiles import has_dedicated_folder

    if has_dedicated_folder(hospital.site_file()):
        return ""
    return (
        " The policy shares its folder with other files, so restart the site: until then it refuses all work."
    )


def _read_invite(file: Path) -> "HospitalInvite":
    from collegium.common.system.privileges import require_root_only
    from collegium.common.system.text_file import read_text
    from tier_local.nvflare.provisioning.invites import HospitalInvite

    # A path from a prompt lacks the check that options get.
    require_root_only(file)
    return HospitalInvite.parse(read_text(file))
