"""The hub's folder layout, and creation of files and folders with the right owner and mode."""

import os
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from sqlalchemy import make_url

from collegium.common.cli.output import bad_input
from collegium.common.system.files import atomic_writer
from collegium.common.system.privileges import (
    Account,
    acting_as,
    open_folder,
    require_root_only,
    resolve_folder,
)
from orchestrator.cli.system_users import SUPERLINK, find_service_user
from orchestrator.settings import Settings

PUBLIC_MODE, PRIVATE_MODE = 0o644, 0o600

Value = TypeVar("Value")


def require_setting(value: Value | None, name: str) -> Value:
    """Return the value of the setting ``name``, or raise ``CommandError`` if it is not set."""
    if value is None:
        raise bad_input(
            f"{name} is not set in hub.toml; `collegium hub init` writes a complete file", "bad_settings"
        )
    return value


def superlink_folder(settings: Settings) -> Path:
    """Return the state folder (``FLWR_HOME``) of the hub's Flower SuperLink."""
    return settings.state_folder / "superlink"


def registered_nodes_folder(settings: Settings) -> Path:
    """Return the folder in which the SuperLink keeps a file per registered node, for the proxy to check."""
    return superlink_folder(settings) / "nodes"


def proxy_folder(settings: Settings) -> Path:
    """Return the folder of nginx's configuration."""
    return settings.state_folder / "proxy"


def journal_file(settings: Settings) -> Path:
    """Return the file that holds the blocks of the built-in chain."""
    return settings.state_folder / "chain" / "journal.jsonl"


def sqlite_file(settings: Settings) -> Path | None:
    """Return the database file, or None unless the database is SQLite."""
    url = make_url(settings.database_url)
    return Path(url.database) if url.get_backend_name() == "sqlite" and url.database else None


def writable_folders(settings: Settings) -> list[Path]:
    """Return the folders that the API and the worker write to."""
    files = (sqlite_file(settings), settings.coordinator_token_file)
    folders = (settings.artifact_folder, settings.flower_home, *(file and file.parent for file in files))
    return [folder for folder in folders if folder is not None]


def make_folders(settings: Settings) -> None:
    """Create the hub's missing folders, each with its owner and mode; existing empty ones get those too.

    Raises:
        CommandError: ``coordinator_token_file`` is not set.
        UnsafePathError: This process is root, and an unexpected user controls one of the paths.
    """
    hub, superlink = find_service_user(settings), find_service_user(settings, SUPERLINK)
    make_folder(settings.state_folder, 0o755)
    make_folder(proxy_folder(settings), 0o755)
    if settings.chain_port is not None:
        make_folder(journal_file(settings).parent, 0o700, hub)
    # Traversable, so that the proxy can look up registered nodes.
    make_folder(superlink_folder(settings), 0o711, superlink)
    if superlink is None:
        # The proxy's container mounts it, maybe before the SuperLink has made it.
        make_folder(registered_nodes_folder(settings), 0o711)
    coordinator = require_setting(settings.coordinator_token_file, "coordinator_token_file").parent
    if hub is not None and superlink is not None:
        # Setgid: files that the worker writes here get the SuperLink's group.
        make_folder(coordinator, 0o2750, replace(hub, gid=superlink.gid))
    keys = () if settings.relayer_key_file is None else (settings.relayer_key_file.parent,)
    for folder in (*writable_folders(settings), settings.token_folder, *keys):
        if hub is None or folder != coordinator:
            make_folder(folder, 0o700, hub)


def make_folder(folder: Path, mode: int, owner: Account | None = None) -> None:
    """Create a folder with the given owner and mode, or set them on an existing empty one.

    A folder with contents keeps its owner and mode.

    Args:
        folder: The folder; missing parents are created too.
        mode: Its permission bits.
        owner: Its owner; None is the current user.

    Raises:
        UnsafePathError: This process is root, and a user other than ``owner`` controls the path.
        OSError: The folder cannot be created.
    """
    with acting_as(_user_if_owner(folder.parent, owner)):
        resolve_folder(folder)
        if not folder.parent.exists():
            make_folder(folder.parent, 0o755)
        folder.mkdir(mode=0o700, exist_ok=True)
        if owner is None:
            require_root_only(folder)
        with open_folder(folder) as descriptor:
            if not os.listdir(descriptor):
                if owner is not None and os.geteuid() == 0:
                    os.fchown(descriptor, owner.uid, owner.gid)
                os.fchmod(descriptor, mode)


def install_file(file: Path, data: bytes, mode: int, owner: Account | None = None) -> None:
    """Write a file atomically, with the given mode and owner.

    Args:
        file: The destination; missing parents are created.
        data: The content.
        mode: Its permission bits.
        owner: Its owner; None is the current user.

    Raises:
        UnsafePathError: This process is root, and a user other than ``owner`` controls the path.
        OSError: The file cannot be written.
    """
    if not file.parent.exists():
        make_folder(file.parent, 0o755)
    with acting_as(_user_if_owner(file.parent, owner)):
        require_root_only(file)
        with atomic_writer(file, is_private=True) as new:
            if owner is not None:
                os.fchown(new.fileno(), owner.uid, owner.gid)
            os.fchmod(new.fileno(), mode)
            new.write(data)


def _user_if_owner(folder: Path, user: Account | None) -> Account | None:
    """Return the user if the folder is theirs: root then works in it with their privileges."""
    # Looked up again, because a new file's group may be one that its owner is not in.
    return Account.lookup(user.uid) if user and folder.exists() and folder.stat().st_uid == user.uid else None
