"""Stop, backup, restore and upgrade of a node or a hospital. Its files are handled as their owner."""

import os
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import collegium
from collegium.common.cli.output import bad_input
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.backup_archive import (
    BackupOutput,
    BackupReader,
    BackupRequest,
    BackupWriter,
    read_backup,
)
from collegium.common.machine.commands import DECISIONS_FOLDER, make_folder, owner_name, run_as_owner
from collegium.common.machine.errors import MachineStateError
from collegium.common.machine.operations.commands import LocalCaller
from collegium.common.machine.services import stop_services
from collegium.common.machine.units import install_units
from collegium.common.system.api_settings import (
    API_FOLDER,
    DATABASE_FILE,
    FIRST_TOKEN_FILE,
    OIDC_SECRET_FILE,
    ApiSettings,
)
from collegium.common.system.files import PARTIAL_PREFIX, atomic_write
from collegium.common.system.privileges import resolve_folder
from collegium.common.system.settings_file import Machine, default_folder, find_settings, upgrade_settings
from collegium.common.web.audit_context import build_local_context
from contracts.versions import HOSPITAL_SETTINGS, NODE_SETTINGS, parse_series

_RESTORE_MARKER = "restore-in-progress"
"""A file with the manifest, which lets an interrupted restore continue with the same backup."""


@dataclass(frozen=True)
class InstallationMaintenance:
    """The `RoleMaintenance` of a node or a hospital. Its steps take the path of the settings."""

    machine: Machine
    units: Sequence[str]
    write_backup: Callable[[Path, BackupOutput], list[str]]
    """Returns what the operator must be told."""
    finish_restore: Callable[[Path], None]
    upgrade_files: Callable[[Path], dict[str, str]]
    """Returns the systemd units."""
    restore_notice: str

    def find_settings(self, given: Path | None) -> Path:
        """Return the path of the settings."""
        return find_settings(self.machine, given)

    def stop(self, file: Path) -> None:
        """Stop the services, even if the audit log is locked or broken."""
        with LocalCaller(self.machine, file, None).audited("stop", is_emergency=True):
            stop_services(self.machine, file, self.units)

    def back_up(self, file: Path, request: BackupRequest) -> list[str]:
        """Write a backup, and return what the operator must be told."""
        with LocalCaller(self.machine, file, None).audited("back up"), request.create() as out:
            return self.write_backup(file, out)

    def restore(
        self,
        backup_file: Path,
        identity_files: Sequence[Path],
        config: Path | None,
        user: str | None,
        may_replace: bool,
        keys_folder: Path | None,
    ) -> Iterator[str]:
        """Restore a backup into an empty folder, and yield what the operator must be told."""
        if may_replace:
            # A hospital would get back its spent budget, and a node would forget what it has signed.
            raise bad_input(f"a {self.machine}'s state is never replaced: restore into an empty folder")
        if keys_folder is not None:
            raise bad_input(f"a {self.machine}'s backup holds its keys: omit --keys", "bad_usage")
        file = self._choose_settings_file(config)
        home = file.parent
        with read_backup(backup_file, identity_files, self.machine) as backup:
            manifest = backup.manifest
            if parse_series(manifest.version) > parse_series(collegium.__version__):
                message = f"Collegium {manifest.version} made the backup: install that version or a later one"
                raise bad_input(message, "incompatible_version")
            # The old machine's service user chose its paths and settings, so root must not act on them.
            user = user or (f"collegium-{self.machine}" if os.geteuid() == 0 else None)
            make_folder(home, user)
            if user not in (None, owner_name(home)):
                message = f"{home} is not empty, and belongs to {owner_name(home)}: move it away"
                raise MachineStateError(message, "not_empty")
            yield from run_as_owner(home, list[str], lambda: _extract(backup, file))
        self._upgrade_settings(file)
        self.finish_restore(file)
        yield from self._install(file)
        run_as_owner(home, type(None), (home / _RESTORE_MARKER).unlink)
        yield f"{home} has the state of {time.strftime('%F %R UTC', time.gmtime(manifest.created_unix_s))}."
        yield f"All API tokens are revoked. A new one is in {home / API_FOLDER / FIRST_TOKEN_FILE}."
        yield self.restore_notice

    def upgrade(self, file: Path, request: BackupRequest | None) -> Iterator[str]:
        """Adapt a stopped machine to the installed version, and yield what the operator must be told."""
        file = resolve_folder(file.parent) / file.name
        with LocalCaller(self.machine, file, None).audited(f"upgrade to {collegium.__version__}"):
            self._upgrade_settings(file)
            if request is not None:
                yield from self.back_up(file, request)
            yield from self._install(file)

    def _choose_settings_file(self, config: Path | None) -> Path:
        name = f"{self.machine}.toml"
        if config is not None and config.suffix == ".toml":
            if config.name != name:
                raise bad_input(f"{config} is not a {name}: give another --config")
            config = config.parent
        return resolve_folder(config or default_folder(self.machine)) / name

    def _upgrade_settings(self, file: Path) -> None:
        file_format = NODE_SETTINGS if self.machine == "node" else HOSPITAL_SETTINGS
        run_as_owner(file.parent, type(None), lambda: upgrade_settings(file, file_format))

    def _install(self, file: Path) -> list[str]:
        is_system_install = os.geteuid() == 0 and file.parent == default_folder(self.machine).resolve()
        return install_units(self.upgrade_files(file), file.parent, is_system_install=is_system_install)


def add_operator_files(backup: BackupWriter, home: Path, api: ApiSettings | None) -> None:
    """Add the operator's decisions, and the API's database, client secret and certificate."""
    backup.add_entries(
        home, DECISIONS_FOLDER, f"{API_FOLDER}/{DATABASE_FILE}", f"{API_FOLDER}/{OIDC_SECRET_FILE}"
    )
    if api is not None:
        backup.add_files(*(home / each for each in (api.certificate_file, api.key_file) if each))


def _extract(backup: BackupReader, settings_file: Path) -> list[str]:
    """Extract a backup, revoke its API tokens, and return what the operator must be told.

    The settings file comes last, so no service can start with half of its files.

    Raises:
        MachineStateError: The folder holds files, other than from an interrupted restore of this backup.
    """
    home, manifest = settings_file.parent, backup.manifest.model_dump_json()
    if not ((marker := home / _RESTORE_MARKER).exists() and marker.read_text() == manifest):
        if any(not name.startswith(PARTIAL_PREFIX) for _, _, files in os.walk(home) for name in files):
            message = f"{home} is not empty, and may be newer than the backup: move it away first"
            raise MachineStateError(message, "not_empty")
        atomic_write(marker, manifest.encode())
    if settings_file.exists():
        return ["An earlier attempt had extracted all files."]
    entries = backup.map_files(home)
    kept = [file for file in entries if not file.is_relative_to(home) and file.exists()]
    for file in entries.keys() - {settings_file, *kept}:
        backup.extract(entries[file], file)
    # The log itself comes from the backup, and nothing takes effect without the settings.
    store, context = ApiStore(settings_file), build_local_context("restore a backup")
    store.audit(context, "started")
    store.reset_tokens()
    atomic_write(settings_file, backup.settings, is_private=True)
    store.audit(context, "done")
    return [f"{file} exists, and was not replaced." for file in kept]
