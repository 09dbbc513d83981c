"""The hub's three system users, and switching from root to one of them.

Without the `user` setting, every service runs as the user who starts it.
"""

import os
import pwd
from pathlib import Path

from collegium.common.cli.output import bad_input
from collegium.common.system.privileges import Account, drop_privileges
from orchestrator.settings import Settings

HUB, SUPERLINK, PROXY = "", "-superlink", "-proxy"
"""Suffixes of the user names. Only the `HUB` user can read the relayer's key and the database."""


def find_service_user(settings: Settings, suffix: str = HUB) -> Account | None:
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
    return Account.lookup(entry.pw_uid)


def become(user: Account | None) -> None:
    """Permanently drop root privileges to `user`; do nothing if it is None."""
    if user is not None:
        drop_privileges(user, Path("/nonexistent"))
        os.chdir("/")
