"""The ``backup``, ``restore`` and ``upgrade`` commands of a node or a hospital, and options of ``init``."""

import os
import time
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO, Protocol

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, bad_input
from collegium.common.machine import encryption
from collegium.common.machine.encryption import IdentityOption, RecipientOption
from collegium.common.machine.errors import ConflictError, translate_errors
from collegium.common.machine.token_cli import ConfigOption

if TYPE_CHECKING:
    from collegium.common.system.settings_file import Machine

FolderOption = Annotated[
    Path | None, typer.Option(readable=False, help="Folder for all files, if not the default.")
]
UserOption = Annotated[
    str | None, typer.Option(help="The service's system user (as root), if not the default.")
]


@dataclass(frozen=True)
class InitOptions:
    """The options that ``node init`` and ``hospital init`` share."""

    proxy_url: Annotated[
        str | None,
        typer.Option(help="The service's HTTP proxy; '' for none. Default: this shell's HTTPS_PROXY."),
    ] = None
    api_port: Annotated[
        int | None,
        typer.Option(min=0, help="Loopback port of the REST API; 0 for none. Default: 8110, at a node 8111."),
    ] = None
    folder: FolderOption = None
    user: UserOption = None
    start: Annotated[bool, typer.Option("--start", help="Then enable and start the systemd units.")] = False


class _Maintenance(Protocol):
    """The interface of a machine's `maintenance` module."""

    RESTORE_NOTICE: str

    def back_up(self, file: Path, out: BinaryIO) -> list[str]: ...

    def finish_restore(self, file: Path, old_folder: Path, /) -> None: ...

    def upgrade(self, file: Path) -> dict[str, str]: ...


def build_maintenance_app(machine: "Machine", module: str) -> typer.Typer:
    """Build the ``backup``, ``restore`` and ``upgrade`` commands of a node or a hospital.

    Args:
        machine: The kind of machine.
        module: The name of its maintenance module, which is imported only when a command runs.
    """
    app = CommandGroup(translate_errors)

    def load() -> _Maintenance:
        return import_module(module)

    app.result_command("backup-key")(encryption.create_backup_key)

    @app.result_command("backup")
    def backup(
        out: Annotated[Path, typer.Option(help="The file to create: a ZIP archive, encrypted with age.")],
        recipient: RecipientOption = None,
        config: ConfigOption = None,
    ) -> CommandResult:
        """Back up the settings, keys and logs that a new machine would need. The service may keep running."""
        from collegium.common.system.privileges import create_folders
        from collegium.common.system.settings_file import find_settings

        file, recipients = find_settings(machine, config), encryption.parse_recipients(recipient)
        if out.exists():
            raise bad_input(f"{out} exists: choose a new file")
        create_folders(out.absolute().parent)
        with _open_memory_file() as archive:
            notices = load().back_up(file, archive)
            archive.seek(0)
            encryption.encrypt(encryption.read_chunks(archive), out, recipients)
        lines = [f"The backup is {out}. Only a recipient's private key can restore it.", *notices]
        return CommandResult({"file": str(out), "notices": notices}, "\n".join(lines))

    @app.result_command("restore")
    def restore(
        file: Annotated[Path, typer.Argument(help="A file from `backup`.")],
        identity: IdentityOption = None,
        folder: FolderOption = None,
        user: UserOption = None,
    ) -> CommandResult:
        """Set up a new machine from a backup, instead of `init`. Repeat the command if it is interrupted."""
        from collegium.common.system.privileges import resolve_folder
        from collegium.common.system.settings_file import default_folder

        home, notices = resolve_folder(folder or default_folder(machine)), []
        with _open_memory_file() as archive:
            if encryption.is_encrypted(file):
                encryption.decrypt(file, archive.write, encryption.read_identities(identity))
            else:
                archive.write(file.read_bytes())
                notices.append(f"{file} {encryption.UNENCRYPTED_NOTICE}.")
            notices += _restore(machine, load(), archive, home, user)
        return CommandResult({"folder": str(home), "notices": notices}, "\n".join(notices))

    @app.result_command("upgrade")
    def upgrade(config: ConfigOption = None) -> CommandResult:
        """After installing a new version: migrate the settings, and regenerate the service files."""
        import collegium
        from collegium.common.system.settings_file import find_settings

        _upgrade_settings(machine, file := find_settings(machine, config))
        notices = _upgrade(machine, load(), file)
        lines = [f"The {machine} is ready to start with Collegium {collegium.__version__}.", *notices]
        return CommandResult({"version": collegium.__version__, "notices": notices}, "\n".join(lines))

    return app


def _open_memory_file() -> BinaryIO:
    """Open a file that has no place on disk. Unbuffered, because a forked process shares its position."""
    return open(os.memfd_create("backup"), "w+b", buffering=0)


def _upgrade_settings(machine: "Machine", file: Path) -> None:
    from collegium.common.machine.commands import run_as_owner
    from collegium.common.system.privileges import resolve_folder
    from collegium.common.system.settings_file import upgrade_settings
    from contracts.versions import HOSPITAL_SETTINGS, NODE_SETTINGS

    home, file_format = resolve_folder(file.parent), NODE_SETTINGS if machine == "node" else HOSPITAL_SETTINGS
    run_as_owner(home, type(None), lambda: upgrade_settings(home / file.name, file_format))


def _upgrade(machine: "Machine", steps: _Maintenance, file: Path) -> list[str]:
    from collegium.common.machine.units import install_units
    from collegium.common.system.privileges import resolve_folder
    from collegium.common.system.settings_file import default_folder

    home = resolve_folder(file.parent)
    units = steps.upgrade(home / file.name)
    is_system_install = os.geteuid() == 0 and home == default_folder(machine).resolve()
    return install_units(units, home, is_system_install=is_system_install)


def _restore(
    machine: "Machine", steps: _Maintenance, backup: BinaryIO, home: Path, user: str | None
) -> list[str]:
    from collegium.common.machine.backup_archive import RESTORE_MARKER, extract_backup, verify_backup
    from collegium.common.machine.commands import make_folder, owner_name, run_as_owner
    from collegium.common.system.api_settings import API_FOLDER, FIRST_TOKEN_FILE

    manifest, file = verify_backup(backup, machine), home / f"{machine}.toml"
    # The old machine's service user chose the backup's paths and settings, so root must not act on them.
    user = user or (f"collegium-{machine}" if os.geteuid() == 0 else None)
    make_folder(home, user)
    if user not in (None, owner_name(home)):
        raise ConflictError(
            f"{home} is not empty, and belongs to {owner_name(home)}: move it away", "not_empty"
        )
    notices = run_as_owner(home, list[str], lambda: extract_backup(backup, manifest, home))
    _upgrade_settings(machine, file)
    steps.finish_restore(file, manifest.folder)
    notices += _upgrade(machine, steps, file)
    run_as_owner(home, type(None), (home / RESTORE_MARKER).unlink)
    return [
        f"{home} has the state of {time.strftime('%F %R UTC', time.gmtime(manifest.created_unix_s))}.",
        steps.RESTORE_NOTICE,
        f"All API tokens are revoked. A new one is in {home / API_FOLDER / FIRST_TOKEN_FILE}.",
        *notices,
    ]
