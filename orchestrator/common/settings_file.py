"""Where the hub's settings are; for commands too that run without the hub's libraries."""

import os
from pathlib import Path

DEFAULT_FILE = Path("/etc/collegium/hub.toml")


def settings_file() -> Path | None:
    """The file that COLLEGIUM_CONFIG names, else the usual one if it is there."""
    if named := os.environ.get("COLLEGIUM_CONFIG"):
        return Path(named).absolute()
    return DEFAULT_FILE if os.path.exists(DEFAULT_FILE) else None
