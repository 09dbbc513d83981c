"""The hub's three system users, and switching from root to one of them.

Without the `user` setting, every service runs as the user who starts it.
"""

import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from collegium.cli.output import bad_input
from collegium.system import privileges
from orchestrator.settings import Settings

HUB, SUPERLINK, PROXY = "", "-superlink", "-proxy"
"""Suffixes of the user names. Only the `HUB` user can read the relayer's key and the database."""


@dataclass(frozen=True)
class SystemUser:
    """An operating system account."""

    name: str
    uid: int
    gid: int


def find_service_user(settings: Settings, suffix: str = HUB) -> SystemUser | None:
    """Look up the system user that one of the hub's services runs as.

    Args:
        settings: The hub's settings, whose `user` is the base name.
        suffix: `HUB`, `SUPERLINK` or `PROXY`.

    Returns:
        The user, or None if no switch is needed: `user` is unset or this process is not root.

    Raises:
        CommandError: The user does not exist.
    """
    # Use the saved UID, the only one that stays 0 inside `acting_as`.
    if settings.user is None or os.getresuid()[2] != 0:
        return None
    try:
        entry = pwd.getpwnam(settings.user + suffix)
    except KeyError:
        message = f"the system user {settings.user}{suffix} does not exist: run `collegium hub init` as root"
        raise bad_input(message, "no_user") from None
    return SystemUser(entry.pw_name, entry.pw_uid, entry.pw_gid)


@contextmanager
def acting_as(user: SystemUser | None) -> Iterator[None]:
    """Access files and the database as `user` inside the block; do nothing if it is None.

    Raises:
        CommandError: The user cannot read this Python installation.
    """
    try:
        with privileges.acting_as(privileges.Account.lookup(user.uid) if user else None):
            yield
    except privileges.InstallationUnreadableError as error:
        raise bad_input(str(error), error.code) from error


def become(user: SystemUser | None) -> None:
    """Permanently drop root privileges to `user`; do nothing if it is None."""
    if user is not None:
        privileges.drop_privileges(privileges.Account.lookup(user.uid), Path("/nonexistent"))
        os.chdir("/")
