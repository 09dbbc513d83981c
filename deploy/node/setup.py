"""Setup of a node's folder in atomic, idempotent steps, and signing and renewal of certificates."""

import json
import os
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

from collegium.common.chain.endpoint import Endpoint
from collegium.common.cli.output import bad_input
from collegium.common.http.ca_bundle import CA_VARIABLE
from collegium.common.http.client import Transport
from collegium.common.http.proxies import apply_proxy_settings
from collegium.common.machine.commands import run_as_owner, validate_input
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.operations.commands import LocalCaller
from collegium.common.machine.operations.declaration import Operation
from collegium.common.system.api_settings import API_FOLDER
from collegium.common.system.files import atomic_write
from collegium.common.system.privileges import (
    find_owner,
    require_delegated,
    require_root_only,
    switch_to_owner,
)
from collegium.common.system.settings_file import render_toml
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.protocol.invite import Invite
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.versions import NODE_SETTINGS
from tier_global.daemon.doctor import describe_council
from tier_global.daemon.membership import enrol
from tier_global.flower.bundle import installed_bundle
from tier_global.flower.key import create_flower_key
from tier_global.keys import SigningKey, create_key, read_key
from tier_global.node.config import SETTINGS_FILE, NodeConfig
from tier_global.node.factory import connect_chain, is_hub_endpoint, read_deployment, resolve_rpc_endpoint
from tier_global.node.settings import open_settings, settings_as_owner
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_local.common.network import Network
from tier_local.nvflare.provisioning import provision
from tier_local.nvflare.provisioning.kit import Kit, KitRole
from tier_local.nvflare.provisioning.members import find_members_folder

ENROLMENT_FILE = "enrolment.json"
MODELS_FOLDER = Path(API_FOLDER, "models")
"""Has a subfolder for each task whose model was fetched, named by the task's number."""
KEY_FILE = "node.key"
ROTATED_KEYS_FOLDER = "signing-keys"
"""One folder for all later keys, so that it can be hidden from a service before they exist."""
FEDERATION = Path("federation")
CA_FOLDER, SERVER_KIT, ADMIN_KIT = (FEDERATION / name for name in ("ca", KitRole.SERVER, KitRole.ADMIN))
_HEAD = """\
# Settings of this network's node; check them with `collegium node doctor`. Paths are relative to this file.
# Restart the node after a change. Changes to allowed_bundles, key_file, api and [network] apply immediately.
# Remove a hospital with `collegium node hospital --remove`, which also revokes its key.

"""


@dataclass(frozen=True)
class NodeOptions:
    """The operator's choices for a new ``node.toml``; the invite supplies the rest."""

    rpc_url: str
    network: Mapping[str, Any]
    """The ``[network]`` table, without name and admin kit."""
    server: tuple[str, int] | None
    """Host and port of the network's NVFlare server; None if inner rounds run on this machine."""
    own_ca: str | None = None
    """PEM certificates of a private CA that the network trusts."""
    extra_settings: Mapping[str, Any] = field(default_factory=dict)
    """Further settings for ``node.toml``."""


@dataclass(frozen=True)
class NodeSummary:
    """The result of a node's setup: values to verify out of band, and the port of its server."""

    network: str
    enrolment: int
    check_number: str
    address: str
    signer: str
    council: str
    deployment_sha256: str
    ca_fingerprint: str | None
    """Fingerprint of the network's CA, if it has one."""
    server_port: int | None


