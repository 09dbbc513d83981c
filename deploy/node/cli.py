"""``collegium node``: the commands that need both tiers, added to those of ``tier_global``."""

import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.lifetime import lifetime_option, parse_lifetime_s
from collegium.common.cli.output import (
    CommandGroup,
    CommandResult,
    bad_input,
    print_status,
)
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.maintenance_cli import InitOptions, build_maintenance_app
from collegium.common.machine.token_cli import ConfigOption, audit_command, build_token_app
from tier_global.cli import main
from tier_global.cli.common import OwnerKeyOption

if TYPE_CHECKING:
    from contracts.protocol.invite import Invite
    from deploy.node.operations import Node

app = CommandGroup(translate_errors, help=main.app.info.help)
hospital_app = app.add_group("hospital", "List, invite and remove the network's hospitals.")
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
    server_user: Annotated[
        str | None, typer.Option(help="The server's system user (as root, with --folder).")
    ] = None,
    owner_key_file: OwnerKeyOption = None,
    *,
    shared: Annotated[InitOptions, InitOptions],
) -> CommandResult:
    """Set up a network's node and enrol it with the hub.

    Creates its keys, NVFlare configuration, node.toml and systemd units. Existing keys and settings are kept.
    """
    from collegium.common.http.ca_bundle import CA_VARIABLE
    from collegium.common.machine.commands import chown_subfolder, make_folder, option_or_prompt, run_as_owner
    from collegium.common.machine.installation import Installation
    from deploy.node import setup
    from deploy.node.units import render_node_units
    from tier_global.keys import read_key
    from tier_global.node.settings import settings_as_owner
    from tier_local.common.network import Network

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
    make_folder(home, installation.user)
    summary = run_as_owner(
        home, setup.NodeSummary, lambda: setup.set_up_node(home, parsed_invite, options, owner)
    )
    config = setup.load_checked_config(settings_file)
    # Only the default location: the node's user can edit node.toml.
    if server_user is not None and config.server_kit == home / setup.SERVER_KIT:
        chown_subfolder(home, setup.SERVER_KIT, server_user)
    units = render_node_units(settings_file, config, summary.server_port)
    lines = [
        *installation.finish(units, config.proxy_url, config.api),
        "Back up its keys with `collegium node backup`.",
        *_describe_enrolment(vars(summary)),
    ]
    if summary.ca_fingerprint:
        lines += ["", "Invite each hospital with `collegium node hospital invite NAME --out FILE`."]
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

    The site is named after the network. Node, server and site keep their own system users.
    """
    from importlib.util import find_spec

    from collegium.common.machine.installation import Installation
    from collegium.common.system.setup import enable_unit, require_systemd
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


def _read_invite(file: Path) -> "Invite":
    from contracts.protocol.invite import InvalidInviteError, Invite

    try:
        return Invite.parse(_read_checked(file))
    except InvalidInviteError as error:
        raise bad_input(f"{file}: {error}") from None


def _read_checked(file: str | Path) -> str:
    """Read a file named by a prompt or the environment, with the path check that options already get."""
    from collegium.common.system.privileges import require_root_only
    from collegium.common.system.text_file import read_text

    require_root_only(Path(file))
    return read_text(Path(file))


@app.result_command("renew")
def renew(config: ConfigOption = None) -> CommandResult:
    """Issue new keys and certificates, valid for 360 days, to the network's server and the node."""
    from collegium.common.system.settings_file import find_settings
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

    The running node does this once by itself, when all hospitals are ready or have refused.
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


