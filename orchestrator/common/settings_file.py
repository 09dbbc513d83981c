"""Where the hub's settings are; for commands too that run without the hub's libraries."""

import os
from pathlib import Path

USUAL_FILE = Path("/etc/collegium/hub.toml")


def settings_file() -> Path | None:
    """The file that COLLEGIUM_CONFIG names, else the usual one if it is there."""
    if named := os.environ.get("COLLEGIUM_CONFIG"):
        return Path(named).absolute()
    return USUAL_FILE if os.path.exists(USUAL_FILE) else None
