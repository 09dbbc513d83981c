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
    become_owner,
    switch_to_owner,
)
from collegium.system.settings_file import InvalidSettingsError, find_settings
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig


def open_settings(config_file: Path | None) -> NodeConfig:
    """Load node.toml. If this process is root, it first drops its privileges to the file's owner permanently.

    If the settings name a `ca_file`, an environment variable is set so that HTTP clients trust it.

    Args:
        config_file: Path of node.toml; None for the default location.

    Raises:
        SetupError: The settings are missing or invalid, or no single user controls them.
    """
    with _as_setup_errors():
        file = find_settings("node", config_file)
        become_owner(file)
    return _load(file)


@contextmanager
def settings_as_owner(config_file: Path | None) -> Iterator[tuple[NodeConfig, Account | None]]:
    """Load node.toml and, if this process is root, act as the file's owner until the block ends.

    If the settings name a `ca_file`, an environment variable is set so that HTTP clients trust it.

    Yields:
        The settings, and the user that root acts as (None if it does not switch). That user controls every
        value, so root must not open a path from the settings after the block.

    Raises:
        SetupError: The settings are missing or invalid, or no single user controls them.
    """
    with _as_setup_errors():
        file = find_settings("node", config_file)
        with switch_to_owner(file) as user:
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
