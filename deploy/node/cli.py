"""``collegium node``: the commands that need both tiers, added to those of ``tier_global``."""

import os
import shlex
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import (
    CommandGroup,
    CommandResult,
    bad_input,
    print_status,
)
from collegium.machine.errors import translate_errors
from collegium.machine.maintenance_cli import build_maintenance_app
from collegium.machine.token_cli import ConfigOption, audit_command, build_token_app
from tier_global.cli import main
from tier_global.cli.common import OwnerKeyOption

if TYPE_CHECKING:
    from deploy.node.operations import Node

app = CommandGroup(translate_errors, help=main.app.info.help)
hospital_app = app.add_group("hospital", "List, add and remove the network's hospitals.")
NameArgument = Annotated[str, typer.Argument(help="Name of the hospital.")]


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
    proxy_url: Annotated[
        str | None,
        typer.Option(help="The service's HTTP proxy; '' for none. Default: this shell's HTTPS_PROXY."),
    ] = None,
    api_port: Annotated[
        int | None, typer.Option(min=0, help="Loopback port of the REST API; 0 for no API. Default: 8111.")
    ] = None,
    folder: Annotated[
        Path | None, typer.Option(readable=False, help="Folder for all files, if not the default.")
    ] = None,
    user: Annotated[str | None, typer.Option(help="The node's system user (as root, with --folder).")] = None,
    server_user: Annotated[
        str | None, typer.Option(help="The server's system user (as root, with --folder).")
    ] = None,
    owner_key_file: OwnerKeyOption = None,
    start: Annotated[bool, typer.Option("--start", help="Then enable and start the systemd units.")] = False,
) -> CommandResult:
    """Set up a network's node and enrol it with the hub.

    Creates its keys, NVFlare configuration, node.toml and systemd units. Existing keys and settings are kept.
    """
    from collegium.http.ca_bundle import CA_VARIABLE
    from collegium.machine.commands import (
        chown_subfolder,
        make_folder,
        option_or_prompt,
        require_unchanged,
        run_as_owner,
    )
    from collegium.machine.service_options import ServiceOptions, describe_service, describe_start
    from collegium.machine.units import install_units
    from collegium.system.privileges import resolve_folder
    from collegium.system.settings_file import CONFIG_VARIABLE, default_folder
    from collegium.system.setup import enable_unit, require_systemd
    from contracts.protocol.invite import InvalidInviteError, Invite
    from deploy.node import setup
    from deploy.node.units import render_node_units
    from tier_global.cli.settings import settings_as_owner
    from tier_global.keys import read_key
    from tier_global.node.config import SETTINGS_FILE
    from tier_local.network import Network

    service = ServiceOptions(proxy_url, api_port)
    is_default_folder = folder is None
    is_system_install = is_default_folder and os.geteuid() == 0
    if is_system_install:
        user, server_user = user or "collegium-node", server_user or "collegium-server"
    if start:
        require_systemd(is_system_install=is_system_install)
    home = resolve_folder(folder or default_folder("node"))
    settings_file = home / SETTINGS_FILE
    parsed_invite = options = None
    if invite is not None or not (home / setup.ENROLMENT_FILE).exists():
        file = Path(option_or_prompt(invite, "--invite", "the invite file"))
        try:
            parsed_invite = Invite.parse(_read_checked(file))
        except InvalidInviteError as error:
            raise bad_input(f"{file}: {error}") from None
    if not settings_file.exists():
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
            extra_settings={"supernode_port": supernode_port or 9094, **service.build_settings("node")},
        )
    else:
        with settings_as_owner(settings_file) as (config, _):
            network = Network.read(settings_file)
            host, port = setup.read_server_address(network)
        service.require_unchanged(settings_file, config.proxy_url, config.api)
        require_unchanged(
            settings_file,
            {
                "--rpc-url": (rpc_url, config.rpc_url),
                "--site": (set(site) if site else None, {each.name for each in network.sites}),
                "--server-host": (server_host, host),
                "--server-port": (server_port, port),
                "--supernode-port": (supernode_port, config.supernode_port),
            },
        )
    owner = None if owner_key_file is None else read_key(owner_key_file)
    make_folder(home, user)
    summary = run_as_owner(
        home, setup.NodeSummary, lambda: setup.set_up_node(home, parsed_invite, options, owner)
    )
    # Only the default location: the node's user can edit node.toml.
    if server_user is not None and summary.server_kit == home / setup.SERVER_KIT:
        chown_subfolder(home, setup.SERVER_KIT, server_user)
    texts = render_node_units(
        settings_file,
        summary.server_kit,
        summary.ca_folder,
        summary.server_port,
        has_api=bool(summary.api_url),
    )
    notices = install_units(texts, home, is_system_install=is_system_install)
    if start:
        enable_unit("collegium-node")
    lines = [
        f"{summary.network} is in {home}, with its settings in {settings_file.name}"
        + (" unchanged." if options is None else "."),
        "Back up its keys with `collegium node backup`.",
        *describe_service(home, summary.api_url, has_proxy=summary.has_proxy),
        *notices,
        "",
        f"The hub's admin will call you about enrolment {summary.enrolment}. Read out this check number:",
        f"  {summary.check_number}",
        "",
        "Compare this with a member of the council, by telephone and not through the hub:",
        f"  enrolment       {summary.enrolment}",
        f"  your account    {summary.address}",
        f"  signing key     {summary.signer}",
        f"  council         {summary.council}",
        f"  sha256sum of deployment.json  {summary.deployment_sha256}",
        *(
            ["", "Tell your hospitals the CA fingerprint:", f"  {summary.ca_fingerprint}"]
            if summary.ca_fingerprint
            else []
        ),
        "",
        "Next:",
        *([] if is_default_folder else [f"  export {CONFIG_VARIABLE}={shlex.quote(str(settings_file))}"]),
        "  collegium node doctor",
        *([] if start else [describe_start("node", home, is_system_install=is_system_install)]),
    ]
    data = {name: value for name, value in vars(summary).items() if not isinstance(value, Path)}
    return CommandResult({**data, "config": str(settings_file)}, "\n".join(lines))


