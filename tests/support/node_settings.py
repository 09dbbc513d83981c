"""Reads and edits a node's or a hospital's settings file."""

import tomllib
from pathlib import Path
from typing import Any

import tomli_w

from collegium.common.system.files import atomic_write


def settings_in(file: Path) -> dict[str, Any]:
    """Return the file's settings, or an empty dict if it does not exist."""
    return tomllib.loads(file.read_text()) if file.exists() else {}


def set_settings(file: Path, **values: Any) -> Path:
    """Merge values into the file; None removes a key."""
    merged = {name: value for name, value in (settings_in(file) | values).items() if value is not None}
    atomic_write(file, tomli_w.dumps(merged).encode())
    return file


def write_hospital_settings(home: Path, **values: Any) -> Path:
    """Write the `hospital.toml` of a site named north, with these values in place of the defaults."""
    defaults = {"name": "north", "network": "aurora", "ca_fingerprint": "00" * 32, "data_folder": "records"}
    return set_settings(home / "hospital.toml", **defaults | values)
