"""Logging the start of services, and finding and stopping them.

There is no PID file, whose number could be stale or forged. Instead, ``start`` gives its process a name such
as `node@3fa9c1`, and a process can rename only itself.
"""

import hashlib
import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError
from collegium.common.machine.commands import run_operation
from collegium.common.machine.operations.commands import LocalCaller
from collegium.common.machine.units import SYSTEM_UNIT_FOLDER
from collegium.common.system.isolation import Fork
from collegium.common.system.processes import set_process_name, terminate_by_name
from collegium.common.system.settings_file import Machine, MachineRole
from collegium.common.system.setup import has_systemd, run_system_command

STOP_TIMEOUT_S = 90.0
"""The same as systemd's default."""


def audit_start(machine: Machine, settings_file: Path) -> None:
    """Log a `start`. It goes on without the log, or a broken log would also take down the API's `pause`.

    Only for a `start` that includes the API's part: the units of the other parts cannot access the log.
    """
    write = partial(LocalCaller(machine, settings_file, None).audit_or_warn, "start", "started")
    # In a child, because the service would keep SQLAlchemy in memory.
    run_operation(write, type(None), Fork(keeps_files=True))


def mark_as_service(role: MachineRole, settings_file: Path) -> None:
    """Make `stop_services` send SIGTERM to this process. Call it in the main thread."""
    set_process_name(_derive_process_name(role, settings_file))


def stop_services(role: MachineRole, settings_file: Path, units: Sequence[str]) -> None:
    """Stop an installation's systemd units and foreground processes, if any, and wait for them.

    Args:
        role: The installation's role.
        settings_file: Its settings, which are not read.
        units: The role's units. They are left alone if they run another installation.

    Raises:
        CommandError: A process belongs to another user, or has not ended in time.
        SystemSetupError: systemd has failed to stop a unit, or this user may not.
    """
    # Not only as root: a signal would miss a unit's processes, or systemd would restart them.
    if has_systemd():
        installed = [file for name in units if (file := SYSTEM_UNIT_FOLDER / name).exists()]
        paths = {str(settings_file), str(settings_file.parent.resolve() / settings_file.name)}
        whole_path = re.compile(rf"(?<![\w./-])({'|'.join(map(re.escape, paths))})(?![\w./-])")
        if any(whole_path.search(file.read_text()) for file in installed):
            names = (file.name for file in installed)
            run_system_command(f"cannot stop the {role}", "systemctl", "stop", *names)
    if remaining := terminate_by_name(_derive_process_name(role, settings_file), STOP_TIMEOUT_S):
        raise CommandError(
            f"the {role}'s processes {remaining} are still running: if they are another user's, repeat this "
            "command as root; otherwise kill them",
            code="still_running",
            exit_code=ExitCode.TIMED_OUT,
        )


def _derive_process_name(role: MachineRole, settings_file: Path) -> str:
    # Not the folder's path, which symlinks vary and containers share. A name has at most 15 bytes.
    folder = settings_file.parent.stat()
    return f"{role}@{hashlib.sha256(f'{folder.st_dev}:{folder.st_ino}'.encode()).hexdigest()[:6]}"
