"""Setup helpers for all machines: system users, the setup lock and systemd units."""

import os
import pwd
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from collegium.system.files import locked_folder
from collegium.system.privileges import Account
from contracts.errors import ProtocolError

SYSTEM_UNIT_FOLDER = Path("/etc/systemd/system")
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
"""The PATH for programs that root runs; the inherited one may include another user's folder."""
NO_GPU_DIRECTIVES = ("PrivateDevices=true", "ProtectClock=true")
"""Hardening for units that need no GPU; either directive would hide it."""
_HOMES = ("/home", "/root", "/run/user")
_HARDENING = """\
Restart=always
RestartSec=5
UMask=0077
ProtectSystem=strict
PrivateTmp=true
NoNewPrivileges=true
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=true
RestrictRealtime=true
RestrictSUIDSGID=true
ProtectKernelTunables=true
ProtectKernelModules=true
ProtectKernelLogs=true
ProtectControlGroups=true
ProtectHostname=true
LockPersonality=true
SystemCallArchitectures=native
# The last four are needed to enter the sandbox.
SystemCallFilter=@system-service landlock_create_ruleset landlock_add_rule landlock_restrict_self seccomp
SystemCallErrorNumber=EPERM
# Optional firewall for this service:
#IPAddressDeny=any
#IPAddressAllow=localhost 192.0.2.10"""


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


def require_systemd(*, is_system_install: bool) -> None:
    """Raise `SystemSetupError` unless ``init --start`` will be able to start the units that it writes."""
    if not (is_system_install and Path("/run/systemd/system").is_dir()):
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


def render_service_unit(
    description: str,
    *,
    user: str,
    command: Sequence[object],
    writable: Sequence[Path],
    readable: Iterable[Path] = (),
    unit_directives: Sequence[str] = (),
    service_directives: Sequence[str] = (),
    capabilities: str = "",
    wanted_by: str | None = "multi-user.target",
) -> str:
    """Render a hardened systemd service unit (see systemd.exec(5)).

    Args:
        description: The unit's ``Description``.
        user: The user to run as.
        command: The program and its arguments, unquoted.
        writable: The only paths that the service may write to.
        readable: Other paths that it needs. If any path is in a home folder, those are read-only instead of
            hidden.
        unit_directives: Additional lines for ``[Unit]``.
        service_directives: Additional lines for ``[Service]``.
        capabilities: The ``CapabilityBoundingSet``; empty allows none.
        wanted_by: The target that starts it; None omits ``[Install]``.

    Raises:
        SystemSetupError: A path or argument contains a control character.
    """
    is_at_home = any(
        Path(os.path.realpath(path)).is_relative_to(home)
        for path in (*writable, *readable)
        for home in _HOMES
    )
    lines = [
        "# Put changes into a drop-in: systemctl edit.",
        *("", "[Unit]", f"Description={description}", "StartLimitIntervalSec=0"),
        *("After=network-online.target", "Wants=network-online.target", *unit_directives),
        *("", "[Service]", f"User={user}"),
        "ExecStart=" + " ".join(_quote(str(word)).replace("$", "$$") for word in command),
        render_paths_directive("ReadWritePaths", writable),
        f"ProtectHome={'read-only' if is_at_home else 'true'}",
        *(f"CapabilityBoundingSet={capabilities}", *service_directives, _HARDENING),
        *(("", "[Install]", f"WantedBy={wanted_by}") if wanted_by else ()),
    ]
    return "\n".join(lines) + "\n"


def render_paths_directive(setting: str, paths: Iterable[Path], prefix: str = "") -> str:
    """Render a unit directive whose value is a list of paths.

    Args:
        setting: The directive's name.
        paths: The paths, unquoted.
        prefix: Put before each path; ``-`` makes systemd ignore missing ones.
    """
    return f"{setting}=" + " ".join(_quote(f"{prefix}{path}") for path in paths)


def _quote(word: str) -> str:
    escaped = (
        word.replace("\\", "\\\\")
        .replace('"', '\\"')
        .replace("%", "%%")
        .replace("\n", "\\n")
        .replace("\r", "\\r")
    )
    # systemd ends a line at NUL too, and splits words at tabs: a service's user could add directives.
    if any(character < " " for character in escaped):
        raise SystemSetupError(
            f"{word!r} contains a control character, which systemd units do not allow: choose another path"
        )
    return f'"{escaped}"' if " " in word or "'" in word else escaped
