"""``collegium hub``: set up, check, run, back up and upgrade the hub on this machine."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import typer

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
from collegium.common.machine.maintenance_cli import build_maintenance_app
from collegium.common.machine.services import mark_as_service
from collegium.common.system.privileges import acting_as
from deploy.hub.components import Component, exec_component, listen_addresses, supervise_components
from deploy.hub.errors import translate_errors
from deploy.hub.settings_file import choose_settings_file, require_settings_file
from deploy.hub.units import TARGET
from orchestrator.cli.inputs import read_deployment_file
from orchestrator.cli.projection import check_projection
from orchestrator.cli.server import (
    HubConfigOption,
    load_hub_settings,
    require_schema,
    serve_api,
)
from orchestrator.cli.system_users import find_service_user
from orchestrator.common.settings_file import DEFAULT_FILE
from orchestrator.settings import Settings

app = CommandGroup(
    translate_errors, help="Set up and operate the hub on this machine (docs/how-to/deploy-hub.md)."
)

_GAS_TIMEOUT_S = 3600
_HUB_PANEL, _CONTRACTS_PANEL = "Settings of a new hub", "Contracts"


def _hub_option(help: str, envvar: str | None = None) -> object:
    return typer.Option(help=help, envvar=envvar, rich_help_panel=_HUB_PANEL)


def _contract_option(help: str, minimum: int | None = None, maximum: int | None = None) -> object:
    return typer.Option(help=help, min=minimum, max=maximum, rich_help_panel=_CONTRACTS_PANEL)


@app.result_command("init")
def init(
    public_url: Annotated[
        str | None, _hub_option("Public HTTPS URL of the hub.", "COLLEGIUM_PUBLIC_URL")
    ] = None,
    rpc_url: Annotated[
        str | None,
        _hub_option(
            "URL of the chain's JSON-RPC endpoint. Default: the hub runs its own chain.", "COLLEGIUM_RPC_URL"
        ),
    ] = None,
    database_url: Annotated[
        str | None, _hub_option("PostgreSQL URL. Default: SQLite.", "COLLEGIUM_DATABASE_URL")
    ] = None,
    certificate_file: Annotated[
        Path | None, _hub_option("TLS certificate. Default: issued by a new private CA.")
    ] = None,
    certificate_key_file: Annotated[Path | None, _hub_option("Private key of the TLS certificate.")] = None,
    ca_file: Annotated[Path | None, _hub_option("Certificate of the issuing CA, if it is private.")] = None,
    set: Annotated[list[str] | None, _hub_option("Any other setting, as NAME=VALUE. Repeatable.")] = None,
    deployment: Annotated[
        Path | None, _contract_option("Deployment file of existing contracts, instead of --member.")
    ] = None,
    member: Annotated[
        list[str] | None,
        _contract_option("A council member's address, from a browser wallet or `council key`. Repeatable."),
    ] = None,
    member_key_file: Annotated[
        Path | None,
        _contract_option("For a pilot: a council member's key on this machine. It is created if missing."),
    ] = None,
    threshold: Annotated[
        int | None, _contract_option("Signatures needed for a governance action. Omit it for one member.", 1)
    ] = None,
    helper: Annotated[
        str | None,
        _contract_option("Address that may request rounds and end phases early. Default: the relayer."),
    ] = None,
    min_phase_s: Annotated[
        int, _contract_option("Minimum length of a round's phase, in seconds.", 1, 604_800)
    ] = 600,
    token: Annotated[
        str | None, _contract_option("Address of an ERC-20 token; enables the treasury.")
    ] = None,
    test_token_holder: Annotated[
        str | None, _contract_option("Instead of --token: deploy a test token, held by this address.")
    ] = None,
    collateral: Annotated[
        int, _contract_option("Collateral per seat, in the token's base units.", 0, (1 << 96) - 1)
    ] = 0,
    randomness: Annotated[
        str | None, _contract_option("Address of an IRandomness contract. Default: block hashes.")
    ] = None,
    wait_for_gas: Annotated[
        bool, typer.Option("--wait-for-gas", help="Wait up to an hour for the relayer to be funded.")
    ] = False,
    start: Annotated[bool, typer.Option("--start", help="Then enable and start the systemd units.")] = False,
    _config: HubConfigOption = None,
) -> CommandResult:
    """Set up a hub: settings, keys, certificates, database, tokens and contracts. Safe to run again."""
    from collegium.common.system.setup import require_systemd
    from deploy.hub.chain import DeploymentPlan
    from deploy.hub.init import initialise, start_units, validate_plan
    from orchestrator.cli.council import ensure_member_key

    if member_key_file is not None:
        member = [*(member or ()), address := ensure_member_key(member_key_file)]
        print_status(f"{member_key_file} holds the key of the council member {address}")
    if member and len(member) == 1:
        threshold = threshold or 1
    if bool(member) != bool(threshold) or (member and deployment):
        raise bad_input("give either --member and --threshold, or --deployment", "bad_council")
    if randomness and not member:
        raise bad_input("--randomness is for new contracts: add --member and --threshold", "bad_usage")
    plan = None
    if member and threshold:
        plan = DeploymentPlan(
            members=tuple(member),
            threshold=threshold,
            helper=helper,
            min_phase_s=min_phase_s,
            token=token,
            test_token_holder=test_token_holder,
            collateral=collateral,
            randomness=randomness,
        )
        plan = validate_plan(plan)
    named = {
        "public_url": public_url and public_url.rstrip("/"),
        "rpc_url": rpc_url,
        "database_url": database_url,
        "certificate_file": certificate_file and certificate_file.absolute(),
        "certificate_key_file": certificate_key_file and certificate_key_file.absolute(),
        "ca_file": ca_file and ca_file.absolute(),
    }
    overrides: dict[str, object] = {
        name: value for name, _, value in (each.partition("=") for each in set or ())
    }
    overrides |= {name: str(value) for name, value in named.items() if value is not None}
    config = choose_settings_file()
    if start:
        require_systemd(is_system_install=config == DEFAULT_FILE)
    existing = read_deployment_file(deployment) if deployment else None
    gas_timeout_s = _GAS_TIMEOUT_S if wait_for_gas else 0
    created = _report_steps(initialise(config, overrides, plan, existing, gas_timeout_s))
    if start:
        start_units(settings := load_hub_settings())
        text = f"The hub is running at {settings.public_url}. Check it with `collegium hub doctor`."
    else:
        option = "" if config == DEFAULT_FILE else f" --config '{config}'"
        by_systemd = f"`systemctl enable --now {TARGET}` or " if config == DEFAULT_FILE else ""
        text = "" if created else "Nothing to create. "
        text += f"Next: `collegium hub doctor{option}`, then {by_systemd}`collegium hub start{option}`"
    return CommandResult({"config": str(config), "created": created}, text)


@app.result_command("status")
def status(_config: HubConfigOption = None) -> CommandResult:
    """Show which of the hub's processes run, whether it follows the chain, and its tasks."""
    from deploy.hub.status import report_status

    return report_status(_load_hub()[0])


