"""``collegium hub init``: validate the operator's options and create everything that a hub needs."""

import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import chain
from pathlib import Path

import httpx
import typer
from pydantic import ValidationError

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, bad_input, print_status
from collegium.common.http.client import open_client
from collegium.common.system.settings_file import read_values, require_known
from collegium.common.system.setup import enable_unit, lock_setup_folder
from contracts.api.health import ReadyResponse
from contracts.protocol.deployment import NO_BUILTIN_TREASURY, Deployment
from contracts.protocol.governance_actions import MAX_MEMBERS
from deploy.hub import certificates, steps
from deploy.hub.builtin_chain.anvil import ensure_anvil
from deploy.hub.chain import DeploymentPlan
from deploy.hub.components import listen_addresses
from deploy.hub.expiry_checks import NO_GAS
from deploy.hub.folders import PRIVATE_MODE, install_file, make_folder, require_setting
from deploy.hub.ports import is_port_in_use
from deploy.hub.settings_file import CERTIFICATE_FILE, initial_settings, render_settings_file
from deploy.hub.units import TARGET
from orchestrator.cli.inputs import parse_address
from orchestrator.cli.server import require_no_restore, trust_ca_file
from orchestrator.dashboard.assets import NO_VENDOR_FILES, missing_vendor_files
from orchestrator.production_checks import find_insecure_settings
from orchestrator.settings import Settings, build_settings

_START_TIMEOUT_S = 300
_BUILTIN_CHAIN_SETTINGS: dict[str, object] = {"chain_port": 8645, "confirmations": 0}


def initialise(
    config: Path,
    overrides: dict[str, object],
    plan: DeploymentPlan | None,
    existing: Deployment | None,
    gas_timeout_s: float = 0,
) -> steps.StatusLines:
    """Set up a hub: users, hub.toml, keys, certificates, service files, database, tokens and contracts.

    Creates only what is missing, so it is safe to repeat. Validates the options before writing anything, and
    prompts for missing ones on a terminal. Deploying contracts spends the relayer's funds. This is a
    generator: the work happens as it is iterated.

    Args:
        config: The path of hub.toml; it is created if missing, and never changed.
        overrides: Settings from the command line.
        plan: Parameters for new contracts, if any.
        existing: Already deployed contracts to use instead, if any.
        gas_timeout_s: How long to wait for the relayer to be funded.

    Yields:
        A description of each thing that was created.

    Raises:
        CommandError: A step failed. Completed steps are kept, and the next run continues from there.
    """
    for name in overrides:
        require_known(name, Settings.model_fields, "--set")
    if config.exists():
        values = read_values(config, Settings.model_fields)
        _require_unchanged(build_settings(values, config), build_settings(values | overrides, config), config)
    else:
        values = initial_settings(config, _complete_overrides(overrides))
    settings = trust_ca_file(build_settings(values, config))
    if missing_vendor_files():
        raise CommandError(NO_VENDOR_FILES, code="no_dashboard")
    _require_usable(settings, config, is_new=not config.exists())
    if settings.chain_port is not None and not settings.deployment_file.exists():
        if plan is not None and (plan.token or plan.test_token_holder):
            raise bad_input(NO_BUILTIN_TREASURY, "bad_money")
        if existing is not None or (plan is not None and plan.randomness):
            raise bad_input("--deployment and --randomness need the --rpc-url of their chain", "bad_usage")
        ensure_anvil()
        if is_port_in_use(("127.0.0.1", settings.chain_port)):
            raise bad_input(f"port {settings.chain_port} is in use: set another chain_port", "bad_settings")
    if settings.deployment_file.exists():
        if existing is not None and existing != settings.deployment():
            raise bad_input(
                f"this hub already uses different contracts: {settings.deployment_file}", "other_hub"
            )
    elif existing is None and plan is None and not steps.deployment_plan_file(config).exists():
        plan = _prompt_council()
    with lock_hub(config):
        text = render_settings_file(_convert_numbers(values, settings)).encode()
        yield from steps.write_settings(config, text, settings)
        if plan is not None and not settings.deployment_file.exists():
            install_file(
                steps.deployment_plan_file(config), plan.model_dump_json(indent=2).encode(), PRIVATE_MODE
            )
        # Never replace a lost relayer key silently: the council has authorized its address.
        is_deployed = settings.deployment_file.exists()
        if (
            is_deployed
            and not settings.relayer_key().exists()
            and steps.read_schema_revision(settings) is not None
        ):
            raise bad_input(
                f"the relayer's key {settings.relayer_key()} is missing: copy data/keys/relayer out of a "
                "backup, or create one with `collegium council key` and have the council approve name_helper",
                "no_relayer",
            )
        yield from chain(
            steps.ensure_keys(settings),
            steps.ensure_certificates(settings, config),
            steps.ensure_service_files(settings, config),
            steps.ensure_schema(settings),
            steps.ensure_tokens(settings),
            steps.ensure_contracts(settings, config, existing, gas_timeout_s),
        )


