"""The systemd units of a node and of a hospital (see ``docs/explanation/sandboxing.md``)."""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from collegium.system.files import atomic_write
from collegium.system.privileges import create_folders, find_owner, require_delegated
from deploy.network.api_store import API_FOLDER
from deploy.network.machine import owner_name, run_as_owner
from deploy.system import NO_GPU_DIRECTIVES, SYSTEM_UNIT_FOLDER, render_paths_directive, render_service_unit
from tier_local.devices import count_gpus, requires_gpu
from tier_local.provisioning.hospital import HospitalSettings
from tier_local.provisioning.members import find_members_folder

COLLEGIUM_PROGRAM = Path(sys.executable).with_name("collegium")
_FIRST_UNPRIVILEGED_PORT = 1024
_GPU_DIRECTIVES = (
    "# After a boot, CUDA creates its device files through a setuid program, which this service may not use.",
    "ExecStartPre=-+/usr/bin/nvidia-smi -L",
    "ExecStartPre=-+/usr/bin/nvidia-modprobe -u -c 0",
)
"""``+`` runs a command as root. ``-`` ignores its failure: the files may exist, and the site checks that."""


def render_node_units(
    settings_file: Path,
    server_kit: Path | None,
    ca_folder: Path | None,
    server_port: int | None = None,
    *,
    has_api: bool = False,
) -> dict[str, str]:
    """Render the systemd units of a node, its NVFlare server and its API, by file name. Writes nothing.

    The node's unit starts and stops the server's, and cannot access the server's or the CA's folder.

    Args:
        settings_file: The path of ``node.toml``.
        server_kit: The NVFlare server's kit, which may belong to another user; None if there is no server.
        ca_folder: The CA's folder, which is hidden from the node.
        server_port: The server's port. One below 1024 needs a capability.
        has_api: Whether the node serves a REST API. Its unit may change the settings and use the CA.

    Raises:
        UnsafePathError: This process is root, and ``server_kit`` is outside the node user's folder.
    """
    home, start = settings_file.parent, [COLLEGIUM_PROGRAM, "node", "start", "--config", settings_file]
    units = {}
    if server_kit is not None:
        if (user := find_owner(settings_file)) is not None:
            require_delegated(server_kit, user)
        is_privileged = server_port is not None and server_port < _FIRST_UNPRIVILEGED_PORT
        units["collegium-server.service"] = _unit(
            "a network's server",
            ["PartOf=collegium-node.service"],
            [COLLEGIUM_PROGRAM, "node", "server", "--kit", server_kit],
            [server_kit],
            NO_GPU_DIRECTIVES,
            capabilities="CAP_NET_BIND_SERVICE" if is_privileged else "",
        )
    if has_api:
        units["collegium-node-api.service"] = _unit(
            "a node's REST API", [], [*start, "--only=api"], [home], [_hide(server_kit), *NO_GPU_DIRECTIVES]
        )
    members = [find_members_folder(server_kit)] if server_kit else []
    service_directives = [
        render_paths_directive("ReadOnlyPaths", [settings_file, *members], "-"),
        _hide(ca_folder, server_kit, home / API_FOLDER),
        *NO_GPU_DIRECTIVES,
        "# A malicious hub can send more data than fits in memory.",
        "MemoryMax=80%",
    ]
    start += ["--only=signer", "--only=supernode"]
    node = _unit("a network's node", _want(units), start, [home], service_directives)
    return {"collegium-node.service": node, **units}


def render_hospital_units(settings_file: Path, hospital: HospitalSettings) -> dict[str, str]:
    """Render the hardened systemd units of a hospital's site and its API, by file name. Writes nothing.

    The site's service can write only to its own folders; its settings and policy are read-only. For a site
    with a GPU, the unit first creates NVIDIA's device files.
    """
    start = [COLLEGIUM_PROGRAM, "hospital", "start", "--config", settings_file]
    home, policy = settings_file.parent, hospital.policy_file
    service_directives = [
        render_paths_directive(
            "ReadOnlyPaths", [settings_file, policy if policy.parent == home else policy.parent], "-"
        ),
        _hide(home / API_FOLDER),
    ]
    if requires_gpu(hospital.device) or (hospital.device == "auto" and count_gpus()):
        service_directives += _GPU_DIRECTIVES
    writable = [
        home,
        *(path for path in (hospital.kit, hospital.state_folder) if not path.is_relative_to(home)),
    ]
    readable = (hospital.data_folder, hospital.model_cache, policy)
    units = {}
    if hospital.api is not None:
        # Not PartOf the site's unit: the API must stay up to say why the site is down.
        api_directives = [render_paths_directive("ReadOnlyPaths", [settings_file])]
        units["collegium-hospital-api.service"] = _unit(
            "a hospital's REST API",
            [],
            [*start, "--only=api"],
            [*writable, hospital.model_cache, policy.parent],
            api_directives,
            readable,
        )
    site = _unit(
        "a hospital's site", _want(units), [*start, "--only=site"], writable, service_directives, readable
    )
    return {"collegium-hospital.service": site, **units}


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


def _want(units: Mapping[str, str]) -> list[str]:
    return [f"Wants={' '.join(units)}"] if units else []


def _hide(*paths: Path | None) -> str:
    # "-" ignores missing paths: the CA may be kept offline.
    return render_paths_directive("InaccessiblePaths", filter(None, paths), "-")


def _unit(
    description: str,
    unit_directives: Sequence[str],
    command: Sequence[object],
    writable: Sequence[Path],
    service_directives: Sequence[str],
    readable: Sequence[Path] = (),
    capabilities: str = "",
) -> str:
    """Render a unit that runs as the owner of its first writable folder."""
    return render_service_unit(
        f"Collegium: {description}",
        user=owner_name(writable[0]),
        command=command,
        writable=writable,
        readable=(*readable, Path(sys.executable)),
        unit_directives=unit_directives,
        service_directives=(
            "ProtectProc=ptraceable",
            f"AmbientCapabilities={capabilities}",
            *service_directives,
        ),
        capabilities=capabilities,
    )
