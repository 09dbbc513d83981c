"""Backup and upgrade of a node's installation. Each step runs as the user who owns the files."""

import math
import os
import shutil
from contextlib import suppress
from pathlib import Path

from collegium.common.cli.output import print_status
from collegium.common.machine.backup_archive import BackupOutput, open_backup, read_entries
from collegium.common.machine.commands import DECISIONS_FOLDER, chown_subfolder, run_as_owner
from collegium.common.machine.errors import MachineStateError
from collegium.common.machine.maintenance import InstallationMaintenance, add_operator_files
from collegium.common.system.files import sync_folder
from collegium.common.system.privileges import find_owner
from collegium.common.system.settings_file import update_setting
from contracts.protocol.deployment import find_earlier_version
from deploy.node.setup import (
    ENROLMENT_FILE,
    MODELS_FOLDER,
    ROTATED_KEYS_FOLDER,
    SERVER_KIT,
    get_members_folder,
    load_checked_config,
    read_server_address,
)
from deploy.node.units import render_node_units
from tier_global.flower.bundle import installed_bundle
from tier_global.flower.supernode.supervisor import is_running
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.factory import list_contract_state, list_database_files
from tier_local.common.network import Network
from tier_local.nvflare.provisioning.invites import read_invites, revoke_invite
from tier_local.nvflare.provisioning.kit import CONFIG_FOLDERS, Kit
from tier_local.nvflare.provisioning.members import edit_members
from tier_local.nvflare.runners.participant import upgrade_kit

_RESTORE_NOTICE = (
    "The server will accept the hospitals and keys of that time. Before you start the node, check "
    "`collegium node hospital`, and remove every hospital that has left or replaced its key since."
)


def back_up(file: Path, out: BackupOutput) -> list[str]:
    """Back up a node's settings, keys, CA, member list and signed messages, and return notices about it."""
    server_files = {}
    if (kit := load_checked_config(file).server_kit) is not None:
        server_files = run_as_owner(kit, dict[Path, bytes], lambda: _read_kit(kit))
    return run_as_owner(
        file.parent, list[str], lambda: _write_backup(NodeConfig.load(file), server_files, out)
    )


def upgrade(file: Path) -> dict[str, str]:
    """Adapt a stopped node's files to the installed version, and return its systemd units."""
    config = load_checked_config(file)
    _, port = run_as_owner(
        file.parent, tuple[str | None, int | None], lambda: _upgrade_node(NodeConfig.load(file))
    )
    if (kit := config.server_kit) is not None:
        run_as_owner(kit, type(None), lambda: upgrade_kit(kit))
    return render_node_units(file, config, port)


def finish_restore(file: Path) -> None:
    """Drop unsigned approvals, and give the server its kit and access to the member list."""
    config, home = load_checked_config(file), file.parent
    run_as_owner(home, type(None), Decisions(file).expire)
    if config.server_kit is None:
        return

    def share_members() -> None:
        with edit_members(folder := get_members_folder(config)):
            # They may have been used or revoked since the backup.
            for name in read_invites(folder):
                revoke_invite(folder, name)
            if folder.is_relative_to(home):
                folder.parent.chmod(0o711)

    run_as_owner(home, type(None), share_members)
    if find_owner(home) is not None and config.server_kit == home / SERVER_KIT:
        chown_subfolder(home, SERVER_KIT, "collegium-server")


def _read_kit(kit: Path) -> dict[Path, bytes]:
    return {kit / name: data for name, data in read_entries(Kit.load(kit).folder, *CONFIG_FOLDERS)}