def start_units(settings: Settings) -> None:
    """Enable and start the hub's systemd units, and wait until it is ready, or lacks only gas.

    Raises:
        CommandError: It is not ready within five minutes.
    """
    enable_unit(TARGET)
    print_status("waiting for the hub to start …")
    deadline_s = time.monotonic() + _START_TIMEOUT_S
    reasons: tuple[str, ...] = ()
    with open_client(timeout_s=10) as client:
        while time.monotonic() < deadline_s:
            with suppress(httpx.HTTPError, ValidationError):
                response = client.get(f"{settings.local_url}/readyz")
                reasons = ReadyResponse.model_validate_json(response.content).not_ready
                # Waiting brings no gas, and the hub works as soon as somebody pays.
                has_started = all(each.startswith(NO_GAS) for each in reasons)
                if has_started and all(map(is_port_in_use, listen_addresses(settings).values())):
                    for each in reasons:
                        print_status(each)
                    return
            time.sleep(1)
    causes = "".join(f"{each}; " for each in reasons)
    message = f"the hub is not ready: {causes}see `collegium hub doctor` and `journalctl -u 'collegium-*'`"
    raise CommandError(message, code="timed_out", exit_code=ExitCode.TIMED_OUT)


def validate_plan(plan: DeploymentPlan) -> DeploymentPlan:
    """Validate the parameters for deploying the contracts, and return them with checksummed addresses.

    Raises:
        CommandError: An address, the council or the token options are invalid.
    """
    members = tuple(map(parse_address, plan.members))
    if not plan.threshold <= len(set(members)) == len(members) <= MAX_MEMBERS:
        raise bad_input(f"give between --threshold and {MAX_MEMBERS} distinct members", "bad_council")
    token_options = [each for each in (plan.token, plan.test_token_holder) if each]
    if len(token_options) > 1 or (plan.collateral and not token_options):
        raise bad_input("a treasury needs exactly one of --token and --test-token-holder", "bad_money")
    others = plan.model_dump(
        include={"helper", "token", "test_token_holder", "randomness"}, exclude_none=True
    )
    return plan.model_copy(update={"members": members} | {key: parse_address(others[key]) for key in others})


@contextmanager
def lock_hub(config: Path) -> Iterator[None]:
    """Lock the folder of hub.toml against concurrent setup commands.

    Raises:
        SystemSetupError: Another command holds the lock.
    """
    if not config.parent.exists():
        make_folder(config.parent, 0o755)
    with lock_setup_folder(config.parent):
        yield


def _require_unchanged(current: Settings, wanted: Settings, config: Path) -> None:
    for name, value in wanted:
        if value != getattr(current, name):
            raise bad_input(
                f"{config} has a different {name}, and init never changes settings: edit that file",
                "other_hub",
            )


def _require_usable(settings: Settings, config: Path, *, is_new: bool) -> None:
    require_no_restore(settings)
    host = steps.public_host(settings)
    if not settings.chain_rpc_url().startswith(("http://", "https://")):
        raise bad_input("rpc_url must begin with https:// or http://", "bad_settings")
    if not settings.database_url.startswith(("sqlite:///", "postgresql")):
        raise bad_input("database_url is neither sqlite:///FILE nor postgresql://…", "bad_settings")
    if is_new and (problems := find_insecure_settings(settings)):
        raise bad_input("; ".join(problems), "weak_settings")
    if is_new and not steps.has_own_ca(settings, config):
        if settings.certificate_file == config.parent / CERTIFICATE_FILE:
            raise bad_input(
                "--ca-file and COLLEGIUM_CA_FILE name the CA of --certificate-file: give that too, or "
                "neither, and add other CAs to the system's trust store (update-ca-certificates)",
                "bad_usage",
            )
        certificate = require_setting(settings.certificate_file, "certificate_file")
        key = require_setting(settings.certificate_key_file, "certificate_key_file")
        if problem := certificates.find_tls_problem(certificate, key, settings.ca_file, host):
            raise bad_input(problem, "bad_certificate")


def _convert_numbers(values: Mapping[str, object], settings: Settings) -> dict[str, object]:
    """Convert command-line strings of numeric settings, so that they are written as TOML numbers."""
    numbers = {name: value for name, value in settings if isinstance(value, int | float)}
    return {
        name: type(numbers[name])(str(value)) if name in numbers else value for name, value in values.items()
    }


def _complete_overrides(overrides: dict[str, object]) -> dict[str, object]:
    """Prompt for the URLs that a new hub lacks. Without an RPC URL, it gets the built-in chain."""
    values = dict(overrides)
    if "public_url" not in values:
        if not sys.stdin.isatty():
            raise bad_input("a new hub needs --public-url", "bad_usage")
        prompt = "Public URL of this hub, such as https://hub.example.org"
        values["public_url"] = typer.prompt(prompt, err=True).strip()
    if "rpc_url" not in values and sys.stdin.isatty():
        prompt = "URL of the chain's JSON-RPC endpoint (leave empty to let the hub run its own chain)"
        if url := typer.prompt(prompt, default="", show_default=False, err=True).strip():
            values["rpc_url"] = url
    return values if "rpc_url" in values else _BUILTIN_CHAIN_SETTINGS | values


def _prompt_council() -> DeploymentPlan:
    if not sys.stdin.isatty():
        message = "give the council with --member and --threshold, or existing contracts with --deployment"
        raise bad_input(message, "bad_council")
    members = typer.prompt("Addresses of the council members, separated by spaces", err=True).split()
    threshold = typer.prompt(
        "Signatures needed for a governance action", default=len(members) // 2 + 1, err=True
    )
    return validate_plan(DeploymentPlan(members=members, threshold=max(1, threshold)))
