"""The hub's side of the commands ``stop``, ``backup``, ``restore`` and ``upgrade``."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.backup_archive import BackupRequest, read_backup
from collegium.common.machine.services import stop_services
from collegium.common.system.privileges import acting_as, require_root_only
from collegium.common.system.settings_file import upgrade_settings
from contracts.protocol.deployment import OtherContractVersionError
from contracts.versions import HUB_SETTINGS
from deploy.hub.backup import back_up_hub
from deploy.hub.backup_folders import read_backup_folders
from deploy.hub.components import Component
from deploy.hub.restore import restore
from deploy.hub.settings_file import SYSTEM_STATE_FOLDER, choose_settings_file, require_settings_file
from deploy.hub.steps import read_schema_revision
from deploy.hub.units import TARGET
from deploy.hub.upgrade import upgrade
from orchestrator.cli.server import audit_local_operation, load_hub_settings, use_config
from orchestrator.cli.system_users import find_service_user
from orchestrator.common.settings_file import DEFAULT_FILE

_DEPLOY_NEXT = (
    "The hub cannot start before it has new contracts.",
    "Next: deploy them with `collegium hub init --member ADDRESS --threshold N`.",
)


class HubMaintenance:
    """The hub's `RoleMaintenance`."""

    def find_settings(self, given: Path | None) -> Path:
        """Return the path of hub.toml."""
        _select(given)
        return require_settings_file()

    def stop(self, file: Path) -> None:
        """Stop all components."""
        stop_services("hub", file, [TARGET, *(f"collegium-{component}.service" for component in Component)])

    def back_up(self, file: Path, request: BackupRequest) -> list[str]:
        """Write a backup. Raises `CommandError` afterwards if it lacks damaged artifacts."""
        damaged = back_up_hub(settings := load_hub_settings(), file, request)
        with acting_as(find_service_user(settings)):
            audit_local_operation(settings, "backup")
        if damaged:
            raise CommandError(
                f"the backup is {request.path}, but {', '.join(damaged)} are damaged on the hub: recover "
                "them from an older backup",
                code="damaged_artifacts",
            )
        return []

    def restore(
        self,
        backup_file: Path,
        identity_files: Sequence[Path],
        config: Path | None,
        user: str | None,
        may_replace: bool,
        keys_folder: Path | None,
    ) -> Iterator[str]:
        """Restore a stopped hub, and bring it up to date with the chain."""
        if user is not None:
            raise bad_input("a hub has no --user: the setting `user` in hub.toml names it", "bad_usage")
        _select(config)
        if (file := choose_settings_file()).exists():
            state = load_hub_settings().state_folder
        else:
            state = SYSTEM_STATE_FOLDER if file == DEFAULT_FILE else file.parent
        # A hub's backup may not fit in memory.
        scratch = next(filter(os.path.isdir, (state, *state.parents)))
        if backup_file.is_dir():
            opened = read_backup_folders(backup_file, keys_folder, identity_files, file, scratch)
        elif keys_folder is None:
            opened = read_backup(backup_file, identity_files, "hub", scratch)
        else:
            raise bad_input(f"{backup_file} holds the hub's keys: omit --keys", "bad_usage")
        with opened as backup:
            yield from (f"created {line}" for line in restore(file, backup, may_replace=may_replace))
        if load_hub_settings().deployment_file.exists():
            yield "Next: `collegium hub doctor`, start the hub, and issue new API tokens."
        else:
            yield from _DEPLOY_NEXT
            yield "Then: start the hub, issue new API tokens, and invite every network again."

    def upgrade(self, file: Path, request: BackupRequest | None) -> Iterator[str]:
        """Migrate the settings and the database, and regenerate the service files."""
        before = file.read_bytes()
        upgrade_settings(file, HUB_SETTINGS)
        settings = load_hub_settings()
        revision = read_schema_revision(settings)
        try:
            yield from (f"created {line}" for line in upgrade(settings, file, request))
        except (CommandError, OtherContractVersionError):
            # The earlier release can still run this hub, but cannot read migrated settings.
            if read_schema_revision(settings) == revision:
                file.write_bytes(before)
            raise
        restart = "`systemctl daemon-reload` if systemd runs the hub, then restart the hub."
        if settings.deployment_file.exists():
            yield f"Next: {restart}"
        else:
            yield from _DEPLOY_NEXT
            yield f"Then: {restart} Invite every network again."


def _select(given: Path | None) -> None:
    """Make the value of ``--config`` this command's settings."""
    if given is not None:
        require_root_only(given)
        use_config(given)


MAINTENANCE = HubMaintenance()