def _read_checked(file: str | Path) -> str:
    """Read a file named by a prompt or the environment, with the path check that options already get."""
    from collegium.system.privileges import require_root_only
    from collegium.system.text_file import read_text

    require_root_only(Path(file))
    return read_text(Path(file))


@app.result_command("certify")
def certify(
    hospital: Annotated[str, typer.Argument(help="Name of the hospital; it must match the request.")],
    request: Annotated[Path, typer.Option(help="Certificate request that the hospital sent.")],
    fingerprint: Annotated[
        str, typer.Option(help="Fingerprint of the hospital's key, obtained by telephone.")
    ],
    config: ConfigOption = None,
) -> CommandResult:
    """Sign a hospital's certificate request. The result is written next to it; neither file is secret.

    From now on, the server refuses any earlier key of this hospital.
    """
    from collegium.machine.commands import run_as_owner
    from collegium.system.files import atomic_write
    from collegium.system.settings_file import find_settings
    from deploy.node import setup
    from tier_local.provisioning.provision import SIGNED_SUFFIX

    file, request_bytes = find_settings("node", config), request.read_bytes()

    def sign() -> tuple[bytes, str]:
        result = setup.certify(file, hospital, request_bytes, fingerprint)
        audit_command(file, f"certify hospital {hospital} with key {fingerprint}")
        return result

    signed, ca_fingerprint = run_as_owner(file.parent, tuple[bytes, str], sign)
    out = request.with_name(hospital + SIGNED_SUFFIX)
    atomic_write(out, signed)
    return CommandResult(
        {"signed_file": str(out), "ca_fingerprint": ca_fingerprint},
        f"send {out} to {hospital}, which puts it next to its hospital.toml",
    )


