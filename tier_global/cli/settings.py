"""What every command of a node begins with: its settings, as the user who owns them."""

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
    """Load the given settings, or those at the usual place; root first becomes their owner irrevocably.

    Raises:
        SetupError: They are missing or invalid, or no single user controls them.
    """
    with _as_setup_errors():
        file = find_settings("node", config_file)
        become_owner_of(file)
    return _load(file)


@contextmanager
def settings_as_owner(config_file: Path | None) -> Iterator[tuple[NodeConfig, Account | None]]:
    """Load the settings for a command that needs root again after the block, in which it is their owner.

    Yields:
        The settings, and the user that root acts as (None if it does not switch). That user chose every
        value: after the block, root must not open a path from them.

    Raises:
        SetupError: As ``open_settings``.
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
