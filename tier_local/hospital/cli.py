"""``collegium hospital``: set up and run a hospital's site. Only what cannot be a route is written here."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from collegium.common.cli.output import (
    CommandGroup,
    CommandResult,
    bad_input,
    exit_on_error,
    print_status,
)
from collegium.common.http.proxies import apply_proxy_settings
from collegium.common.machine.commands import (
    ConfigOption,
    grant_read_access,
    option_or_prompt,
    owner_name,
    run_as_owner,
)
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.installation import Installation
from collegium.common.machine.maintenance_cli import InitOptions, build_maintenance_app
from collegium.common.machine.operations import tokens
from collegium.common.machine.operations.commands import add_commands
from collegium.common.machine.services import audit_start
from collegium.common.system.privileges import find_owner, require_root_only
from collegium.common.system.processes import die_with_parent
from collegium.common.system.text_file import read_text
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.leakage import audit_leakage
from tier_local.hospital.operations import OPERATIONS
from tier_local.hospital.service import run_site, supervise_services
from tier_local.hospital.units import render_hospital_units
from tier_local.learning.data.records import RECORD_FILES
from tier_local.learning.data.rejected import REJECTED_FILE
from tier_local.learning.models.model_cache import add_by_name
from tier_local.nvflare.provisioning import hospital as hospitals
from tier_local.nvflare.provisioning.invites import HospitalInvite

app = CommandGroup(translate_errors, help="Set up, check and run a hospital's site.")
_SUMMARIES = {
    "status": "Show the site's state, or its log.",
    "policy": "Show or change the policy.",
    "budget": "Show the privacy budget, or recover it after a restore.",
    "plugin": "List, approve and revoke the code that tasks bring.",
    "dataset": "List, check, register and delete data sets.",
    "waive": "Waive differential privacy for a data set, or require it again.",
    "fetch-model": "Download or copy a base model.",
    "model": "Show, compare, recalibrate and export a task's models.",
    "token": tokens.SUMMARY,
}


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
    from collegium.common.machine.api.store import ApiStore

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
    with installation.set_up(has_invite=invited is not None):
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
        # Only to the folder given on the command line: the site's user can edit hospital.toml.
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
            "Compare these with your network's `collegium node hospital`, by telephone:",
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
def start(
    only: Annotated[HospitalPart | None, typer.Option(help="Run only this part.")] = None,
    config: ConfigOption = None,
    parent: Annotated[int | None, typer.Option(hidden=True, help="Exit when this process exits.")] = None,
) -> None:
    """Run the site and its REST API until stopped."""
    with exit_on_error(translate_errors):
        hospital = Hospital.open(config)
        if parent is not None:
            die_with_parent(parent)
        if only is not HospitalPart.SITE:
            audit_start("hospital", hospital.file)
        if only is not HospitalPart.SITE and hospital.settings.api is not None:
            raise typer.Exit(supervise_services(hospital, with_site=only is None))
        if only is HospitalPart.API:
            raise bad_input(f"{hospital.file} does not set `api`")
        run_site(hospital)


def _read_invite(file: Path) -> HospitalInvite:
    # A path from a prompt lacks the check that options get.
    require_root_only(file)
    return HospitalInvite.parse(read_text(file))


add_commands(app, "hospital", OPERATIONS, Hospital.load, _SUMMARIES)
app.result_command("leakage")(audit_leakage)
app.add_typer(build_maintenance_app("hospital", "tier_local.hospital.maintenance"))
