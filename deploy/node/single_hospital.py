"""A node and its only site on one machine: the site's certificate, and one systemd target for both."""

import re
from pathlib import Path

from collegium.common.cli.output import bad_input
from collegium.common.machine.commands import run_as_owner
from collegium.common.machine.installation import Installation
from collegium.common.machine.operations.commands import LocalCaller
from collegium.common.machine.units import SYSTEM_UNIT_FOLDER, write_units
from collegium.common.system.settings_file import update_setting
from contracts.names import slugify
from deploy.node.setup import certify_local_hospital
from tier_global.node.config import NodeConfig
from tier_local.common.network import RESERVED_SITE_NAMES, SITE_NAME_PATTERN
from tier_local.nvflare.provisioning.hospital import count_default_threads, init_hospital, render_settings
from tier_local.nvflare.provisioning.provision import normalize_fingerprint

TARGET = "collegium.target"
_SERVICES = ("collegium-node", "collegium-node-api", "collegium-hospital", "collegium-hospital-api")
"""The server's and the signer's units are already part of the node's."""
_TARGET_UNIT = """\
[Unit]
Description=Collegium: a single hospital's node and site
Wants=collegium-node.service collegium-hospital.service

[Install]
WantedBy=multi-user.target
"""


def derive_site_name(network: str) -> str:
    """Return the network's name in the form of a site's name, or `hospital` if it has no such form."""
    name = slugify(network)[:40]
    is_usable = re.fullmatch(SITE_NAME_PATTERN, name) and name not in {*RESERVED_SITE_NAMES, "localhost"}
    return name if is_usable else "hospital"


def delegate_decisions(node_file: Path) -> None:
    """Make a node follow its hospital's decisions, unless its settings already say whether it does."""
    if "follows_hospitals" not in NodeConfig.load(node_file).model_fields_set:
        with LocalCaller("node", node_file, None).audited("set follows_hospitals"):
            update_setting(node_file, "follows_hospitals", True)


def certify_site(
    node: Installation, site: Installation, name: str, network: str, ca_fingerprint: str, device: str | None
) -> None:
    """Create whichever of the site's settings, key and certificate are missing.

    Raises:
        CommandError: The existing site belongs to another network, or `device` is invalid.
    """
    values = {
        "name": name,
        "network": network,
        "ca_fingerprint": ca_fingerprint,
        "data_folder": "records",
        "threads": count_default_threads(),
        "device": device,
    }
    text = render_settings(values | site.build_settings()) if site.is_new else None

    def set_up() -> bool:
        hospital = init_hospital(site.file, text)
        if normalize_fingerprint(hospital.ca_fingerprint) != normalize_fingerprint(ca_fingerprint):
            raise bad_input(f"{site.file} belongs to another network: move its folder away", "foreign_invite")
        return hospital.has_kit

    with site.set_up(has_invite=False):
        if not run_as_owner(site.home, bool, set_up):
            with LocalCaller("node", node.file, None).audited(f"certify the hospital {name}"):
                certify_local_hospital(node.file, site.file)


def write_target() -> None:
    """Write the target that starts, stops and restarts all services. Drop-ins outlast an `upgrade`."""
    write_units({TARGET: _TARGET_UNIT}, SYSTEM_UNIT_FOLDER)
    for service in _SERVICES:
        write_units(
            {"target.conf": f"[Unit]\nPartOf={TARGET}\n"}, SYSTEM_UNIT_FOLDER / f"{service}.service.d"
        )
