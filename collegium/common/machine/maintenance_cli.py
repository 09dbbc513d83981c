"""The commands ``stop``, ``backup``, ``restore`` and ``upgrade`` of all roles, and options of ``init``."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Protocol

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, ErrorTranslator, bad_input, print_status
from collegium.common.machine import encryption
from collegium.common.machine.commands import ConfigOption
from collegium.common.machine.errors import translate_errors

if TYPE_CHECKING:
    from collegium.common.machine.backup_archive import BackupRequest
    from collegium.common.system.settings_file import MachineRole

_USER_HELP = "The service's system user (as root), if not the default."
_OutOption = Annotated[
    Path | None, typer.Option(help="The backup file to create: a ZIP archive, encrypted with age.")
]
_RecipientOption = Annotated[
    list[str] | None, typer.Option(help="Encrypt the backup to this public key (age1…). Repeatable.")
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
    folder: Annotated[
        Path | None, typer.Option(readable=False, help="Folder for all files, if not the default.")
    ] = None
    user: Annotated[str | None, typer.Option(help=_USER_HELP)] = None
    start: Annotated[bool, typer.Option("--start", help="Then enable and start the systemd units.")] = False


class RoleMaintenance(Protocol):
    """A role's maintenance steps. Lines that a method returns or yields are for the operator."""

    def find_settings(self, given: Path | None) -> Path:
        """Return the path of the settings, given the value of ``--config``."""

    def stop(self, file: Path) -> None:
        """Stop the services of the machine with the settings ``file``, which need not be valid."""

    def back_up(self, file: Path, request: "BackupRequest") -> list[str]:
        """Back up the machine with the settings ``file``, which may be running."""

    def restore(
        self,
        backup_file: Path,
        identity_files: Sequence[Path],
        config: Path | None,
        user: str | None,
        may_replace: bool,
        keys_folder: Path | None,
    ) -> Iterable[str]:
        """Restore a backup, given the values of the command's options."""

    def upgrade(self, file: Path, request: "BackupRequest | None") -> Iterable[str]:
        """Adapt the machine with the settings ``file`` to the installed version, after any backup."""


def build_maintenance_app(
    role: "MachineRole", module: str, translate: ErrorTranslator = translate_errors
) -> typer.Typer:
    """Build a role's commands ``stop``, ``backup``, ``restore`` and ``upgrade``.

    Args:
        role: Whose commands they are.
        module: The module whose ``MAINTENANCE`` is a `RoleMaintenance`. Imported only when a command runs.
        translate: Re-raises the role's expected errors as `CommandError`.
    """
    app = CommandGroup(translate)

    def load() -> RoleMaintenance:
        maintenance: RoleMaintenance = import_module(module).MAINTENANCE
        return maintenance

    @app.result_command("stop")
    def stop(config: ConfigOption = None) -> CommandResult:
        """Stop the services that systemd or a plain `start` runs, and wait until they have ended."""
        load().stop(load().find_settings(config))
        return CommandResult({"is_running": False}, f"The {role} is stopped.")

    @app.result_command("backup")
    def backup(
        out: _OutOption = None,
        recipient: _RecipientOption = None,
        new_key: Annotated[
            Path | None,
            typer.Option(help="Only create a key for backups in this new file, and print its public part."),
        ] = None,
        config: ConfigOption = None,
    ) -> CommandResult:
        """Back up the settings, keys and state that a new machine would need. Services may keep running."""
        if new_key is not None and not (out or recipient):
            public_key = encryption.create_backup_key(new_key)
            return CommandResult({"file": str(new_key), "recipient": public_key}, public_key)
        if new_key is not None or (request := _parse_request(out, recipient)) is None:
            raise bad_input("give either --out and --recipient, or --new-key", "bad_usage")
        notices = load().back_up(load().find_settings(config), request)
        lines = [f"The backup is {out}. Only a recipient's private key can restore it.", *notices]
        return CommandResult({"file": str(out), "notices": notices}, "\n".join(lines))

    @app.result_command("restore")
    def restore(
        file: Annotated[Path, typer.Argument(help="A file from `backup`.")],
        identity: Annotated[
            list[Path] | None, typer.Option(help="File with the backup's private key. Repeatable.")
        ] = None,
        user: Annotated[str | None, typer.Option(help=_USER_HELP, hidden=role == "hub")] = None,
        replace: Annotated[
            bool,
            typer.Option("--replace", help="Overwrite a database that is not empty.", hidden=role != "hub"),
        ] = False,
        keys: Annotated[
            Path | None,
            typer.Option(
                help="For a backup of 0.2.0: the folder from its `--keys-out`.", hidden=role != "hub"
            ),
        ] = None,
        config: ConfigOption = None,
    ) -> CommandResult:
        """Set up a machine from a backup, instead of `init`. Repeat the command if it is interrupted."""
        notices = _report(load().restore(file.absolute(), identity or (), config, user, replace, keys))
        return CommandResult({"notices": notices}, f"The {role} is restored.")

    @app.result_command("upgrade")
    def upgrade(
        out: _OutOption = None, recipient: _RecipientOption = None, config: ConfigOption = None
    ) -> CommandResult:
        """After installing a new version: migrate the settings and the state, and regenerate service files.

        With --out it makes a backup first. A hub does not migrate its database without one.
        """
        import collegium

        notices = _report(load().upgrade(load().find_settings(config), _parse_request(out, recipient)))
        text = f"The {role} is upgraded to Collegium {collegium.__version__}."
        return CommandResult({"version": collegium.__version__, "notices": notices}, text)

    return app


def _parse_request(out: Path | None, public_keys: Sequence[str] | None) -> "BackupRequest | None":
    from collegium.common.machine.backup_archive import BackupRequest

    if out is None and public_keys:
        raise bad_input("--recipient needs --out, the backup file to create", "bad_usage")
    return None if out is None else BackupRequest(out.absolute(), encryption.parse_recipients(public_keys))


def _report(notices: Iterable[str]) -> list[str]:
    """Print each line when it arrives, because a later step may fail."""
    lines = []
    for line in notices:
        print_status(line)
        lines.append(line)
    return lines