@translate_errors()
def set_up_node(
    folder: Path, invite: Invite | None, options: NodeOptions | None, owner: SigningKey | None
) -> NodeSummary:
    """Create a node's missing keys, certificates and ``node.toml``, and submit its enrolment to the hub.

    Safe to repeat: existing files are kept, and an invite is used only once.

    Args:
        folder: The node's folder.
        invite: The hub admin's invite; required until the node is enrolled.
        options: Required until ``node.toml`` exists.
        owner: The key of the network's account, if it differs from the node's signing key.

    Returns:
        The node's addresses and fingerprints, for the operator to confirm by telephone.

    Raises:
        CommandError: The options or the invite do not fit, or the chain or the hub fails or refuses.
    """
    if not (folder / SETTINGS_FILE).exists():
        assert invite is not None
        assert options is not None
        _make_files(folder, invite, options, owner)
    config = open_settings(folder / SETTINGS_FILE)
    network = Network.read(config.file)
    if invite is not None and not config.deployment_file.exists():
        _adopt_contracts(config, invite)
    deployment = read_deployment(config)
    if invite is not None and (invite.network, invite.deployment) != (network.name, deployment):
        raise bad_input(
            f"the invite is for another network or consortium than {folder}: choose another --folder"
        )
    council = describe_council(connect_chain(config), deployment)
    if invite is not None:
        _enrol(config, invite, owner)
    if config.api is not None:
        # Imported late, because `collegium node start` does not need SQLAlchemy.
        from collegium.common.machine.api.store import ApiStore

        ApiStore(config.file).create_first_token()
    ca_folder, enrolled = config.ca_folder, json.loads((folder / ENROLMENT_FILE).read_bytes())
    return NodeSummary(
        network=network.name,
        enrolment=enrolled["enrolment"],
        check_number=enrolled["check_number"],
        address=config.address,
        signer=read_key(config.key_file, config.wallet).address,
        council=council,
        deployment_sha256=sha256_digest(deployment.to_json()).removeprefix("0x"),
        ca_fingerprint=provision.read_ca_fingerprint(ca_folder) if ca_folder and ca_folder.exists() else None,
        server_port=read_server_address(network)[1],
    )


def read_server_address(network: Network) -> tuple[str, int] | tuple[None, None]:
    """Return the host and port of a network's server, if it has one."""
    return Kit.load(network.admin_kit).server_address() if network.admin_kit else (None, None)


def get_members_folder(config: NodeConfig) -> Path:
    """Return the folder of the list of keys that the network's server accepts."""
    return find_members_folder(config.server_kit or config.file.parent / SERVER_KIT)


def load_checked_config(file: Path) -> NodeConfig:
    """Read the settings, and check that root may switch to the owner of the `server_kit` that they name."""
    with settings_as_owner(file) as (config, user):
        kit = config.server_kit
    if kit is not None and user is not None:
        require_delegated(kit, user)
    if kit is not None and find_owner(kit) is None:
        require_root_only(kit, recursive=True)
    return config


def certify_local_hospital(settings_file: Path, hospital_file: Path) -> None:
    """Certify the key of a hospital on the node's own machine, which needs no invite.

    Each step runs as the user who owns the folder that it changes.

    Raises:
        CommandError: The node does not list the hospital, or the hospital has pinned another CA.
    """
    # Imported here, because the node's long-running processes do not need it.
    from tier_local.nvflare.provisioning.hospital import HospitalSettings, install_certificate

    def read_request() -> tuple[str, bytes]:
        hospital = HospitalSettings.read(hospital_file)
        return hospital.name, hospital.request_file.read_bytes()

    def sign() -> bytes:
        config = NodeConfig.load(settings_file)
        if name not in [site.name for site in Network.read(settings_file).sites]:
            raise bad_input(f"{hospital_file} names a hospital that is not in {settings_file}")
        return provision.sign_request(require_ca_folder(config), request, name, get_members_folder(config))

    name, request = run_as_owner(hospital_file.parent, tuple[str, bytes], read_request)
    signed = run_as_owner(settings_file.parent, bytes, sign)
    run_as_owner(
        hospital_file.parent,
        type(None),
        lambda: install_certificate(HospitalSettings.read(hospital_file), signed),
    )


