"""``collegium node``: set up and run a network's node. Only what cannot be a route is written here."""

import os
import socket
from collections.abc import Mapping
from enum import StrEnum
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, bad_input, exit_on_error
from collegium.common.http.ca_bundle import CA_VARIABLE
from collegium.common.machine.commands import (
    ConfigOption,
    chown_subfolder,
    option_or_prompt,
    run_as_owner,
)
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.installation import Installation
from collegium.common.machine.maintenance_cli import InitOptions, build_maintenance_app
from collegium.common.machine.operations import tokens
from collegium.common.machine.operations.commands import add_commands
from collegium.common.machine.services import audit_start
from collegium.common.system.privileges import require_root_only
from collegium.common.system.settings_file import find_settings
from collegium.common.system.setup import enable_unit, require_systemd
from collegium.common.system.text_file import read_text
from contracts.protocol.invite import InvalidInviteError, Invite
from deploy.node import setup
from deploy.node.node import NodeInstallation
from deploy.node.operations import OPERATIONS
from deploy.node.operations.inputs import OWNER_KEY_HELP
from deploy.node.units import render_node_units
from tier_global.daemon.start import NodePart, run_node, run_server
from tier_global.keys import read_key
from tier_global.node.settings import settings_as_owner
from tier_local.cli.jobs import DEFAULT_JOB_SECONDS, job_command
from tier_local.common.network import Network

app = CommandGroup(
    translate_errors,
    help="Set up and run a network's node, and approve tasks.",
    # Local variables in a traceback could include a private key.
    pretty_exceptions_show_locals=False,
)
_SUMMARIES = {
    "hospital": "List, add and remove the network's hospitals.",
    "refuse": "Refuse a task that the node has not signed, or a template.",
    "revoke": "Revoke the signed approval of one task, or of all.",
    "validate": "Validate a model on the hospitals' test patients.",
    "group": "Show this node's group, the nodes with the same owner. As its owner, manage members and pay.",
    "token": tokens.SUMMARY,
}


@app.result_command("init")
def init(
    invite: Annotated[Path | None, typer.Option(help="Invite file from the hub's admin.")] = None,
    rpc_url: Annotated[
        str | None,
        typer.Option(envvar="COLLEGIUM_RPC_URL", help="URL of your own JSON-RPC endpoint for the chain."),
    ] = None,
    site: Annotated[list[str] | None, typer.Option(help="Name of a hospital. Repeatable.")] = None,
    server_host: Annotated[
        str | None, typer.Option(help="Host name at which the hospitals reach this machine.")
    ] = None,
    server_port: Annotated[
        int | None, typer.Option(min=1, max=65535, help="Port that the hospitals connect to. Default: 8102.")
    ] = None,
    supernode_port: Annotated[
        int | None,
        typer.Option(min=1, max=65535, help="Free loopback port for the SuperNode. Default: 9094."),
    ] = None,
    server_user: Annotated[
        str | None, typer.Option(help="The server's system user (as root, with --folder).")
    ] = None,
    owner_key_file: Annotated[Path | None, typer.Option(help=OWNER_KEY_HELP)] = None,
    *,
    shared: Annotated[InitOptions, InitOptions],
) -> CommandResult:
    """Set up a network's node and enrol it with the hub.

    Creates its keys, NVFlare configuration, node.toml and systemd units. Existing keys and settings are kept.
    """
    installation = Installation("node", shared)
    home, settings_file = installation.home, installation.file
    server_user = server_user or ("collegium-server" if installation.is_system_install else None)
    parsed_invite = options = None
    if invite is not None or not (home / setup.ENROLMENT_FILE).exists():
        parsed_invite = _read_invite(Path(option_or_prompt(invite, "--invite", "the invite file")))
    if installation.is_new:
        names = site or option_or_prompt(None, "--site", "the hospitals' names, separated by spaces").split()
        prompt = "the host name at which the hospitals reach this machine"
        options = setup.NodeOptions(
            rpc_url=option_or_prompt(rpc_url, "--rpc-url", "the URL of your own JSON-RPC endpoint"),
            network={"sites": [{"name": name} for name in names]},
            server=(
                option_or_prompt(server_host, "--server-host", prompt, socket.gethostname()),
                server_port or 8102,
            ),
            own_ca=_read_checked(os.environ[CA_VARIABLE]) if os.environ.get(CA_VARIABLE) else None,
            extra_settings={"supernode_port": supernode_port or 9094, **installation.build_settings()},
        )
    else:
        with settings_as_owner(settings_file) as (config, _):
            network = Network.read(settings_file)
            host, port = setup.read_server_address(network)
        installation.require_unchanged(
            config.proxy_url,
            config.api,
            rpc_url=(rpc_url, config.rpc_url),
            site=(set(site) if site else None, {each.name for each in network.sites}),
            server_host=(server_host, host),
            server_port=(server_port, port),
            supernode_port=(supernode_port, config.supernode_port),
        )
    owner = None if owner_key_file is None else read_key(owner_key_file)
    with installation.set_up(has_invite=parsed_invite is not None):
        summary = run_as_owner(
            home, setup.NodeSummary, lambda: setup.set_up_node(home, parsed_invite, options, owner)
        )
        config = setup.load_checked_config(settings_file)
        # Only the default location: the node's user can edit node.toml.
        if server_user is not None and config.server_kit == home / setup.SERVER_KIT:
            chown_subfolder(home, setup.SERVER_KIT, server_user)
        units = render_node_units(settings_file, config, summary.server_port)
        lines = installation.finish(units, config.proxy_url, config.api)
    lines += ["Back up its keys with `collegium node backup`.", *_describe_enrolment(vars(summary))]
    if summary.ca_fingerprint:
        lines += ["", "Invite each hospital with `collegium node invite NAME --out FILE`."]
    lines += installation.describe_next_steps()
    service = {"api_url": config.api.url if config.api else None, "has_proxy": config.proxy_url is not None}
    return CommandResult({**vars(summary), **service, "config": str(settings_file)}, "\n".join(lines))


