"""Root acts as the user who owns a machine's folder: what it makes there stays that user's."""

import os
import pwd
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from contracts.confinement import hide_other_processes
from contracts.errors import ContractViolation


class NotForThisUser(ContractViolation):
    """A user cannot run this installation."""

    code = "not_for_this_user"


def is_anothers(path: Path) -> bool:
    """Whether this process is root's, and ``path`` is there and another user's."""
    return os.geteuid() == 0 and path.exists() and path.stat().st_uid != 0


@contextmanager
def as_owner_of(path: Path) -> Iterator[None]:
    """Open files as the owner of ``path`` within the block, if this process is root's."""
    before = os.geteuid()
    os.seteuid(path.stat().st_uid if is_anothers(path) else before)
    try:
        yield
    finally:
        os.seteuid(before)


def become_owner_of(path: Path) -> None:
    """Be the owner of ``path`` for good, if this process is root's.

    Raises:
        NotForThisUser: the owner cannot read this installation.
    """
    if not is_anothers(path):
        return
    status = path.stat()
    try:
        user = pwd.getpwuid(status.st_uid)
        name, group, groups = user.pw_name, user.pw_gid, os.getgrouplist(user.pw_name, user.pw_gid)
    except KeyError:  # in a container, or a folder from another machine
        name, group, groups = str(status.st_uid), status.st_gid, []
    # Only root can, and so this is the last moment.
    hide_other_processes()
    os.setgroups(groups)
    os.setresgid(group, group, group)
    os.setresuid(status.st_uid, status.st_uid, status.st_uid)
    os.environ |= {"USER": name, "LOGNAME": name, "HOME": str(path if path.is_dir() else path.parent)}
    if not os.access(".", os.X_OK):
        os.chdir("/")
    for program in (os.path.realpath(sys.executable), os.__file__, __file__):
        if not os.access(program, os.R_OK):
            raise NotForThisUser(
                f"{path} belongs to the user {name}, who cannot read {program}: "
                "install Python and Collegium where all users can, for example below /opt"
            )
