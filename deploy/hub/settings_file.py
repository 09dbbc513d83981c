"""Generates hub.toml from the ``Settings`` model."""

import os
from pathlib import Path

from collegium.common.cli.output import bad_input
from collegium.common.system.settings_file import render_toml
from contracts.versions import HUB_SETTINGS
from orchestrator.common.settings_file import DEFAULT_FILE, settings_file
from orchestrator.settings import Settings

CA_FILE, CERTIFICATE_FILE = "tls/ca.pem", "tls/hub.pem"
"""Relative to hub.toml. If the settings name these paths, ``init`` creates a CA and the certificate."""
SYSTEM_STATE_FOLDER = Path("/var/lib/collegium")
_HEAD = """\
# Settings of a Collegium hub. Relative paths are resolved against this file's folder.
# A commented-out setting shows its default or an example; "" means unset.
# The environment variable COLLEGIUM_NAME overrides the setting "name".
# After a change, run `collegium hub doctor`, then restart the hub.

"""


def require_settings_file() -> Path:
    """Return the path of hub.toml. Raises `CommandError` if none is named, and the default is missing."""
    if (config := settings_file()) is None:
        raise bad_input(f"there is no {DEFAULT_FILE}: run `collegium hub init`, or pass --config", "no_hub")
    return config


def choose_settings_file() -> Path:
    """Return where hub.toml is or belongs. Raises `CommandError` if this user cannot create it there."""
    config = settings_file()
    if config is None and os.geteuid() != 0:
        message = f"only root can write {DEFAULT_FILE}: run as root, or pass --config DIR/hub.toml"
        raise bad_input(message, "not_root")
    return config or DEFAULT_FILE


def initial_settings(config: Path, overrides: dict[str, object]) -> dict[str, object]:
    """Return the settings of a new hub: default paths, updated with ``overrides``.

    State goes to /var/lib/collegium if ``config`` is the default file, and otherwise next to ``config``.
    """
    state = Path(str(overrides.get("state_folder", SYSTEM_STATE_FOLDER if config == DEFAULT_FILE else ".")))
    values: dict[str, object] = {
        "state_folder": state,
        "database_url": f"sqlite:///{state / 'database' / 'hub.sqlite3'}",
        "artifact_folder": state / "artifacts",
        "token_folder": state / "tokens",
        "coordinator_token_file": state / "coordinator" / "token",
        "flower_home": state / "flower",
        "deployment_file": "deployment.json",
        "relayer_key_file": "keys/relayer",
        "superlink_certificate_file": "tls/superlink.pem",
        "trusted_proxies": overrides.get("host", "127.0.0.1"),
    }
    if "certificate_file" not in overrides:
        values |= {
            "ca_file": CA_FILE,
            "certificate_file": CERTIFICATE_FILE,
            "certificate_key_file": "tls/hub.key",
        }
    if config == DEFAULT_FILE and os.geteuid() == 0:
        values["user"] = "collegium"
    return values | overrides


def render_settings_file(values: dict[str, object]) -> str:
    """Render hub.toml, with every setting below its description."""
    return _HEAD + render_toml(Settings, values, HUB_SETTINGS)
