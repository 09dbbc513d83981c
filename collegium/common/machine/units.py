"""Rendering and installation of a machine's systemd units (see ``docs/explanation/sandboxing.md``)."""

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from collegium.common.machine.commands import owner_name, run_as_owner
from collegium.common.system.files import atomic_write
from collegium.common.system.privileges import create_folders
from collegium.common.system.setup import SystemSetupError

COLLEGIUM_PROGRAM = Path(sys.executable).with_name("collegium")
SYSTEM_UNIT_FOLDER = Path("/etc/systemd/system")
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


def write_units(units: Mapping[str, str], folder: Path) -> bool:
    """Write systemd units, given as text by file name, and return whether an existing one has changed.

    A changed unit is kept as ``.bak``. One that the operator has masked or linked is left alone.
    """
    create_folders(folder)
    has_changed = False
    for name, text in units.items():
        file = folder / name
        if not (file.is_symlink() or (file.exists() and file.read_bytes() == text.encode())):
            if file.exists():
                has_changed = True
                atomic_write(folder / f"{name}.bak", file.read_bytes())
            atomic_write(file, text.encode())
    return has_changed


def install_units(units: Mapping[str, str], home: Path, *, is_system_install: bool) -> list[str]:
    """Write units to systemd's folder or to ``home/systemd``, and return what the operator must be told."""
    if is_system_install:
        has_changed = write_units(units, SYSTEM_UNIT_FOLDER)
    else:
        has_changed = run_as_owner(home, bool, lambda: write_units(units, home / "systemd"))
    notice = "Units have changed (the old ones are *.bak): run `systemctl daemon-reload`, and restart them."
    return [notice] if has_changed else []


def want_units(units: Mapping[str, str]) -> list[str]:
    """Return the directives with which a unit starts the given ones."""
    return [f"Wants={' '.join(units)}"] if units else []


def hide_paths(*paths: Path | None) -> str:
    """Return the directive that makes paths inaccessible to a service."""
    # "-" ignores missing paths: the CA may be kept offline.
    return render_paths_directive("InaccessiblePaths", filter(None, paths), "-")


def render_unit(
    description: str,
    arguments: Sequence[object],
    writable: Sequence[Path],
    directives: Sequence[str],
    *,
    readable: Iterable[Path] = (),
    unit_directives: Sequence[str] = (),
    user: str | None = None,
    starts_as_root: bool = False,
    capabilities: str = "",
    protect_proc: str = "ptraceable",
    wanted_by: str | None = "multi-user.target",
) -> str:
    """Render a hardened systemd service that runs a ``collegium`` command (see systemd.exec(5)).

    Args:
        description: The unit's ``Description``.
        arguments: The command's arguments, unquoted.
        writable: The only paths that the service may write to.
        directives: Additional lines for ``[Service]``.
        readable: Other paths that it needs. If any path is in a home folder, those are read-only instead of
            hidden.
        unit_directives: Additional lines for ``[Unit]``.
        user: The user to run as. Default: the owner of the first writable path.
        starts_as_root: Whether the command switches to that user itself.
        capabilities: The ``CapabilityBoundingSet``; empty allows none.
        protect_proc: The ``ProtectProc`` mode, which hides other processes.
        wanted_by: The target that starts it; None omits ``[Install]``.

    Raises:
        SystemSetupError: A path or argument contains a control character.
    """
    command = [f"{'!' if starts_as_root else ''}{COLLEGIUM_PROGRAM}", *arguments]
    paths = (*writable, *readable, COLLEGIUM_PROGRAM.parent, Path(sys.executable))
    is_at_home = any(Path(os.path.realpath(path)).is_relative_to(home) for path in paths for home in _HOMES)
    lines = [
        "# Put changes into a drop-in: systemctl edit.",
        *("", "[Unit]", f"Description=Collegium: {description}", "StartLimitIntervalSec=0"),
        *("After=network-online.target", "Wants=network-online.target", *unit_directives),
        *("", "[Service]", f"User={user or owner_name(writable[0])}"),
        render_command("ExecStart", command),
        render_paths_directive("ReadWritePaths", writable),
        f"ProtectHome={'read-only' if is_at_home else 'true'}",
        *(f"CapabilityBoundingSet={capabilities}", f"ProtectProc={protect_proc}", *directives, _HARDENING),
        *(("", "[Install]", f"WantedBy={wanted_by}") if wanted_by else ()),
    ]
    return "\n".join(lines) + "\n"


def render_command(setting: str, words: Iterable[object]) -> str:
    """Render a unit directive whose value is a command, given unquoted."""
    return f"{setting}=" + " ".join(_quote(str(word)).replace("$", "$$") for word in words)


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