@app.command()
def doctor(
    notify: NotifyOption = False, as_json: JsonOption = False, _config: HubConfigOption = None
) -> None:
    """Check the hub's setup and say how to fix any problem. Exits with 1 if a check fails."""
    from collegium.common.system.checks import failed
    from deploy.hub.doctor import run_checks

    try:
        with translate_errors():
            found = run_checks(*_load_hub(), sends_test=notify)
    except CommandError as error:
        found = iter([failed("settings", str(error))])
    exit_with_checks(found, as_json)


@app.command()
@exit_on_error()
@translate_errors()
def start(
    only: Annotated[
        Component | None, typer.Option(help="Run only this component, as systemd and containers do.")
    ] = None,
    _config: HubConfigOption = None,
) -> None:
    """Run the hub's components in the foreground, restarting any that exits."""
    from deploy.hub.ports import is_port_in_use
    from deploy.hub.proxy import find_nginx
    from orchestrator.cli.server import require_hardened_settings, require_no_restore
    from orchestrator.monitoring.logs import configure_logs

    if only is Component.API:
        serve_api()
        return
    if only is Component.WORKER:
        from deploy.hub.worker import run_worker

        run_worker()
        return
    if only in (Component.SUPERLINK, Component.PROXY) and os.environ.get("COLLEGIUM_CONFIG") == "":
        # In a container these two get no hub.toml; their settings come from the environment.
        exec_component(only, load_hub_settings())
    settings, config = _load_hub()
    os.environ["COLLEGIUM_CONFIG"] = str(config)
    if only is not None:
        exec_component(only, settings)
    # Fail early on problems that a restart cannot fix.
    require_no_restore(settings)
    find_nginx()
    with acting_as(find_service_user(settings)):
        require_hardened_settings(settings)
        require_schema(settings)
        settings.deployment()
    for component, address in listen_addresses(settings).items():
        if is_port_in_use(address):
            raise CommandError(f"port {address[1]} of the {component} is in use: is the hub already running?")
    configure_logs(settings.log_format == "lines")
    mark_as_service("hub", config)
    supervise_components(settings)


app.add_typer(build_maintenance_app("hub", "deploy.hub.maintenance_commands", translate_errors))
app.result_command("projection")(check_projection)


def _load_hub() -> tuple[Settings, Path]:
    config = require_settings_file()
    return load_hub_settings(), config


def _report_steps(created: Iterable[str]) -> list[str]:
    lines = []
    for line in created:
        print_status(f"created {line}")
        lines.append(line)
    return lines
