"""Rendering and installation of a machine's systemd units (see ``docs/explanation/sandboxing.md``)."""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from collegium.machine.commands import owner_name, run_as_owner
from collegium.system.files import atomic_write
from collegium.system.privileges import create_folders
from collegium.system.setup import (
    SYSTEM_UNIT_FOLDER,
    render_paths_directive,
    render_service_unit,
)

COLLEGIUM_PROGRAM = Path(sys.executable).with_name("collegium")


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
