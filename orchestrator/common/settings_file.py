"""Locates `hub.toml`. Importable without the hub's dependencies."""

import os
from pathlib import Path

DEFAULT_FILE = Path("/etc/collegium/hub.toml")


def settings_file() -> Path | None:
    """Return the file named by `COLLEGIUM_CONFIG`, else the default file if it exists, else None."""
    if named := os.environ.get("COLLEGIUM_CONFIG"):
        return Path(named).absolute()
    return DEFAULT_FILE if os.path.exists(DEFAULT_FILE) else None
