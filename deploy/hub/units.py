"""The hub's systemd units: one service per component, and a target for all."""

import getpass
from pathlib import Path

from collegium.common.machine.units import NO_GPU_DIRECTIVES, SYSTEM_UNIT_FOLDER, render_unit
from deploy.hub.components import Component, list_components
from deploy.hub.folders import journal_file, proxy_folder, superlink_folder, writable_folders
from orchestrator.common.settings_file import DEFAULT_FILE
from orchestrator.settings import Settings

TARGET = "collegium-hub.target"
_CAPABILITIES = {
    Component.SUPERLINK: "CAP_SETUID CAP_SETGID",
    # nginx's master process stays root: it creates its workers' folders and signals them.
    Component.PROXY: "CAP_SETUID CAP_SETGID CAP_CHOWN CAP_KILL CAP_DAC_READ_SEARCH CAP_NET_BIND_SERVICE",
}


def render_units(settings: Settings, config: Path) -> dict[Path, bytes]:
    """Render the hub's systemd units (one service per process, and a target), by path. Writes nothing."""
    texts = {
        f"collegium-{component}.service": _service(component, settings, config)
        for component in list_components(settings)
    }
    texts[TARGET] = (
        f"[Unit]\nDescription=Collegium hub\nWants={' '.join(texts)}\n\n"
        "[Install]\nWantedBy=multi-user.target\n"
    )
    folder = SYSTEM_UNIT_FOLDER if config == DEFAULT_FILE else config.parent / "systemd"
    return {folder / name: text.encode() for name, text in texts.items()}


def _service(component: Component, settings: Settings, config: Path) -> str:
    own_folders = {
        Component.CHAIN: [journal_file(settings).parent],
        Component.SUPERLINK: [superlink_folder(settings)],
        Component.PROXY: [proxy_folder(settings)],
    }
    # These start as root to read hub.toml, which their own users must not.
    starts_as_root = settings.user is not None and component in _CAPABILITIES
    return render_unit(
        f"the hub's {component}",
        ["hub", "start", "--only", component, "--config", config],
        own_folders.get(component, writable_folders(settings)),
        NO_GPU_DIRECTIVES,
        readable=[config, *(path for _, path in settings if isinstance(path, Path))],
        unit_directives=("After=postgresql.service", f"PartOf={TARGET}"),
        user=getpass.getuser() if settings.user is None else settings.user + component.user_suffix,
        starts_as_root=starts_as_root,
        protect_proc="invisible",
        capabilities=_CAPABILITIES[component] if starts_as_root or component is Component.PROXY else "",
        wanted_by=None,
    )
