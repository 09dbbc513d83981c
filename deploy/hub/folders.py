"""Where the hub keeps what no setting names by itself, and whose each folder and file is."""

import os
from pathlib import Path
from typing import TypeVar

from sqlalchemy import make_url

from collegium.cli.output import bad_input
from collegium.system.files import atomic_writer
from collegium.system.privileges import open_folder, require_root_only, resolve_folder
from orchestrator.cli.system_users import SUPERLINK, SystemUser, acting_as, find_service_user
from orchestrator.settings import Settings

PUBLIC_MODE, PRIVATE_MODE = 0o644, 0o600

Value = TypeVar("Value")


def require_setting(value: Value | None, name: str) -> Value:
    """A setting that a whole hub cannot do without. Raises CommandError."""
    if value is None:
        raise bad_input(
            f"{name} is not set in hub.toml; `collegium hub init` writes a whole one", "bad_settings"
        )
    return value


def superlink_folder(settings: Settings) -> Path:
    """Flower's folder of the SuperLink."""
    return settings.state_folder / "superlink"


def registered_nodes_folder(settings: Settings) -> Path:
    """Where the SuperLink keeps a file for each node, and the proxy looks for it."""
    return superlink_folder(settings) / "nodes"


def proxy_folder(settings: Settings) -> Path:
    """Where nginx's file is."""
    return settings.state_folder / "proxy"


def sqlite_file(settings: Settings) -> Path | None:
    """The database, if it is a file."""
    url = make_url(settings.database_url)
    return Path(url.database) if url.get_backend_name() == "sqlite" and url.database else None


def writable_folders(settings: Settings) -> list[Path]:
    """Those that API and worker write to."""
    files = (sqlite_file(settings), settings.coordinator_token_file)
    folders = (settings.artifact_folder, settings.flower_home, *(file and file.parent for file in files))
    return [folder for folder in folders if folder is not None]


def make_folders(settings: Settings) -> None:
    """Make those that are missing. Raises OSError, CommandError."""
    hub, superlink = find_service_user(settings), find_service_user(settings, SUPERLINK)
    make_folder(settings.state_folder, 0o755)
    make_folder(proxy_folder(settings), 0o755)
    # The proxy looks there who is a registered node.
    make_folder(superlink_folder(settings), 0o711, superlink)
    if superlink is None:
        # The proxy's container mounts it, maybe before the SuperLink has made it.
        make_folder(registered_nodes_folder(settings), 0o711)
    coordinator = require_setting(settings.coordinator_token_file, "coordinator_token_file").parent
    if hub is not None and superlink is not None:
        # What the worker writes there gets the SuperLink's group.
        make_folder(coordinator, 0o2750, SystemUser(hub.name, hub.uid, superlink.gid))
    keys = (
        file.parent for file in (settings.relayer_key_file, settings.webhook_key_file) if file is not None
    )
    for folder in (*writable_folders(settings), settings.token_folder, *keys):
        if hub is None or folder != coordinator:
            make_folder(folder, 0o700, hub)


def make_folder(folder: Path, mode: int, owner: SystemUser | None = None) -> None:
    """Make a folder, or take an empty one; one with something in it is left as it is.

    Raises:
        UnsafePathError: Root would work where another user than ``owner`` has control.
        OSError: It cannot be made.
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


def install_file(file: Path, data: bytes, mode: int, owner: SystemUser | None = None) -> None:
    """Write a file in one step, with its rights.

    Raises:
        UnsafePathError: Root would write where another user than ``owner`` has control.
        OSError: It cannot be written.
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


def _user_if_owner(folder: Path, user: SystemUser | None) -> SystemUser | None:
    """Return the user if the folder is theirs: root then works in it with their privileges."""
    return user if user is not None and folder.exists() and folder.stat().st_uid == user.uid else None
