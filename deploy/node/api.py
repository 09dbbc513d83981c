"""A node's REST API: the routes of its operations, and what its process needs."""

import os
from dataclasses import replace
from pathlib import Path

from collegium.common.cli.output import print_status
from collegium.common.machine.api.app import Health, MachineApi
from collegium.common.machine.api.notifications import NotifySettings
from collegium.common.machine.operations.routes import build_routers
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.sandbox import Sandbox
from deploy.node.node import NodeInstallation, serve_invites
from deploy.node.operations import OPERATIONS
from deploy.node.setup import get_members_folder
from tier_global.flower.supernode.message_sandbox import build_node_sandbox
from tier_global.node.settings import open_settings


def _configure(file: Path) -> tuple[ApiSettings | None, Sandbox]:
    config = open_settings(file)
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    node = build_node_sandbox(config, file.parent)
    readable = (*node.read, config.key_file, config.flower_key_file)
    writable = (*node.write, config.ca_folder, get_members_folder(config))
    return config.api, replace(
        node,
        read=tuple(path for path in readable if path and os.path.exists(path)),
        write=tuple(path for path in writable if path and os.path.exists(path)),
    )


def _read_startup_settings(file: Path) -> object:
    config = NodeInstallation.load(file).config
    return config.hash_startup_settings(), config.api, config.ca_folder


def _revoke_unlisted(file: Path) -> None:
    for name in NodeInstallation.load(file).revoke_unlisted_hospitals():
        print_status(
            f"{name} is no longer in `sites`, so its access is revoked; to undo that, invite it again"
        )


def _read_health(file: Path) -> Health:
    overview = NodeInstallation.load(file).read_overview()
    versions = {hospital.name: hospital.version for hospital in overview.hospitals}
    return Health(overview.problems, versions, overview.certificate_expires_unix_s)


def _read_notify_settings(file: Path) -> NotifySettings:
    config = NodeInstallation.load(file).config
    sender = f"network {config.network_name or config.address}"
    return NotifySettings(sender, config.notify, config.notify_after_minutes)


API = MachineApi(
    "Collegium node",
    build_routers("node", OPERATIONS, NodeInstallation.load),
    _configure,
    _read_startup_settings,
    _read_health,
    lambda file: NodeInstallation.load(file).list_tasks(),
    _read_notify_settings,
    _revoke_unlisted,
    run_in_background=serve_invites,
)
