"""systemd's units of a hub: one for each part, and a target for all."""

import getpass
from pathlib import Path

from deploy.hub.folders import proxy_folder, superlink_folder, written_folders
from deploy.hub.parts import COLLEGIUM, Part
from deploy.system import SYSTEM_UNITS, WITHOUT_GPU, service_unit
from orchestrator.common.settings_file import DEFAULT_FILE
from orchestrator.settings import Settings

TARGET = "collegium-hub.target"
_CAPABILITIES = {
    Part.SUPERLINK: "CAP_SETUID CAP_SETGID",
    # nginx's first process stays root: it makes its workers' folders, and stops them.
    Part.PROXY: "CAP_SETUID CAP_SETGID CAP_CHOWN CAP_KILL CAP_DAC_READ_SEARCH CAP_NET_BIND_SERVICE",
}


def unit_folder(config: Path) -> Path:
    """systemd's own for a hub at the usual place, else one beside the settings."""
    return SYSTEM_UNITS if config == DEFAULT_FILE else config.parent / "systemd"


def units(settings: Settings, config: Path) -> dict[Path, bytes]:
    """The files, and what is in them."""
    texts = {f"collegium-{part}.service": _service(part, settings, config) for part in Part}
    texts[TARGET] = (
        f"[Unit]\nDescription=Collegium hub\nWants={' '.join(texts)}\n\n"
        "[Install]\nWantedBy=multi-user.target\n"
    )
    return {unit_folder(config) / name: text.encode() for name, text in texts.items()}


def _service(part: Part, settings: Settings, config: Path) -> str:
    own = {Part.SUPERLINK: [superlink_folder(settings)], Part.PROXY: [proxy_folder(settings)]}
    written = own.get(part, written_folders(settings))
    begins_as_root = settings.user is not None and part in _CAPABILITIES
    # With "!" it begins as root, to read hub.toml, which its own user must not; then it becomes that user.
    program = f"{'!' * begins_as_root}{COLLEGIUM}"
    return service_unit(
        f"Collegium hub: {part}",
        user=getpass.getuser() if settings.user is None else settings.user + part.user_ending,
        command=[program, "hub", "start", "--only", part, "--config", config],
        written=written,
        read=[COLLEGIUM.parent, config, *(path for _, path in settings if isinstance(path, Path))],
        relations=("After=postgresql.service", f"PartOf={TARGET}"),
        own=("ProtectProc=invisible", *WITHOUT_GPU),
        capabilities=_CAPABILITIES[part] if begins_as_root or part is Part.PROXY else "",
        wanted_by=None,
    )
