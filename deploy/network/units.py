"""The systemd units of a node and of a hospital (see ``docs/explanation/sandboxing.md``)."""

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from collegium.system.files import atomic_write
from collegium.system.privileges import create_folders, find_owner, require_delegated
from deploy.network.machine import owner_name
from deploy.system import NO_GPU_DIRECTIVES, render_paths_directive, render_service_unit
from tier_local.devices import count_gpus, requires_gpu
from tier_local.provisioning.hospital import HospitalSettings

_COLLEGIUM = Path(sys.executable).with_name("collegium")
_GPU_DIRECTIVES = (
    "# After a boot, CUDA creates its device files through a setuid program, which this service may not use.",
    "ExecStartPre=-+/usr/bin/nvidia-smi -L",
    "ExecStartPre=-+/usr/bin/nvidia-modprobe -u -c 0",
)
"""``+`` runs a command as root. ``-`` ignores its failure: the files may exist, and the site checks that."""


def render_node_units(settings_file: Path, server_kit: Path | None, ca_folder: Path | None) -> dict[str, str]:
    """Render the systemd units of a node and its NVFlare server, if any, by file name. Writes nothing.

    The node's unit starts and stops the server's, and cannot access the server's or the CA's folder.

    Args:
        settings_file: The path of ``node.toml``.
        server_kit: The NVFlare server's kit, which may belong to another user; None if there is no server.
        ca_folder: The CA's folder, which is hidden from the node.

    Raises:
        UnsafePathError: This process is root, and ``server_kit`` is outside the node user's folder.
    """
    start = [_COLLEGIUM, "node", "start", "--config", settings_file, "--only=signer", "--only=supernode"]
    service_directives = [
        render_paths_directive("ReadOnlyPaths", [settings_file]),
        # "-" ignores missing paths: the CA may be kept offline.
        render_paths_directive("InaccessiblePaths", filter(None, [ca_folder, server_kit]), "-"),
        *NO_GPU_DIRECTIVES,
        "# A malicious hub can send more data than fits in memory.",
        "MemoryMax=80%",
    ]
    wants = ["Wants=collegium-server.service"] if server_kit else []
    units = {
        "collegium-node.service": _unit(
            "a network's node", wants, start, [settings_file.parent], service_directives
        )
    }
    if server_kit is not None:
        if (user := find_owner(settings_file)) is not None:
            require_delegated(server_kit, user)
        serve = [_COLLEGIUM, "node", "server", "--kit", server_kit]
        units["collegium-server.service"] = _unit(
            "a network's server", ["PartOf=collegium-node.service"], serve, [server_kit], NO_GPU_DIRECTIVES
        )
    return units


def render_hospital_units(settings_file: Path, hospital: HospitalSettings) -> dict[str, str]:
    """Render the hardened systemd unit of a hospital's site, keyed by its file name. Writes nothing.

    The service can write only to the site's own folders; its settings and policy are read-only. For a site
    with a GPU, the unit first creates NVIDIA's device files.
    """
    start = [_COLLEGIUM, "hospital", "start", "--config", settings_file]
    home, policy = settings_file.parent, hospital.policy_file
    service_directives = [
        render_paths_directive(
            "ReadOnlyPaths", [settings_file, policy if policy.parent == home else policy.parent], "-"
        )
    ]
    if requires_gpu(hospital.device) or (hospital.device == "auto" and count_gpus()):
        service_directives += _GPU_DIRECTIVES
    writable = [
        home,
        *(path for path in (hospital.kit, hospital.state_folder) if not path.is_relative_to(home)),
    ]
    readable = (hospital.data_folder, hospital.model_cache, policy)
    return {
        "collegium-hospital.service": _unit(
            "a hospital's site", [], start, writable, service_directives, readable
        )
    }


def write_units(units: Mapping[str, str], folder: Path) -> None:
    """Write systemd units, given as text by file name, into ``folder``. Existing files are kept."""
    create_folders(folder)
    for name, text in units.items():
        if not os.path.lexists(folder / name):
            atomic_write(folder / name, text.encode())


def _unit(
    description: str,
    unit_directives: Sequence[str],
    command: Sequence[object],
    writable: Sequence[Path],
    service_directives: Sequence[str],
    readable: Sequence[Path] = (),
) -> str:
    """Render a unit that runs as the owner of its first writable folder."""
    return render_service_unit(
        f"Collegium: {description}",
        user=owner_name(writable[0]),
        command=command,
        writable=writable,
        readable=(*readable, Path(sys.executable)),
        unit_directives=unit_directives,
        service_directives=("ProtectProc=ptraceable", *service_directives),
    )