def renew(settings_file: Path) -> datetime:
    """Replace the TLS keys and certificates of the network's NVFlare server and of the node's admin client.

    Each step runs as the user who owns the folder that it changes. The node's signing key is not affected.
    Running processes use the new certificates after a restart.

    Returns:
        When the server's new certificate expires.

    Raises:
        CommandError: The server's kit or the CA is missing or inaccessible.
    """
    config = load_checked_config(settings_file)
    with switch_to_owner(settings_file):
        kit, network = config.server_kit, Network.read(settings_file)
    if kit is None or not os.access(kit, os.W_OK):
        raise bad_input(
            f"server_kit in {settings_file} is missing or belongs to another user: run this as root"
        )

    until: datetime = _renew_kits.perform(
        LocalCaller("node", settings_file, None),
        settings_file=settings_file,
        config=config,
        network=network,
        kit=kit,
    )
    return until


@Operation(route=None, command=None, audit="renew the certificates")
def _renew_kits(settings_file: Path, config: NodeConfig, network: Network, kit: Path) -> datetime:
    def create_request() -> bytes:
        old = Kit.load(kit)
        return provision.create_request(kit, network.name, old.name, old.role, old.server_address()[1])

    def sign() -> tuple[bytes, str]:
        ca_folder, members = require_ca_folder(config), get_members_folder(config)
        if network.admin_kit is not None:
            admin = provision.build_admin_name(network.name)
            provision.issue_kit(ca_folder, network.name, admin, network.admin_kit, members)
        # The server's user wrote the request, and must not choose the name.
        host, _ = provision.read_server_address(ca_folder)
        signed = provision.sign_request(ca_folder, request, host, members)
        return signed, provision.read_ca_fingerprint(ca_folder)

    def install() -> datetime:
        return provision.install_kit(kit, signed, fingerprint).certificate().not_valid_after_utc

    request = run_as_owner(kit, bytes, create_request)
    signed, fingerprint = run_as_owner(settings_file.parent, tuple[bytes, str], sign)
    return run_as_owner(kit, datetime, install)


def require_ca_folder(config: NodeConfig) -> Path:
    """Return the folder of the network's CA. Raises `CommandError` if none is set."""
    if config.ca_folder is None:
        raise bad_input(f"{config.file} does not set ca_folder")
    return config.ca_folder


def _make_files(folder: Path, invite: Invite, options: NodeOptions, owner: SigningKey | None) -> None:
    """Create the node's files. ``node.toml`` comes last, so that a failed run can use other options."""
    settings, network = _build_settings(invite, options)
    atomic_write(folder / "deployment.json", invite.deployment.to_json())
    for name, certificates in (("hub_ca_file", invite.hub_ca), ("ca_file", options.own_ca)):
        if certificates is not None:
            atomic_write(folder / settings[name], certificates.encode())
    if options.own_ca is not None:
        # The node's user may not be able to read the file that it came from.
        os.environ[CA_VARIABLE] = str(folder / settings["ca_file"])
    apply_proxy_settings(settings.get("proxy_url"), settings.get("no_proxy", ()))
    # Verify that the endpoint serves the consortium's chain before saving it.
    transport = None
    if invite.hub_ca is not None and is_hub_endpoint(options.rpc_url, invite.hub_url):
        try:
            transport = Transport(
                ssl.create_default_context(cafile=folder / settings["hub_ca_file"]), "the invite"
            )
        except ssl.SSLError as error:
            raise bad_input("the invite's CA certificate is invalid: ask for a new invite") from error
    endpoint = Endpoint(options.rpc_url, transport=transport)
    describe_council(JsonRpcChainView(endpoint, invite.deployment), invite.deployment)
    # A container engine would create this mount point for root, and no key could be rotated.
    (folder / ROTATED_KEYS_FOLDER).mkdir(mode=0o700, exist_ok=True)
    key_file = folder / KEY_FILE
    key = read_key(key_file) if key_file.exists() else create_key(key_file)
    if (flower_key := settings["flower_key_file"]) and not (folder / flower_key).exists():
        create_flower_key(folder / flower_key)
    if options.server is not None:
        _make_federation(folder, invite.network, *options.server)
    text = render_toml(NodeConfig, settings | {"address": (owner or key).address}, NODE_SETTINGS)
    text += "\n[network]\n\n" + render_toml(Network, network)
    # Private, because an RPC URL often contains an API key.
    atomic_write(folder / SETTINGS_FILE, (_HEAD + text).encode(), is_private=True)


