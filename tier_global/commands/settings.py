"""What every command of a node begins with: its settings, as the user who owns them."""

import os
from pathlib import Path

from contracts.net.authorities import CA_VARIABLE
from contracts.owner import NotForThisUser, become_owner_of
from contracts.settings_file import InvalidSettings, find_settings
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig


def open_settings(given: Path | None, *, as_owner: bool = True) -> NodeConfig:
    """The settings in the given file, or at the usual place. Raises SetupError."""
    try:
        file = find_settings("node", given)
        if as_owner:
            become_owner_of(file)
    except (InvalidSettings, NotForThisUser) as error:
        raise SetupError(str(error)) from error
    config = NodeConfig.load(file)
    if config.ca_file is not None:
        os.environ[CA_VARIABLE] = str(config.ca_file)
    return config
