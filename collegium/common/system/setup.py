"""Setup helpers for all machines: system users, the setup lock and starting systemd units."""

import os
import pwd
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from collegium.common.system.files import locked_folder
from collegium.common.system.privileges import Account
from contracts.errors import ProtocolError

SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
"""The PATH for programs that root runs; the inherited one may include another user's folder."""


class SystemSetupError(ProtocolError):
    """A setup step cannot be carried out on this machine."""

    code = "system_setup_failed"


def run_system_command(error_prefix: str, *command: str, user: Account | None = None) -> None:
    """Run a system program, looked up in ``SYSTEM_PATH``.

    Args:
        error_prefix: Start of the error message if it fails.
        *command: The program and its arguments.
        user: The user to run it as; None keeps the current one.

    Raises:
        SystemSetupError: The program is missing or failed.
    """
    try:
        result = subprocess.run(
            command,
            env=os.environ | {"PATH": SYSTEM_PATH},
            user=user.uid if user else None,
            group=user.gid if user else None,
            extra_groups=user.groups if user else None,
            capture_output=True,
            text=True,
            check=False,
        )
    except FileNotFoundError:
        raise SystemSetupError(f"{error_prefix}: {command[0]} is not installed") from None
    if result.returncode != 0:
        raise SystemSetupError(f"{error_prefix}: {result.stderr.strip()}")


def has_systemd() -> bool:
    """Return whether systemd manages this machine's services."""
    return Path("/run/systemd/system").is_dir()


def require_systemd(*, is_system_install: bool) -> None:
    """Raise `SystemSetupError` unless ``init --start`` will be able to start the units that it writes."""
    if not (is_system_install and has_systemd()):
        raise SystemSetupError("--start needs root, systemd and the default folder: omit it, and use `start`")


def enable_unit(name: str) -> None:
    """Start a systemd unit now and at every boot. Raises `SystemSetupError`."""
    for arguments in (("daemon-reload",), ("enable", "--now", name)):
        run_system_command(f"cannot start {name}", "systemctl", *arguments)


def ensure_system_user(name: str, home: Path = Path("/nonexistent")) -> bool:
    """Create a system user without a login shell unless it exists, and return whether it was created.

    Raises:
        SystemSetupError: ``useradd`` failed.
    """
    try:
        pwd.getpwnam(name)
    except KeyError:
        options = ("--system", "--user-group", "--shell", "/usr/sbin/nologin", "--home-dir", str(home))
        run_system_command(
            f"cannot create the user {name} (this needs root)", "/usr/sbin/useradd", *options, name
        )
        return True
    return False


@contextmanager
def lock_setup_folder(folder: Path) -> Iterator[None]:
    """Lock ``folder`` for the block, so that only one setup command works in it at a time.

    Raises:
        SystemSetupError: Another command holds the lock.
    """
    with ExitStack() as stack:
        try:
            stack.enter_context(locked_folder(folder, blocking=False))
        except BlockingIOError:
            raise SystemSetupError(
                f"another command is running in {folder}: wait until it finishes"
            ) from None
        yield