def _adopt_contracts(config: NodeConfig, invite: Invite) -> None:
    """Store an invite's contracts at a node whose upgrade has retired the earlier ones."""
    if (invite.network, invite.hub_url) != (config.network_name, config.hub_url):
        raise bad_input(f"the invite is for another network or hub than {config.file}: ask for a new one")
    describe_council(JsonRpcChainView(resolve_rpc_endpoint(config), invite.deployment), invite.deployment)
    atomic_write(config.deployment_file, invite.deployment.to_json())


def _build_settings(invite: Invite, options: NodeOptions) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the validated settings without ``address``, and the ``[network]`` table."""
    has_tls = str(options.extra_settings.get("superlink_url", invite.hub_url)).startswith("https://")
    settings: dict[str, Any] = {
        "rpc_url": options.rpc_url,
        "ca_file": options.own_ca and "own-ca.pem",
        "hub_url": invite.hub_url,
        "hub_ca_file": invite.hub_ca and "hub-ca.pem",
        "signer_socket": "signer/socket",
        "flower_key_file": "flower.key" if has_tls else None,
        "allowed_bundles": [installed_bundle()],
        **options.extra_settings,
    }
    network = {"name": invite.network, **options.network}
    if options.server is not None:
        settings |= {"server_kit": SERVER_KIT, "ca_folder": CA_FOLDER}
        network |= {"environment": "production", "admin_kit": ADMIN_KIT}
    for site in network["sites"]:
        provision.check_site_name(site["name"])
    validate_input(NodeConfig, settings | {"address": ZERO_ADDRESS})
    validate_input(Network, network)
    return settings, network


def _make_federation(folder: Path, network: str, host: str, port: int) -> None:
    ca_folder = folder / CA_FOLDER
    ca_folder.parent.mkdir(exist_ok=True)
    ca_folder.parent.chmod(0o711)
    if not ca_folder.exists():
        provision.create_ca(ca_folder, network, host, port)
    if (existing := provision.read_server_address(ca_folder)) != (host, port):
        raise bad_input(
            f"{ca_folder} was created for the server {existing[0]}:{existing[1]}: "
            f"give that host and port, or remove {ca_folder.parent}"
        )
    for name, kit in ((host, SERVER_KIT), (provision.build_admin_name(network), ADMIN_KIT)):
        (folder / kit).mkdir(mode=0o700, exist_ok=True)
        if not (folder / kit / "startup").exists():
            provision.issue_kit(ca_folder, network, name, folder / kit)


def _enrol(config: NodeConfig, invite: Invite, owner: SigningKey | None) -> None:
    file, digest = config.file.with_name(ENROLMENT_FILE), sha256_digest(invite.secret.encode())
    before = json.loads(file.read_bytes()) if file.exists() else {}
    if before.get("invite") == digest:
        return
    # Reuse the stored fingerprint: by now the server's kit may belong to another user.
    certificate = before.get("certificate") or _server_fingerprint(config)
    number, check_number = enrol(config, invite, owner or read_key(config.key_file), certificate)
    state = {"enrolment": number, "check_number": check_number, "invite": digest, "certificate": certificate}
    atomic_write(file, json.dumps(state).encode())


def _server_fingerprint(config: NodeConfig) -> str:
    if config.server_kit is None:
        return ZERO_DIGEST
    require_root_only(config.server_kit, recursive=True)
    return sha256_digest(ssl.PEM_cert_to_DER_cert(Kit.load(config.server_kit).certificate_file.read_text()))
