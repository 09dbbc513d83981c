"""systemd's units of a hub: one for each part, and a target for all."""

import getpass
from pathlib import Path
from string import Template

from deploy.hub.folders import proxy_folder, superlink_folder, written_folders
from deploy.hub.parts import COLLEGIUM, Part
from orchestrator.common.settings_file import USUAL_FILE
from orchestrator.settings import Settings

TARGET = "collegium-hub.target"
_TEMPLATES = Path(__file__).parents[1] / "systemd"
_HOMES = ("/home", "/root", "/run/user")
_CAPABILITIES = {
    Part.SUPERLINK: "CAP_SETUID CAP_SETGID",
    # nginx's first process stays root: it makes its workers' folders, and stops them.
    Part.PROXY: "CAP_SETUID CAP_SETGID CAP_CHOWN CAP_KILL CAP_DAC_READ_SEARCH CAP_NET_BIND_SERVICE",
}


def unit_folder(config: Path) -> Path:
    """systemd's own for a hub at the usual place, else one beside the settings."""
    return Path("/etc/systemd/system") if config == USUAL_FILE else config.parent / "systemd"


def units(settings: Settings, config: Path) -> dict[Path, bytes]:
    """The files, and what is in them."""
    texts = {f"collegium-{part}.service": _service(part, settings, config) for part in Part}
    texts[TARGET] = (_TEMPLATES / TARGET).read_text()
    return {unit_folder(config) / name: text.encode() for name, text in texts.items()}


def _service(part: Part, settings: Settings, config: Path) -> str:
    own = {Part.SUPERLINK: [superlink_folder(settings)], Part.PROXY: [proxy_folder(settings)]}
    written = own.get(part, written_folders(settings))
    begins_as_root = settings.user is not None and part in _CAPABILITIES
    paths = [COLLEGIUM.parent, config, *(path for _, path in settings if isinstance(path, Path)), *written]
    is_at_home = any(path.is_relative_to(home) for path in paths for home in _HOMES)
    program = _quoted(f"{'!' * begins_as_root}{COLLEGIUM}")
    return Template((_TEMPLATES / "collegium-hub.service.template").read_text()).substitute(
        PART=part,
        USER=getpass.getuser() if settings.user is None else settings.user + part.user_ending,
        COMMAND=f"{program} hub start --only {part} --config {_quoted(config)}",
        WRITTEN=" ".join(map(_quoted, written)),
        HOME="read-only" if is_at_home else "true",
        CAPABILITIES=_CAPABILITIES[part] if begins_as_root or part is Part.PROXY else "",
    )


def _quoted(path: Path | str) -> str:
    return f'"{str(path).replace("%", "%%")}"'