@app.result_command("validate")
def validate(
    task: Annotated[int, typer.Argument(min=1, help="Number of the task.")],
    repeat: Annotated[
        bool,
        typer.Option("--repeat", help="Ask the hospitals again, even if they have validated this model."),
    ] = False,
    round_number: Annotated[
        int | None, typer.Option("--round", min=0, help="Validate this round's model; 0 is the initial one.")
    ] = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Validate a task's model on the hospitals' test patients, and send the sums to the hub.

    A running node does this by itself when a task that it has approved ends.
    """
    node = _open_node(config)
    validation = node.validate(task, print_status, repeat=repeat, round_number=round_number)
    audit_command(node.config.file, f"validate task {task}")
    lines = [str(validation)]
    if validation.absent_sites:
        lines.append("once the absent hospitals can take part, run this command again with --repeat")
    return CommandResult(validation.model_dump(mode="json"), "\n".join(lines))


@app.result_command("tasks")
def tasks(config: ConfigOption = None) -> CommandResult:
    """Show each task's state at the network and its hospitals, and for whom it waits."""
    found = _open_node(config).list_tasks()
    text = "\n".join(each.describe() for each in found) or "The running node has found no task yet."
    return CommandResult({"tasks": [each.model_dump() for each in found]}, text)


@app.result_command("refuse")
def refuse(
    task: Annotated[str, typer.Option(help="The on-chain task ID, or a template's digest.")],
    config: ConfigOption = None,
) -> CommandResult:
    """Refuse a task that the node has not signed, or a template. Its hospitals and the hub learn that."""
    key = int(task) if task.isdecimal() else task
    (node := _open_node(config)).refuse_task(key)
    audit_command(node.config.file, f"refuse task {key}")
    return CommandResult({"task": key}, f"task {key} is refused; you can still take part later")


@hospital_app.result_command("list")
def list_hospitals(config: ConfigOption = None) -> CommandResult:
    """List the hospitals, with their connection, version and key, and show the CA's fingerprint."""
    from tier_local.common.network import Network
    from tier_local.nvflare.provisioning.kit import Kit, hash_certificate, read_certificate

    node = _open_node(config)
    hospitals, lines, ca = node.read_overview().hospitals, [], None
    for each in hospitals:
        absence = "not connected" if each.key_fingerprint else "not certified"
        facts = (
            f"connected, version {each.version}" if each.is_connected else absence,
            "validates only" if each.validates_only else None,
            "has an unused invite" if each.invite_expires_unix_s else None,
            each.key_fingerprint and f"key {each.key_fingerprint}",
        )
        lines.append(f"{each.name}  {', '.join(filter(None, facts))}")
    if (admin_kit := Network.read(node.config.file).admin_kit) is not None:
        ca = hash_certificate(read_certificate(Kit.load(admin_kit).root_certificate_file))
        lines.append(f"The network's CA is {ca}")
    data = {"items": [each.model_dump() for each in hospitals], "ca_fingerprint": ca}
    return CommandResult(data, "\n".join(lines))


@hospital_app.result_command("invite")
def invite_hospital(
    name: NameArgument,
    out: Annotated[Path, typer.Option(help="New file for the invite, readable only by you.")],
    expires_in: Annotated[str, lifetime_option("the invite")] = "72h",
    wait: Annotated[
        bool, typer.Option("--wait", help="Sign the hospital's request here, instead of in the node's API.")
    ] = False,
    config: ConfigOption = None,
) -> CommandResult:
    """Add a hospital if it is new, and create the secret invite with which it joins or renews its key.

    This revokes the hospital's earlier invite. Its current key works until the new invite is used.
    """
    from collegium.common.machine.commands import run_as_owner
    from collegium.common.machine.errors import ConflictError
    from collegium.common.system.files import atomic_write
    from collegium.common.system.settings_file import find_settings
    from deploy.node.operations import Node, serve_invites
    from deploy.node.setup import get_members_folder
    from tier_local.nvflare.provisioning.invites import MAX_LIFETIME_S, HospitalInvite, read_invites

    file, lifetime_s = (
        find_settings("node", config),
        parse_lifetime_s(expires_in, f"{MAX_LIFETIME_S // 3600}h"),
    )
    if out.exists():
        raise bad_input(f"{out} already exists; choose a new file for the invite", "bad_file")

    def create() -> HospitalInvite:
        if (node := Node.load(file)).config.api is None and not wait:
            raise bad_input(
                "the node has no API that could sign the hospital's request: pass --wait", "no_api"
            )
        created = node.invite_hospital(name, lifetime_s)
        audit_command(file, f"invite hospital {name}")
        return created

    invite = run_as_owner(file.parent, HospitalInvite, create)
    atomic_write(out, invite.model_dump_json(indent=2).encode(), is_private=True)
    data = {"file": str(out), "expires_unix_s": int(invite.expires.timestamp())}
    text = f"send {out} to {name} over a confidential channel; it works once, and expires in {expires_in}"
    if not wait:
        return CommandResult(data, text)
    print_status(text)
    node = _open_node(file)
    serve_invites(file, lambda: name not in node.list_open_invites())
    issued = read_invites(get_members_folder(node.config)).get(name)
    if issued is None or issued.signed is None:
        raise ConflictError("the invite has expired or was revoked: create another", "not_certified")
    return CommandResult(data, f"{name} is certified")


@hospital_app.result_command("add")
def add_hospital(
    name: NameArgument,
    policy_digest: Annotated[
        str | None, typer.Option(help="Digest of the policy that it must have; '' for any policy.")
    ] = None,
    validates_only: Annotated[
        bool | None, typer.Option("--validates-only/--trains", help="Whether it stays out of all rounds.")
    ] = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Add a hospital, or change its approved policy. It takes part in the tasks that it approves."""
    node = _open_node(config)
    given = {"policy_digest": policy_digest, "validates_only": validates_only}
    node.put_hospital(name, {key: value or None for key, value in given.items() if value is not None})
    audit_command(node.config.file, f"put hospital {name}")
    return CommandResult({"name": name}, f"{name} is listed; it needs an invite to connect")


@hospital_app.result_command("remove")
def remove_hospital(name: NameArgument, config: ConfigOption = None) -> CommandResult:
    """Remove a hospital. The server disconnects it, and refuses its certificate from now on."""
    node = _open_node(config)
    node.remove_hospital(name)
    audit_command(node.config.file, f"remove hospital {name}")
    return CommandResult({"name": name}, f"{name} is removed, and can no longer connect")


def _open_node(config: Path | None) -> "Node":
    from deploy.node.operations import Node
    from tier_global.node.settings import open_settings

    return Node(open_settings(config))


app.add_typer(build_token_app("node"), name="token")
app.add_typer(build_maintenance_app("node", "deploy.node.maintenance"))
app.add_typer(main.app)
