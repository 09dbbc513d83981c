"""Loading of node.toml with the privileges of the user who owns it."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from collegium.http.ca_bundle import CA_VARIABLE
from collegium.system.privileges import (
    Account,
    InstallationUnreadableError,
    UnsafePathError,
    as_owner_of,
    become_owner_of,
)
from collegium.system.settings_file import InvalidSettingsError, find_settings
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig


def open_settings(config_file: Path | None) -> NodeConfig:
    """Load the node's settings. If this process is root, it first becomes their owner permanently.

    Args:
        config_file: Path of node.toml; None for the default location.

    Raises:
        SetupError: The settings are missing or invalid, or no single user controls them.
    """
    with _as_setup_errors():
        file = find_settings("node", config_file)
        become_owner_of(file)
    return _load(file)


@contextmanager
def settings_as_owner(config_file: Path | None) -> Iterator[tuple[NodeConfig, Account | None]]:
    """Load the node's settings and act as their owner inside the block; root is restored afterwards.

    Yields:
        The settings, and the user that root acts as (None if it does not switch). That user controls every
        value, so root must not open a path from the settings after the block.

    Raises:
        SetupError: See `open_settings`.
    """
    with _as_setup_errors():
        file = find_settings("node", config_file)
        with as_owner_of(file) as user:
            yield _load(file), user


def _load(file: Path) -> NodeConfig:
    config = NodeConfig.load(file)
    if config.ca_file is not None:
        os.environ[CA_VARIABLE] = str(config.ca_file)
    return config


@contextmanager
def _as_setup_errors() -> Iterator[None]:
    try:
        yield
    except (InvalidSettingsError, InstallationUnreadableError, UnsafePathError) as error:
        raise SetupError(str(error)) from error