def _write_backup(config: NodeConfig, server_files: dict[Path, bytes], out: BackupOutput) -> list[str]:
    home, network, notices = config.file.parent, Network.read(config.file), []
    with open_backup(out, "node", config.file) as backup:
        add_operator_files(backup, home, config.api)
        backup.add_files(config.key_file, config.flower_key_file, *home.glob("*.key"))
        backup.add_files(*(home / ROTATED_KEYS_FOLDER).glob("*.key"))
        archives = list(home.glob("contracts-*"))
        awaits_contracts = archives and not config.deployment_file.exists()
        backup.add_files(
            None if awaits_contracts else config.deployment_file, config.ca_file, config.hub_ca_file
        )
        backup.add_entries(home, ENROLMENT_FILE)
        for archive in archives:
            backup.add_entries(archive, *_list_retired_records(archive))
        for path in (*list_database_files(config), get_members_folder(config)):
            backup.add_entries(path.parent, path.name)
        if network.admin_kit is not None:
            backup.add_entries(network.admin_kit, *CONFIG_FOLDERS)
        if (ca := config.ca_folder) is not None:
            if ca.exists() and ca.resolve().is_relative_to(home):
                backup.add_entries(ca, ".")
            else:
                notices.append(f"It lacks the CA, which you keep apart in {ca}.")
        for path, data in server_files.items():
            backup.add_bytes(path, data)
    return notices


def _list_retired_records(archive: Path) -> list[str]:
    """Return the retired contracts' deployment, decisions and databases, but no models or caches."""
    found = (*archive.glob("*.json"), archive / DECISIONS_FOLDER, *archive.glob("**/*.sqlite"))
    return [str(path.relative_to(archive)) for path in found]


def _upgrade_node(config: NodeConfig) -> tuple[str | None, int | None]:
    """Allow this version's Flower app, and return the server's host and port."""
    if is_running(config):
        raise MachineStateError("the node is running: stop it first", "running")
    if (bundle := installed_bundle()) not in config.allowed_bundles:
        update_setting(config.file, "allowed_bundles", [*config.allowed_bundles, bundle])
    network = Network.read(config.file)
    if network.admin_kit is not None:
        upgrade_kit(network.admin_kit)
    if config.deployment_file.exists() and (
        version := find_earlier_version(config.deployment_file.read_bytes())
    ):
        _retire_contracts(config, config.file.with_name(f"contracts-{version}"))
    _archive_earlier_models(config)
    _move_rotated_keys(config)
    return read_server_address(network)


def _move_rotated_keys(config: NodeConfig) -> None:
    """Move the keys that releases up to 0.3.0 rotated into the folder that is hidden from the SuperNode."""
    home = config.file.parent
    (folder := home / ROTATED_KEYS_FOLDER).mkdir(mode=0o700, exist_ok=True)
    for file in home.glob("signer-0x*.key"):
        # The old name goes last, so that `key_file` exists wherever an upgrade is interrupted.
        with suppress(FileExistsError):
            os.link(file, folder / file.name)
        sync_folder(folder)
        if file == config.key_file:
            update_setting(config.file, "key_file", f"{ROTATED_KEYS_FOLDER}/{file.name}")
        file.unlink()


def _archive_earlier_models(config: NodeConfig) -> None:
    """Archive the models from before the present contracts, whose tasks have the same numbers."""
    home, deployment = config.file.parent, config.deployment_file
    if (archive := max(home.glob("contracts-*"), default=None)) is None:
        return
    joined_unix_s = deployment.stat().st_mtime if deployment.exists() else math.inf
    for folder in (home / MODELS_FOLDER).glob("*"):
        adapter, target = folder / "adapter.safetensors", archive / MODELS_FOLDER / folder.name
        if adapter.exists() and adapter.stat().st_mtime < joined_unix_s and not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(folder, target)


def _retire_contracts(config: NodeConfig, archive: Path) -> None:
    """Archive all that refers to tasks by number, because new contracts count from 1 again."""
    # The deployment file comes last, so that an interrupted upgrade can be repeated.
    paths = (*list_contract_state(config), config.file.with_name(DECISIONS_FOLDER), config.deployment_file)
    archive.mkdir(mode=0o700, exist_ok=True)
    for path in filter(Path.exists, paths):
        folder = archive if path.parent == config.file.parent else archive / path.parent.name
        folder.mkdir(exist_ok=True)
        shutil.move(path, folder / path.name)
    print_status(
        f"This release needs new contracts, so the old ones' state is now in {archive}. "
        "Ask the hub's admin for a new invite, and pass it to `collegium node init --invite FILE`."
    )


MAINTENANCE = InstallationMaintenance(
    "node",
    (
        "collegium-node.service",
        "collegium-node-api.service",
        "collegium-server.service",
        "collegium-signer.service",
    ),
    back_up,
    finish_restore,
    upgrade,
    _RESTORE_NOTICE,
)
