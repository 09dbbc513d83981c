"""Loading of node.toml with the privileges of the user who owns it."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from collegium.common.http.ca_bundle import CA_VARIABLE
from collegium.common.http.proxies import apply_proxy_settings
from collegium.common.system.privileges import (
    Account,
    InstallationUnreadableError,
    UnsafePathError,
    become_owner,
    switch_to_owner,
)
from collegium.common.system.settings_file import InvalidSettingsError, find_settings, stop_when_changed
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig


def open_settings(config_file: Path | None) -> NodeConfig:
    """Load node.toml. If this process is root, it first drops its privileges to the file's owner permanently.

    The settings' `ca_file` and proxy are put into the environment, for all HTTP clients.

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

    The settings' `ca_file` and proxy are put into the environment, for all HTTP clients.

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


def stop_when_key_changes(config: NodeConfig) -> None:
    """Terminate this process once node.toml names another `key_file`, so that it is restarted with that."""
    stop_when_changed(
        config.file, lambda: NodeConfig.load(config.file).key_file != config.key_file, SetupError
    )


def _load(file: Path) -> NodeConfig:
    config = NodeConfig.load(file)
    if config.ca_file is not None:
        os.environ[CA_VARIABLE] = str(config.ca_file)
    apply_proxy_settings(config.proxy_url, config.no_proxy)
    return config


@contextmanager
def _as_setup_errors() -> Iterator[None]:
    try:
        yield
    except (InvalidSettingsError, InstallationUnreadableError, UnsafePathError) as error:
        raise SetupError(str(error)) from error
