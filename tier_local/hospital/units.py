"""The systemd units of a hospital (see ``docs/explanation/sandboxing.md``)."""

from pathlib import Path

from collegium.common.machine.units import (
    hide_paths,
    render_paths_directive,
    render_unit,
    want_units,
)
from collegium.common.system.api_settings import API_FOLDER
from tier_local.common.devices import count_gpus, requires_gpu
from tier_local.nvflare.provisioning.hospital import RESULTS_FOLDER, HospitalSettings

_GPU_DIRECTIVES = (
    "# After a boot, CUDA creates its device files through a setuid program, which this service may not use.",
    "ExecStartPre=-+/usr/bin/nvidia-smi -L",
    "ExecStartPre=-+/usr/bin/nvidia-modprobe -u -c 0",
)
"""``+`` runs a command as root. ``-`` ignores its failure: the files may exist, and the site checks that."""


def render_hospital_units(settings_file: Path, hospital: HospitalSettings) -> dict[str, str]:
    """Render the hardened systemd units of a hospital's site and its API, by file name. Writes nothing.

    The site's service can write only to its own folders; its settings and policy are read-only. For a site
    with a GPU, the unit first creates NVIDIA's device files.
    """
    start = ["hospital", "start", "--config", settings_file]
    home, policy = settings_file.parent, hospital.policy_file
    directives = [
        render_paths_directive(
            "ReadOnlyPaths", [settings_file, policy if policy.parent == home else policy.parent], "-"
        ),
        hide_paths(home / API_FOLDER, home / RESULTS_FOLDER),
    ]
    if requires_gpu(hospital.device) or (hospital.device == "auto" and count_gpus()):
        directives += _GPU_DIRECTIVES
    writable = [
        home,
        *(path for path in (hospital.kit, hospital.state_folder) if not path.is_relative_to(home)),
    ]
    readable = (hospital.data_folder, hospital.model_cache, policy)
    units = {}
    if hospital.api is not None:
        # Not PartOf the site's unit: the API must stay up to say why the site is down.
        units["collegium-hospital-api.service"] = render_unit(
            "a hospital's REST API",
            [*start, "--only=api"],
            [*writable, hospital.model_cache, policy.parent],
            [render_paths_directive("ReadOnlyPaths", [settings_file])],
            readable=readable,
        )
    start.append("--only=site")
    site = render_unit(
        "a hospital's site", start, writable, directives, readable=readable, unit_directives=want_units(units)
    )
    return {"collegium-hospital.service": site, **units}