@app.result_command("join")
def join(
    invite: Annotated[Path, typer.Option(help="Invite file from the hub's admin.")],
    rpc_url: Annotated[
        str | None, typer.Option(envvar="COLLEGIUM_RPC_URL", help="URL of a JSON-RPC endpoint for the chain.")
    ] = None,
    server_host: Annotated[
        str | None,
        typer.Option(help="Host name at which other hospitals could join later. Default: localhost."),
    ] = None,
    device: Annotated[
        str | None, typer.Option(help="cpu, cuda or cuda:N. Default: auto, a GPU if there is one.")
    ] = None,
    proxy_url: Annotated[
        str | None,
        typer.Option(help="The service's HTTP proxy; '' for none. Default: this shell's HTTPS_PROXY."),
    ] = None,
    start: Annotated[bool, typer.Option("--start", help="Then enable and start collegium.target.")] = False,
) -> CommandResult:
    """Join as a single hospital: set up a node and its only site on this machine. Safe to repeat.

    The site is named after the network, and the node follows its decisions about tasks. Node, server and site
    keep their own system users.
    """
    from deploy.node import single_hospital
    from tier_local.hospital import cli as hospital_cli

    if find_spec("peft") is None:
        raise bad_input("the site needs PyTorch and PEFT: run `deploy/install.sh hospital`", "bad_usage")
    options = InitOptions(proxy_url=proxy_url)
    node, site = Installation("node", options), Installation("hospital", options)
    if start:
        require_systemd(is_system_install=node.is_system_install)
    network = _read_invite(invite).network
    name = single_hospital.derive_site_name(network)
    if node.is_new and not site.is_new:
        raise bad_input(f"{site.file} belongs to another network: move its folder away", "foreign_invite")
    host = (server_host or "localhost") if node.is_new else server_host
    enrolled = init(invite, rpc_url, [name] if node.is_new else None, host, shared=options).data
    run_as_owner(node.home, type(None), lambda: single_hospital.delegate_decisions(node.file))
    if enrolled["ca_fingerprint"] is None:
        raise bad_input(f"the network's CA is missing: restore it, or set ca_folder in {node.file}", "no_ca")
    single_hospital.certify_site(node, site, name, network, enrolled["ca_fingerprint"], device)
    hospital = hospital_cli.init(device=device, shared=options).data
    lines = [
        f"The settings are in {node.file} and {site.file}.",
        "Back up the keys with `collegium node backup` and `collegium hospital backup`.",
        f"Read the hospital's policy, {hospital['policy']}. It permits no task until you approve it.",
        *_describe_enrolment(enrolled),
    ]
    if not node.is_system_install:
        lines += ["", "Next, run both `collegium node start` and `collegium hospital start`."]
    else:
        single_hospital.write_target()
        if start:
            enable_unit(single_hospital.TARGET)
        else:
            lines += ["", f"Next: systemctl enable --now {single_hospital.TARGET}"]
    return CommandResult({**enrolled, "hospital": {"name": name, **hospital}}, "\n".join(lines))


