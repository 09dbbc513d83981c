"""A node's settings file, as tests write and change it."""

import tomllib
from pathlib import Path
from typing import Any

import tomli_w

from collegium.system.files import atomic_write


def settings_in(file: Path) -> dict[str, Any]:
    """What the file sets; nothing, if it is not there."""
    return tomllib.loads(file.read_text()) if file.exists() else {}


def set_settings(file: Path, **values: Any) -> Path:
    """Set these in the file, beside what it has; None takes one out."""
    merged = {name: value for name, value in (settings_in(file) | values).items() if value is not None}
    atomic_write(file, tomli_w.dumps(merged).encode())
    return file
