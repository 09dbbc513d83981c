"""The hub's three users, and how root acts as one of them. Without ``user``, all are whoever runs the hub."""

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
"""What the users' names end in. Only the first can read the relayer's key and the database."""


@dataclass(frozen=True)
class SystemUser:
    """An account of this machine."""

    name: str
    uid: int
    gid: int


def find_service_user(settings: Settings, suffix: str = HUB) -> SystemUser | None:
    """Whom this process becomes for a part; None where it stays who it is. Raises CommandError."""
    # The saved uid, because it alone stays 0 within ``acting_as``.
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
    """Within the block, files and the database see this user, and not root. Raises CommandError."""
    try:
        with privileges.acting_as(privileges.Account.lookup(user.uid) if user else None):
            yield
    except privileges.InstallationUnreadableError as error:
        raise bad_input(str(error), error.code) from error


def become(user: SystemUser | None) -> None:
    """Be this user for good."""
    if user is not None:
        privileges.drop_privileges(privileges.Account.lookup(user.uid), Path("/nonexistent"))
        os.chdir("/")
