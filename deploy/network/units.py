"""systemd's units of a node and of a hospital. What they keep from whom: ``docs/confinement.md``."""

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from contracts.files import write_whole
from deploy.network.machine import owner_of
from tier_local.hospital import Hospital

SYSTEM_UNITS = Path("/etc/systemd/system")
_COLLEGIUM = Path(sys.executable).with_name("collegium")
_HOMES = ("/home", "/root", "/run/user")

_HARDENING = """\
Restart=always
RestartSec=5
UMask=0077
ProtectSystem=strict
PrivateTmp=true
ProtectProc=ptraceable
NoNewPrivileges=true
CapabilityBoundingSet=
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
# The last four are what its processes confine themselves with.
SystemCallFilter=@system-service landlock_create_ruleset landlock_add_rule landlock_restrict_self seccomp
SystemCallErrorNumber=EPERM
# A firewall for it alone:
#IPAddressDeny=any
#IPAddressAllow=localhost 192.0.2.10
"""
_WITHOUT_GPU = ("PrivateDevices=true", "ProtectClock=true")
"""Both would hide a GPU."""


def node_units(settings_file: Path, server_kit: Path | None, authority: Path | None) -> dict[str, str]:
    """By their files' names. The node's starts and stops the server's, which may be another user's."""
    start = [_COLLEGIUM, "node", "start", "--config", settings_file, "--only=signer", "--only=supernode"]
    own = [
        _paths("ReadOnlyPaths", [settings_file]),
        # "-": it may lie on a disk that is locked away.
        _paths("InaccessiblePaths", filter(None, [authority, server_kit]), "-"),
        *_WITHOUT_GPU,
        "# A hub can send more than fits into memory.",
        "MemoryMax=80%",
    ]
    wants = ["Wants=collegium-server.service"] if server_kit else []
    units = {"collegium-node.service": _unit("a network's node", wants, start, [settings_file.parent], own)}
    if server_kit is not None:
        serve = [Path(sys.executable), "-P", "-m", "tier_local", "serve", "--kit", server_kit]
        units["collegium-server.service"] = _unit(
            "a network's server", ["PartOf=collegium-node.service"], serve, [server_kit], _WITHOUT_GPU
        )
    return units


def hospital_units(settings_file: Path, hospital: Hospital) -> dict[str, str]:
    """By its file's name."""
    start = [_COLLEGIUM, "hospital", "start", "--config", settings_file]
    home, policy = settings_file.parent, hospital.policy_file
    own = [_paths("ReadOnlyPaths", [settings_file, policy if policy.parent == home else policy.parent], "-")]
    written = [
        home,
        *(path for path in (hospital.kit, hospital.state_folder) if not path.is_relative_to(home)),
    ]
    read = (hospital.data_folder, hospital.model_cache, policy)
    return {"collegium-hospital.service": _unit("a hospital's site", [], start, written, own, read)}


def write_units(units: Mapping[str, str], folder: Path) -> None:
    """Write those that are not there. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in units.items():
        if not os.path.lexists(folder / name):
            write_whole(folder / name, text.encode())


def _unit(
    what: str,
    needs: Sequence[str],
    command: Sequence[object],
    written: Sequence[Path],
    own: Sequence[str],
    read: Sequence[Path] = (),
) -> str:
    """It runs as the owner of the first folder that it writes in."""
    is_at_home = any(
        Path(os.path.realpath(path)).is_relative_to(home)
        for path in (*written, *read, Path(sys.executable))
        for home in _HOMES
    )
    lines = [
        *("[Unit]", f"Description=Collegium: {what}"),
        *("After=network-online.target", "Wants=network-online.target", *needs),
        *("", "[Service]", f"User={owner_of(written[0])}"),
        "ExecStart=" + " ".join(_quoted(str(word)).replace("$", "$$") for word in command),
        _paths("ReadWritePaths", written),
        f"ProtectHome={'read-only' if is_at_home else 'true'}",
        *(*own, _HARDENING),
        *("[Install]", "WantedBy=multi-user.target"),
    ]
    return "\n".join(lines) + "\n"


def _paths(setting: str, paths: Iterable[Path], prefix: str = "") -> str:
    return f"{setting}=" + " ".join(_quoted(f"{prefix}{path}") for path in paths)


def _quoted(word: str) -> str:
    escaped = (
        word.replace("\\", "\\\\")
        .replace('"', '\\"')
        .replace("%", "%%")
        .replace("\n", "\\n")
        .replace("\r", "\\r")
    )
    return f'"{escaped}"' if " " in word or "'" in word else escaped
