"""``collegium hospital``: set up, check and run a hospital's site, and approve tasks."""

import os
import shlex
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import JsonOption, exit_with_checks, print_result

if TYPE_CHECKING:
    from contracts.task import TaskSpec
    from tier_local.policy.consent import RecordUse
    from tier_local.policy.schema import Policy
    from tier_local.provisioning.hospital import HospitalSettings

app = typer.Typer(help="Set up, check and run a hospital's site.", add_completion=False, no_args_is_help=True)

ConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--config",
        envvar="COLLEGIUM_CONFIG",
        readable=False,
        help="Path of hospital.toml, if not the default.",
    ),
]
TaskOption = Annotated[
    Path | None, typer.Option(help="A task.json. Default: the task that the network offered last.")
]


@app.command()
def init(
    name: Annotated[str | None, typer.Option(help="The hospital's name, as its network lists it.")] = None,
    network: Annotated[str | None, typer.Option(help="The network's name.")] = None,
    ca_fingerprint: Annotated[
        str | None, typer.Option(help="Fingerprint of the network's CA, obtained by telephone.")
    ] = None,
    data_folder: Annotated[
        Path | None, typer.Option(readable=False, help="Folder with train.jsonl and heldout.jsonl.")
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
    folder: Annotated[
        Path | None, typer.Option(readable=False, help="Folder for all files, if not the default.")
    ] = None,
    user: Annotated[str | None, typer.Option(help="The site's system user (as root, with --folder).")] = None,
    as_json: JsonOption = False,
) -> None:
    """Set up a site: hospital.toml, a policy, a key and a certificate request. Existing files are kept."""
    from collegium.system.privileges import find_owner, resolve_folder
    from collegium.system.settings_file import CONFIG_VARIABLE, default_folder
    from deploy.network import units
    from deploy.network.machine import (
        exit_on_error,
        grant_read_access,
        make_folder,
        option_or_prompt,
        owner_name,
        run_as_owner,
    )
    from deploy.system import SYSTEM_UNIT_FOLDER
    from tier_local.provisioning import hospital as hospitals
    from tier_local.provisioning.provision import read_request
    from tier_local.training.model_cache import add_by_name
    from tier_local.training.records import HELDOUT_FILE, TRAINING_FILE

    is_system_install = folder is None and os.geteuid() == 0
    with exit_on_error(as_json):
        home = resolve_folder(folder or default_folder("hospital"))
        file = home / hospitals.SETTINGS_FILE
        # Not resolved: whoever controls a symlink in the path must not choose what root opens to the site.
        text, records = None, data_folder and data_folder.absolute()
        if not file.exists():
            records = Path(
                option_or_prompt(data_folder, "--data-folder", "the folder with the records")
            ).absolute()
            real = records.resolve()
            text = hospitals.render_settings(
                {
                    "name": option_or_prompt(name, "--name", "the hospital's name, as its network lists it"),
                    "network": option_or_prompt(network, "--network", "the network's name"),
                    "ca_fingerprint": option_or_prompt(
                        ca_fingerprint, "--ca-fingerprint", "the fingerprint of the network's CA"
                    ),
                    # Store paths inside the site's folder as relative, so that the folder can be moved.
                    "data_folder": real.relative_to(home) if real.is_relative_to(home) else real,
                    "model_cache": model_cache and model_cache.resolve(),
                    "threads": threads or min(256, len(os.sched_getaffinity(0))),
                    "device": device,
                }
            )
        make_folder(home, user or ("collegium-hospital" if is_system_install else None))
        hospital = run_as_owner(home, hospitals.HospitalSettings, lambda: hospitals.init_hospital(file, text))
        texts = units.render_hospital_units(file, hospital)
        if is_system_install:
            units.write_units(texts, SYSTEM_UNIT_FOLDER)
        else:
            run_as_owner(home, type(None), lambda: units.write_units(texts, home / "systemd"))
        key = run_as_owner(home, str, lambda: read_request(hospital.request_file).public_key_sha256)
        # Grant access only to the folder given on the command line: the site's user can edit hospital.toml.
        is_access_granted = (
            records is not None
            and records.is_dir()
            and find_owner(home) is not None
            and grant_read_access(owner_name(home), records, (TRAINING_FILE, HELDOUT_FILE))
        )
        if model is not None:
            typer.echo(f"fetching {model} …", err=True)
            wanted = str(Path(model).resolve()) if Path(model).is_dir() else model
            run_as_owner(home, str, lambda: add_by_name(wanted, hospital.model_cache))
    lines = [
        f"{hospital.name} is in {home}, with its settings in {file.name}" + ("." if text else " unchanged."),
        *(
            [f"The user {owner_name(home)} may now read the two files in {records} (through an ACL)."]
            * is_access_granted
        ),
        f"Read its policy, {hospital.policy_file}. The initial policy permits no task until you approve it.",
        'With "tasks": "any", the network\'s server could run any task, even one that extracts records.',
        "",
        "Next:",
        *([] if folder is None else [f"  export {CONFIG_VARIABLE}={shlex.quote(str(file))}"]),
        *([] if hospital.has_kit else _request_instructions(hospital, file, key)),
        "  systemctl enable --now collegium-hospital    # without systemd: collegium hospital start"
        if is_system_install
        else f"  collegium hospital start    # a unit for systemd is in {home / 'systemd'}",
        "  collegium hospital doctor",
        "  collegium hospital approve    # when your network has offered a task",
    ]
    data = {"config": str(file), "policy": str(hospital.policy_file), **_request_data(hospital, file, key)}
    print_result(data, "\n".join(lines), as_json)


@app.command()
def doctor(task: TaskOption = None, config: ConfigOption = None, as_json: JsonOption = False) -> None:
    """Check policy, records, device, certificates, server and disk, and try one training step of a task."""
    from deploy.network.machine import exit_on_error
    from tier_local.runners.hospital_checks import hospital_checks

    with exit_on_error(as_json):
        found = hospital_checks(*_load_hospital_and_task(config, task))
    exit_with_checks(found, as_json)


@app.command()
def start(config: ConfigOption = None) -> None:
    """Install the signed certificate if one has arrived, and run the site until it is stopped."""
    from deploy.network.machine import exit_on_error
    from tier_local.provisioning.hospital import prepare_kit
    from tier_local.runners.participant import LOG_FILE, serve

    with exit_on_error(as_json=False):
        hospital, file = _load_hospital(config)
        kit = prepare_kit(hospital, file)
        host, port = kit.server_address()
        typer.echo(f"{kit.name} connects to {host}:{port}; its log is {kit.folder / LOG_FILE}", err=True)
        serve(kit)


@app.command()
def approve(
    digest: Annotated[str | None, typer.Argument(help="SHA-256 digest of the task spec.")] = None,
    task: Annotated[Path | None, typer.Option(help="A task.json, instead of an offered task.")] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask; needs DIGEST or --task.")] = False,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show what a task does with your records and what it risks, and approve it if you agree.

    DIGEST is the SHA-256 of the task's spec. Without it, the newest pending task is shown.
    """
    from deploy.network.machine import MachineCommandError, exit_on_error
    from tier_local.policy.approval import approve_task
    from tier_local.policy.task_review import describe_task, find_risks
    from tier_local.runners.commands import read_spec

    with exit_on_error(as_json):
        digest = None if digest is None else _parse_digest(digest)
        if yes and digest is None and task is None:
            raise MachineCommandError(
                "--yes needs DIGEST or --task: otherwise the server would choose what you approve"
            )
        # Read the caller's file before root switches to the site's user.
        spec = None if task is None else read_spec(task)
        hospital, _ = _load_hospital(config)
        policy = _read_policy(hospital)
        spec = spec or _find_offer(hospital, digest, policy)
        if digest not in (None, spec.digest):
            raise MachineCommandError(
                f"{task} has the digest {spec.digest}, not {digest}: ask the task's author"
            )
        risks = find_risks(spec, policy)
        warnings = [f"WARNING ({risk.code}): {risk.message}" for risk in risks]
        typer.echo("\n".join([*describe_task(spec), "", *warnings]), err=True)
        if not (yes or policy.approves(spec.digest)):
            typer.echo("Compare the digest with the one that the consortium's council signed.", err=True)
            typer.echo(
                f"Type yes to let {spec.name} use the records of {hospital.name}: ", nl=False, err=True
            )
            if sys.stdin.readline().strip().lower() != "yes":
                raise MachineCommandError("nothing was approved; scripts can pass --yes", ExitCode.REFUSED)
        approve_task(hospital.policy_file, spec.digest)
        if policy.tasks == "any":
            message = f'{hospital.policy_file} says "tasks": "any", so every task is permitted already.'
        else:
            message = f"{spec.name} is approved: {spec.digest}.{_restart_hint(hospital)}"
    data = {"name": spec.name, "digest": spec.digest, "warnings": [asdict(risk) for risk in risks]}
    print_result(data, message, as_json)


@app.command()
def revoke(
    digest: Annotated[str, typer.Argument(help="SHA-256 digest of the task spec.")],
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Revoke the approval of a task. Work on it stops, even in the middle of a round.

    DIGEST is the SHA-256 of the task's spec, as listed by `collegium hospital tasks`.
    """
    from deploy.network.machine import exit_on_error
    from tier_local.job.checkpoints import delete_checkpoints
    from tier_local.policy.approval import revoke_task

    with exit_on_error(as_json):
        digest = _parse_digest(digest)
        hospital, _ = _load_hospital(config)
        _read_policy(hospital)
        revoke_task(hospital.policy_file, digest)
        delete_checkpoints(hospital.state_folder, digest)
        message = f"{digest} is no longer approved.{_restart_hint(hospital)}"
    print_result({"digest": digest}, message, as_json)


@app.command()
def tasks(config: ConfigOption = None, as_json: JsonOption = False) -> None:
    """List the tasks that the network offered, newest first, and those that you approved."""
    from deploy.network.machine import exit_on_error
    from tier_local.policy.approval import list_offered_tasks
    from tier_local.policy.description import ANY_TASK_WARNING

    with exit_on_error(as_json):
        hospital, _ = _load_hospital(config)
        policy = _read_policy(hospital)
        names = {spec.digest: spec.name for spec in list_offered_tasks(hospital.state_folder)}
    is_any = policy.tasks == "any"
    rows = [
        {
            "digest": each,
            "name": names.get(each),
            "status": "approved" if policy.approves(each) else "pending",
        }
        for each in dict.fromkeys([*names, *(() if is_any else policy.tasks)])
    ]
    lines = [f"{row['status']:<8}  {row['digest']}  {row['name'] or ''}".rstrip() for row in rows]
    if is_any:
        lines.append(f"The policy's tasks: {ANY_TASK_WARNING}.")
    print_result(
        {"tasks": rows, "any": is_any}, "\n".join(lines) or "No task was offered or approved.", as_json
    )


@app.command("fetch-model")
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
    task: TaskOption = None,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Download or copy a task's base model, and verify its digest."""
    from deploy.network.machine import MachineCommandError, exit_on_error
    from tier_local.provisioning.hospital import fetch_base_model

    with exit_on_error(as_json):
        hospital, _, spec = _load_hospital_and_task(config, task)
        if spec is None:
            raise MachineCommandError("the network has not offered a task yet: give one with --task")
        # The server chose this spec, and with it what would be downloaded.
        if task is None and not _read_policy(hospital).approves(spec.digest):
            raise MachineCommandError(
                f"the task {spec.name} is not approved: run `collegium hospital approve {spec.digest}` first",
                ExitCode.REFUSED,
            )
        typer.echo(f"fetching {spec.base_model.source} …", err=True)
        folder = fetch_base_model(hospital, spec.base_model, path)
    print_result({"folder": str(folder)}, f"the base model is in {folder}; no restart is needed", as_json)


@app.command()
def renew(config: ConfigOption = None, as_json: JsonOption = False) -> None:
    """Create a new key and certificate request. The old key stays in use until the request is signed."""
    from deploy.network.machine import exit_on_error
    from tier_local.provisioning.hospital import create_signing_request
    from tier_local.provisioning.provision import read_request

    with exit_on_error(as_json):
        hospital, file = _load_hospital(config)
        create_signing_request(hospital)
        key = read_request(hospital.request_file).public_key_sha256
    lines = ["Next:", *_request_instructions(hospital, file, key), "  Restart the site."]
    print_result(_request_data(hospital, file, key), "\n".join(lines), as_json)


@app.command()
def withdraw(
    records: Annotated[
        Path | None, typer.Option(help="File with the records, one per line as in train.jsonl.")
    ] = None,
    line: Annotated[
        list[int] | None, typer.Option(min=1, help="Line number in train.jsonl. Repeatable.")
    ] = None,
    heldout_line: Annotated[
        list[int] | None, typer.Option(min=1, help="Line number in heldout.jsonl. Repeatable.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list the rounds that used them.")] = False,
    config: ConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Exclude records from future training and voting, and list the rounds that used them. Irreversible."""
    from deploy.network.machine import MachineCommandError, exit_on_error
    from tier_local.errors import PolicyRefusalError
    from tier_local.job.checkpoints import delete_checkpoints
    from tier_local.policy import consent
    from tier_local.training.records import HELDOUT_FILE, TRAINING_FILE, read_messages_by_line

    with exit_on_error(as_json):
        if not (records or line or heldout_line):
            raise MachineCommandError("select the records with --records, --line or --heldout-line")
        # Read the caller's file before root switches to the site's user.
        named = [] if records is None else list(read_messages_by_line(records).values())
        hospital, _ = _load_hospital(config)
        for name, numbers in ((TRAINING_FILE, line or []), (HELDOUT_FILE, heldout_line or [])):
            by_line = read_messages_by_line(hospital.data_folder / name) if numbers else {}
            if missing := set(numbers) - by_line.keys():
                raise MachineCommandError(
                    f"{hospital.data_folder / name} has no record in line {min(missing)}"
                )
            named += [by_line[number] for number in numbers]
        try:
            with consent.open_ledger(hospital.state_folder) as book:
                hashes = book.hash_records(named)
                if not dry_run:
                    book.withdraw(hashes, int(time.time()))
                found = book.find_uses(hashes)
        except PolicyRefusalError as error:
            raise MachineCommandError(error.detail, ExitCode.FAILED) from error
        if not dry_run:
            delete_checkpoints(hospital.state_folder)
    unused = len(hashes.difference(*(each.hashes for each in found)))
    commands = [
        f"collegium node withdraw --task {each.round_info.task_digest} "
        f"--round {each.round_info.parent_digest} --records {len(each.hashes)}"
        for each in consent.find_first_training_uses(found)
    ]
    data = {
        "records": len(hashes),
        "records_never_used": unused,
        "is_withdrawn": not dry_run,
        "rounds": [
            asdict(each.round_info) | {"records": len(each.hashes), "time_unix_s": each.time_unix_s}
            for each in found
        ],
        "network_commands": commands,
    }
    outcome = "nothing was changed" if dry_run else "this site no longer trains or votes on them"
    lines = [f"{len(hashes)} records; {outcome}.", *_describe_rounds(found, unused, commands)]
    print_result(data, "\n".join(lines), as_json)


def _describe_rounds(found: "Sequence[RecordUse]", unused: int, commands: Sequence[str]) -> Iterator[str]:
    from tier_local.job.exchange import JOB_KIND_LABELS

    for each in found:
        at, day = each.round_info, time.strftime("%Y-%m-%d", time.gmtime(each.time_unix_s))
        yield f"  {day}  {at.task_name}, round {at.round}: {len(each.hashes)} for {JOB_KIND_LABELS[at.use]}"
    if found:
        yield "A round counts every record that it could have sampled. Aborted rounds are not numbered."
    if unused:
        yield f"{unused} were not used in any round. Records are matched by their exact text."
    if commands:
        yield "Ask your network to run this; it contains no personal data:"
        yield from (f"  {command}" for command in commands)
    else:
        yield "None was trained on, so there is nothing to tell your network."


def _load_hospital(config: Path | None) -> "tuple[HospitalSettings, Path]":
    from collegium.system.privileges import become_owner
    from collegium.system.settings_file import find_settings
    from tier_local.provisioning.hospital import HospitalSettings

    file = find_settings("hospital", config)
    become_owner(file)
    return HospitalSettings.read(file), file


def _load_hospital_and_task(
    config: Path | None, task: Path | None
) -> "tuple[HospitalSettings, Path, TaskSpec | None]":
    from tier_local.policy.approval import list_offered_tasks
    from tier_local.runners.commands import read_spec

    # Read the caller's file before root switches to the site's user.
    spec = None if task is None else read_spec(task)
    hospital, file = _load_hospital(config)
    return hospital, file, spec or next(iter(list_offered_tasks(hospital.state_folder)), None)


def _parse_digest(text: str) -> str:
    """Normalize a typed digest; `sha256sum` prints one without the 0x."""
    from contracts.digests import is_digest
    from deploy.network.machine import MachineCommandError

    if not is_digest(digest := "0x" + text.lower().removeprefix("0x")):
        raise MachineCommandError(f"{text!r} is not a spec digest: give all 64 hex digits")
    return digest


def _read_policy(hospital: "HospitalSettings") -> "Policy":
    from deploy.network.machine import MachineCommandError
    from tier_local.errors import PolicyRefusalError
    from tier_local.policy.schema import read_policy

    try:
        return read_policy(hospital.policy_file)
    except PolicyRefusalError as error:
        raise MachineCommandError(error.detail) from error


def _find_offer(hospital: "HospitalSettings", digest: str | None, policy: "Policy") -> "TaskSpec":
    """Return the offered spec with this digest; without a digest, the newest one that is not approved."""
    from deploy.network.machine import MachineCommandError
    from tier_local.policy.approval import list_offered_tasks

    for spec in list_offered_tasks(hospital.state_folder):
        if spec.digest == digest or (digest is None and not policy.approves(spec.digest)):
            return spec
    what = "no task that is pending approval" if digest is None else f"no task with the digest {digest}"
    raise MachineCommandError(
        f"the network has offered {what}: see `collegium hospital tasks`, ask the network to run "
        "`collegium node approve`, or name a task.json with --task"
    )


def _restart_hint(hospital: "HospitalSettings") -> str:
    from tier_local.runners.sandbox_profiles import has_dedicated_folder

    if has_dedicated_folder(hospital.site_file(), hospital.policy_file):
        return ""
    return (
        " The policy shares its folder with other files, so restart the site: until then it refuses all work."
    )


def _request_instructions(hospital: "HospitalSettings", file: Path, key: str) -> list[str]:
    return [
        f"  Send {hospital.request_file} to your network; it is not secret.",
        f"  Tell the network by telephone the fingerprint of your key: {key}",
        f"  Put the signed file that it returns at {hospital.signed_file(file)}",
    ]


def _request_data(hospital: "HospitalSettings", file: Path, key: str) -> dict[str, str]:
    return {
        "request": str(hospital.request_file),
        "fingerprint": key,
        "signed_file": str(hospital.signed_file(file)),
    }