@app.result_command("renew")
def renew(config: ConfigOption = None) -> CommandResult:
    """Issue new keys and certificates, valid for 360 days, to the network's server and the node."""
    from collegium.system.settings_file import find_settings
    from deploy.node import setup

    until = setup.renew(find_settings("node", config))
    return CommandResult(
        {"valid_until": until.isoformat()},
        f"the certificates are valid until {until:%Y-%m-%d}; restart the node and its server to use them",
    )


@app.result_command("statistics")
def statistics(
    template: Annotated[str, typer.Argument(help="Digest of a task template, from the hub's admin.")],
    share: Annotated[bool, typer.Option(help="Send the network's totals to the hub.")] = True,
    config: ConfigOption = None,
) -> CommandResult:
    """Count the hospitals' records by label and feature, to see whether a task is feasible.

    The first call offers the template to the hospitals, which must approve it and register their data.
    """
    from contracts.sanitize import sanitize_line

    node = _open_node(config)
    found = node.report_statistics(template, print_status, share=share)
    audit_command(node.config.file, f"{'share' if share else 'collect'} statistics for {template}")
    lines = [
        f"at least {found.records} records, {found.heldout_records} held out, at {found.sites} hospital(s)"
    ]
    for name, counts in [("labels", found.labels), *found.features.items()]:
        if counts:
            lines.append(f"{name}: " + ", ".join(f"{cell} ({count})" for cell, count in counts.items()))
    return CommandResult(found.model_dump(), "\n".join(map(sanitize_line, lines)))


@app.result_command("fetch-plugin")
def fetch_plugin(
    digest: Annotated[str, typer.Argument(help="Digest of the plugin, from the task's spec.")],
    out: Annotated[Path, typer.Option(help="File for the wheel.")],
    config: ConfigOption = None,
) -> CommandResult:
    """Download a task's plugin from the hub, to pass it on to the hospitals. Nothing is installed."""
    from collegium.machine.commands import run_as_owner
    from collegium.system.files import atomic_write
    from collegium.system.settings_file import find_settings

    file = find_settings("node", config)
    atomic_write(out, run_as_owner(file.parent, bytes, lambda: _open_node(file).download_plugin(digest)))
    text = f"send {out} to each hospital, which runs: collegium hospital plugin approve {out.name}"
    return CommandResult({"digest": digest, "file": str(out)}, text)


@hospital_app.result_command("list")
def list_hospitals(config: ConfigOption = None) -> CommandResult:
    """List the hospitals, with their connection and version."""
    hospitals = _open_node(config).read_overview().hospitals
    lines = []
    for each in hospitals:
        absence = "not connected" if each.key_fingerprint else "not certified"
        lines.append(
            f"{each.name}  " + (f"connected, version {each.version}" if each.is_connected else absence)
        )
    return CommandResult({"items": [each.model_dump() for each in hospitals]}, "\n".join(lines))


@hospital_app.result_command("add")
def add_hospital(
    name: NameArgument,
    policy_digest: Annotated[
        str | None, typer.Option(help="Digest of the policy that it must have; '' for any policy.")
    ] = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Add a hospital, or change its approved policy. Unless min_sites is set, rounds need it from now on."""
    node = _open_node(config)
    node.put_hospital(name, {} if policy_digest is None else {"policy_digest": policy_digest or None})
    audit_command(node.config.file, f"put hospital {name}")
    return CommandResult({"name": name}, f"{name} is listed; it can connect after `collegium node certify`")


@hospital_app.result_command("remove")
def remove_hospital(name: NameArgument, config: ConfigOption = None) -> CommandResult:
    """Remove a hospital. The server disconnects it, and refuses its certificate from now on."""
    node = _open_node(config)
    node.remove_hospital(name)
    audit_command(node.config.file, f"remove hospital {name}")
    return CommandResult({"name": name}, f"{name} is removed, and can no longer connect")


def _open_node(config: Path | None) -> "Node":
    from deploy.node.operations import Node
    from tier_global.cli.settings import open_settings

    return Node(open_settings(config))


app.add_typer(build_token_app("node"), name="token")
app.add_typer(build_maintenance_app("node", "deploy.node.maintenance"))
app.add_typer(main.app)
