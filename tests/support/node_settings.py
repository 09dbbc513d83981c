"""Reads and edits a node's settings file."""

import tomllib
from pathlib import Path
from typing import Any

import tomli_w

from collegium.system.files import atomic_write


def settings_in(file: Path) -> dict[str, Any]:
    """Return the file's settings, or an empty dict if it does not exist."""
    return tomllib.loads(file.read_text()) if file.exists() else {}


def set_settings(file: Path, **values: Any) -> Path:
    """Merge values into the file; None removes a key."""
    merged = {name: value for name, value in (settings_in(file) | values).items() if value is not None}
    atomic_write(file, tomli_w.dumps(merged).encode())
    return file
