"""systemd's units of a node and of a hospital. What they keep from whom: ``docs/confinement.md``."""

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from collegium.system.files import atomic_write
from collegium.system.privileges import create_folders, find_owner, require_delegated
from deploy.network.machine import owner_of
from deploy.system import WITHOUT_GPU, paths_line, service_unit
from tier_local.provisioning.hospital import HospitalSettings

_COLLEGIUM = Path(sys.executable).with_name("collegium")


def node_units(settings_file: Path, server_kit: Path | None, authority: Path | None) -> dict[str, str]:
    """By their files' names. The node's starts and stops the server's, which may be another user's."""
    start = [_COLLEGIUM, "node", "start", "--config", settings_file, "--only=signer", "--only=supernode"]
    own = [
        paths_line("ReadOnlyPaths", [settings_file]),
        # "-": it may lie on a disk that is locked away.
        paths_line("InaccessiblePaths", filter(None, [authority, server_kit]), "-"),
        *WITHOUT_GPU,
        "# A hub can send more than fits into memory.",
        "MemoryMax=80%",
    ]
    wants = ["Wants=collegium-server.service"] if server_kit else []
    units = {"collegium-node.service": _unit("a network's node", wants, start, [settings_file.parent], own)}
    if server_kit is not None:
        if (user := find_owner(settings_file)) is not None:
            require_delegated(server_kit, user)
        serve = [Path(sys.executable), "-P", "-m", "tier_local", "serve", "--kit", server_kit]
        units["collegium-server.service"] = _unit(
            "a network's server", ["PartOf=collegium-node.service"], serve, [server_kit], WITHOUT_GPU
        )
    return units


def hospital_units(settings_file: Path, hospital: HospitalSettings) -> dict[str, str]:
    """By its file's name."""
    start = [_COLLEGIUM, "hospital", "start", "--config", settings_file]
    home, policy = settings_file.parent, hospital.policy_file
    own = [
        paths_line("ReadOnlyPaths", [settings_file, policy if policy.parent == home else policy.parent], "-")
    ]
    written = [
        home,
        *(path for path in (hospital.kit, hospital.state_folder) if not path.is_relative_to(home)),
    ]
    read = (hospital.data_folder, hospital.model_cache, policy)
    return {"collegium-hospital.service": _unit("a hospital's site", [], start, written, own, read)}


def write_units(units: Mapping[str, str], folder: Path) -> None:
    """Write those that are not there. Raises OSError."""
    create_folders(folder)
    for name, text in units.items():
        if not os.path.lexists(folder / name):
            atomic_write(folder / name, text.encode())


def _unit(
    what: str,
    needs: Sequence[str],
    command: Sequence[object],
    written: Sequence[Path],
    own: Sequence[str],
    read: Sequence[Path] = (),
) -> str:
    """It runs as the owner of the first folder that it writes in."""
    return service_unit(
        f"Collegium: {what}",
        user=owner_of(written[0]),
        command=command,
        written=written,
        read=(*read, Path(sys.executable)),
        relations=needs,
        own=("ProtectProc=ptraceable", *own),
    )
