"""The hub's three users, and how root acts as one of them. Without ``user``, all are whoever runs the hub."""

import os
import pwd
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from orchestrator.commands.output import bad_input
from orchestrator.settings import Settings

HUB, SUPERLINK, PROXY = "", "-superlink", "-proxy"
"""What the users' names end in. Only the first can read the relayer's key and the database."""


@dataclass(frozen=True)
class User:
    """An account of this machine."""

    name: str
    uid: int
    gid: int


def user_of(settings: Settings, ending: str = HUB) -> User | None:
    """Whom this process becomes for a part; None where it stays who it is. Raises CommandError."""
    if settings.user is None or os.getuid() != 0:
        return None
    try:
        entry = pwd.getpwnam(settings.user + ending)
    except KeyError:
        message = f"this machine has no user {settings.user}{ending}: run `collegium hub init` as root"
        raise bad_input(message, "no_user") from None
    return User(entry.pw_name, entry.pw_uid, entry.pw_gid)


@contextmanager
def acting_as(user: User | None) -> Iterator[None]:
    """Within the block, files and the database see this user, and not root. Raises CommandError."""
    if user is None or os.geteuid() == user.uid:
        yield
        return
    groups, group = os.getgroups(), os.getegid()
    programs = (os.path.realpath(sys.executable), os.__file__, __file__)
    os.initgroups(user.name, user.gid)
    os.setegid(user.gid)
    os.seteuid(user.uid)
    try:
        for program in programs:
            if not os.access(program, os.R_OK, effective_ids=True):
                message = f"the user {user.name} cannot read {program}: install Python and Collegium in /opt"
                raise bad_input(message, "not_for_this_user")
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


def become(user: User | None) -> None:
    """Be this user for good."""
    if user is not None:
        os.initgroups(user.name, user.gid)
        os.setresgid(user.gid, user.gid, user.gid)
        os.setresuid(user.uid, user.uid, user.uid)
        os.chdir("/")
        os.environ.update(USER=user.name, LOGNAME=user.name, HOME="/nonexistent")