def _describe_enrolment(summary: Mapping[str, object]) -> list[str]:
    return [
        "",
        f"The hub's admin will call you about enrolment {summary['enrolment']}. Read out this check number:",
        f"  {summary['check_number']}",
        "",
        "Compare this with a member of the council, by telephone and not through the hub:",
        f"  network         {summary['network']}",
        f"  enrolment       {summary['enrolment']}",
        f"  your account    {summary['address']}",
        f"  signing key     {summary['signer']}",
        f"  council         {summary['council']}",
        f"  sha256sum of deployment.json  {summary['deployment_sha256']}",
    ]


def _read_invite(file: Path) -> Invite:
    try:
        return Invite.parse(_read_checked(file))
    except InvalidInviteError as error:
        raise bad_input(f"{file}: {error}") from None


def _read_checked(file: str | Path) -> str:
    """Read a file named by a prompt or the environment, with the path check that options already get."""
    require_root_only(Path(file))
    return read_text(Path(file))


@app.command()
def start(
    only: Annotated[list[NodePart] | None, typer.Option(help="Run only this part. Repeatable.")] = None,
    server_kit: Annotated[
        Path | None,
        typer.Option(readable=False, help="Run only the server with this kit, without reading node.toml."),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Run the signer, the SuperNode, the network's server and the REST API, and restart any that crashes."""
    with exit_on_error(translate_errors):
        if server_kit is not None:
            run_server(server_kit)
        if NodePart.API in (parts := only or list(NodePart)):
            audit_start("node", find_settings("node", config))
        raise typer.Exit(run_node(config, parts, None))


@app.result_command("renew")
def renew(config: ConfigOption = None) -> CommandResult:
    """Issue new keys and certificates, valid for 360 days, to the network's server and the node."""
    until = setup.renew(find_settings("node", config))
    return CommandResult(
        {"valid_until": until.isoformat()},
        f"the certificates are valid until {until:%Y-%m-%d}; restart the node and its server to use them",
    )


class FlockScore(StrEnum):
    """The metric that a FLock task expects in the field `accuracy`."""

    LOSS = "loss"
    NEGATIVE_LOSS = "negative-loss"


@app.command()
@job_command
def flock(
    spec: Annotated[Path, typer.Option(help="The task spec (task.json).")],
    network: Annotated[Path, typer.Option(help="The file that lists the hospitals: JSON, or node.toml.")],
    initial_adapter: Annotated[
        Path, typer.Option(help="For calls without parameters: a PEFT folder, a run or an adapter file.")
    ],
    out: Annotated[Path, typer.Option(help="Folder for the token, the round counter and the latest result.")],
    score: Annotated[FlockScore, typer.Option(help="What `evaluate` returns as accuracy.")],
    port: Annotated[int, typer.Option(min=1, max=65535, help="The port on 127.0.0.1.")] = 5000,
    timeout_s: Annotated[float, typer.Option(min=1, help="Time limit of a call.")] = DEFAULT_JOB_SECONDS,
) -> None:
    """Serve FLock's model protocol, so that a FLock client sees this network as one participant."""
    from tier_local.extras.flock.participant import Participant
    from tier_local.extras.flock.server import serve_calls

    sign = 1 if score is FlockScore.LOSS else -1
    serve_calls(Participant(spec, network, initial_adapter, out.resolve(), sign, timeout_s), port)


add_commands(app, "node", OPERATIONS, NodeInstallation.open, _SUMMARIES)
app.add_typer(build_maintenance_app("node", "deploy.node.maintenance"))
