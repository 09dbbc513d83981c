"""Privilege separation for commands that root runs (``docs/explanation/sandboxing.md``).

A user *controls* a path if they own, or can write to, the file, a folder above it or a link on the way.
Root never uses such a path with its own privileges. It either becomes that user (``become_owner``,
``switch_to_owner``) or refuses (``require_root_only``). For any other user these functions check nothing.
"""

import fcntl
import grp
import os
import pwd
import stat
import sys
import termios
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from collegium.common.system.sandbox import hide_other_processes
from contracts.errors import ProtocolError

_MAX_LINKS = 40
_PROC = Path("/proc")
_UNREACHABLE = (FileNotFoundError, NotADirectoryError, PermissionError)


class InstallationUnreadableError(ProtocolError):
    """The user that root switched to cannot read the Python or Collegium installation."""

    code = "installation_unreadable"


class UnsafePathError(ProtocolError):
    """Root would use a path that a less privileged user controls."""

    code = "unsafe_path"


@dataclass(frozen=True)
class Account:
    """A user to switch to, with the primary and supplementary groups."""

    name: str
    uid: int
    gid: int
    groups: tuple[int, ...]

    @classmethod
    def lookup(cls, uid: int) -> "Account":
        """Return the account with this uid; one without a passwd entry gets the uid as its only group."""
        try:
            entry = pwd.getpwuid(uid)
        except KeyError:  # in a container, or a folder from another machine
            return cls(str(uid), uid, uid, ())
        return cls(entry.pw_name, uid, entry.pw_gid, tuple(os.getgrouplist(entry.pw_name, entry.pw_gid)))


@dataclass
class _ResolvedPath:
    """The result of resolving a path one component at a time."""

    path: Path
    resolved: Path = Path("/")
    status: os.stat_result | None = None
    """``stat`` result of the last component; None if it does not exist."""
    owners: list[tuple[int, Path]] = field(default_factory=list)
    """Each unprivileged owner on the way, outermost first, with the first component that they own."""
    is_redirected: bool = False
    """Whether one of these owners could have redirected the path out of their folder, by a symlink or ``..``.
    """

    def add_owner(self, entry: Path, status: os.stat_result) -> None:
        if status.st_uid in _privileged_uids() or (self.owners and self.owners[-1][0] == status.st_uid):
            return
        # Only root can have put one user's private folder inside another's. A file or a symlink target,
        # however, is the first user's choice, and would let them pick which user root becomes.
        if self.owners and (self.is_redirected or not stat.S_ISDIR(status.st_mode)):
            first, second = (Account.lookup(uid).name for uid in (self.owners[-1][0], status.st_uid))
            raise UnsafePathError(
                f"root does not use {self.path}: the user {first} controls the path to {entry}, which "
                f"belongs to {second}. Give it all to one user with chown, or run the command as that user"
            )
        self.owners.append((status.st_uid, entry))


def find_owner(path: Path) -> Account | None:
    """Return the unprivileged user who owns ``path`` or a folder above it, for root to switch to.

    Returns:
        The innermost unprivileged owner on the way. None if there is none, or if this process is not root.

    Raises:
        UnsafePathError: Several users could modify or redirect the path.
    """
    if os.geteuid() != 0:
        return None
    resolution = _resolve(path, may_be_new=False)
    if resolution.owners:
        return Account.lookup(resolution.owners[-1][0])
    # The installation's owner is trusted like root, but their files should stay theirs.
    return (
        Account.lookup(resolution.status.st_uid) if resolution.status and resolution.status.st_uid else None
    )


def require_root_only(path: Path, *, may_be_new: bool = True, recursive: bool = False) -> None:
    """If this process is root, refuse a path that another user could modify or redirect; else do nothing.

    That is the case if another user owns, or can write to, the file, a folder above it or a link on the way.
    A path that passes can be used without a race. The exception is a name that does not exist yet in a shared
    folder such as ``/tmp``: create it, then check again.

    Args:
        path: A file or folder; it need not exist.
        may_be_new: Whether to accept a name that does not exist yet in a shared folder.
        recursive: Whether to check a folder's contents too, as deep as other users can reach.

    Raises:
        UnsafePathError: Another user controls the path.
    """
    if os.geteuid() != 0:
        return
    resolution = _resolve(path, may_be_new=may_be_new)
    if resolution.owners:
        raise _owned_by_user(resolution)
    if recursive and resolution.status and stat.S_ISDIR(resolution.status.st_mode):
        _require_root_only_contents(resolution.resolved)


def require_delegated(path: Path, user: Account) -> None:
    """Check that a path which an unprivileged user gave to root lies below a folder that this user owns.

    This keeps the user from pointing root at someone else's files: ``find_owner`` then returns that user, or
    one to whom root gave a subfolder; never root.

    Raises:
        UnsafePathError: The path lies elsewhere.
    """
    owners = {uid for uid, _ in _resolve(path, may_be_new=False).owners}
    if user.uid not in owners | _privileged_uids():
        raise UnsafePathError(
            f"root does not use {path}: the user {user.name} chose it, and it is outside the folder that "
            "belongs to that user. Move it in there, or start each part as its own user"
        )


def resolve_folder(folder: Path) -> Path:
    """Return a folder's absolute path with symlinks resolved, checking that root can use it safely.

    If this process is root, the folder itself may belong to another user, but no folder or link above it may.

    Raises:
        UnsafePathError: This process is root, and another user controls the path to the folder.
    """
    if os.geteuid() != 0:
        return folder.resolve()
    resolution = _resolve(folder, may_be_new=True)
    if resolution.owners and (resolution.is_redirected or resolution.owners[0][1] != resolution.resolved):
        raise _owned_by_user(resolution)
    return resolution.resolved


def create_folders(folder: Path) -> None:
    """Create a folder and its missing parents with mode 0755, like ``mkdir -p``.

    If this process is root, it checks that no other user owns or can replace any of them, since a user could
    create one first in ``/tmp``.

    Raises:
        UnsafePathError: This process is root, and another user controls one of them.
        OSError: One cannot be created.
    """
    for each in reversed((folder, *folder.parents)):
        if not each.is_dir():
            require_root_only(each)
            each.mkdir(mode=0o755, exist_ok=True)
    # Check a name inside the folder, because the folder itself may be shared like /tmp.
    require_root_only(folder / ".new")


@contextmanager
def open_folder(folder: Path) -> Iterator[int]:
    """Yield a file descriptor of a folder, for ``fchown`` and ``fchmod``, and close it afterwards.

    Raises:
        UnsafePathError: This process is root, and another user could redirect the path to the folder.
        OSError: It is not a folder.
    """
    descriptor = os.open(resolve_folder(folder), os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def switch_to_owner(path: Path) -> Iterator[Account | None]:
    """Switch from root to the user who owns ``path``, or a folder above it, for the block; yield that user.

    The uid, gid and groups of the whole process change, and are restored afterwards. The process can regain
    root, so the block must not load code that the user chose. Yields None and changes nothing if this process
    is not root, or if no other user owns the path.

    Raises:
        UnsafePathError: Several users could modify or redirect the path.
        InstallationUnreadableError: The user cannot read this installation.
    """
    with acting_as(user := find_owner(path)):
        yield user


@contextmanager
def acting_as(user: Account | None) -> Iterator[None]:
    """Switch the whole process from root to a user's uid, gid and groups for the block; None changes nothing.

    Only the saved uid stays 0, which ``execve`` discards: a program that is started in the block cannot
    become root. This process can, so the block must not load code that the user chose.

    Raises:
        InstallationUnreadableError: The user cannot read this installation.
    """
    if user is None or os.geteuid() == user.uid:
        yield
        return
    groups, gids = os.getgroups(), os.getresgid()
    os.setgroups(user.groups)
    os.setresgid(user.gid, user.gid, -1)
    os.setresuid(user.uid, user.uid, 0)
    try:
        _require_installation(user)
        yield
    finally:
        os.setresuid(0, 0, 0)
        os.setresgid(*gids)
        os.setgroups(groups)


def drop_privileges(user: Account, home: Path) -> None:
    """Switch from root to ``user`` irrevocably: all uids and gids, and the supplementary groups.

    Also gives up the controlling terminal, and sets ``USER``, ``LOGNAME`` and ``HOME`` (to ``home``).
    """
    _detach_terminal()
    os.setgroups(user.groups)
    os.setresgid(user.gid, user.gid, user.gid)
    os.setresuid(user.uid, user.uid, user.uid)
    os.environ |= {"USER": user.name, "LOGNAME": user.name, "HOME": str(home)}


def become_owner(path: Path) -> None:
    """Switch from root to the user who owns ``path``, or a folder above it, irrevocably.

    The switch also hides other processes in /proc, gives up the controlling terminal, sets ``HOME`` to the
    path's folder, and changes to ``/`` if the user cannot enter the working directory. If no other user owns
    the path, the process stays root and checks the folder's contents. Does nothing unless run as root.

    Raises:
        UnsafePathError: No single user controls the path, or root's folder has another user's files in it.
        InstallationUnreadableError: The user cannot read this installation.
    """
    if (user := find_owner(path)) is None:
        require_root_only(path, may_be_new=False, recursive=True)
        return
    # This needs root, so it must come before the switch.
    hide_other_processes()
    drop_privileges(user, path if os.path.isdir(path) else path.parent)
    if not os.access(".", os.X_OK):
        os.chdir("/")
    _require_installation(user)


def _detach_terminal() -> None:
    """Give up the controlling terminal, so that no program can type into root's shell (``TIOCSTI``).

    Standard input and output, and Ctrl-C, keep working.
    """
    # For a session leader this would hang up the terminal, and there is no parent shell to protect.
    if os.getsid(0) == os.getpid():
        return
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK)
    except OSError:  # there is none
        return
    try:
        fcntl.ioctl(terminal, termios.TIOCNOTTY)
    finally:
        os.close(terminal)


def _require_installation(user: Account) -> None:
    for program in (os.path.realpath(sys.executable), os.__file__, __file__):
        if not os.access(program, os.R_OK):
            raise InstallationUnreadableError(
                f"root switches to the user {user.name}, who cannot read {program}: "
                "install Python and Collegium where all users can, for example below /opt"
            )


@cache
def _privileged_uids() -> frozenset[int]:
    """Return root and the owners of this code, such as a developer who runs a checkout with sudo."""
    return frozenset({0, *(folder.stat().st_uid for folder in Path(__file__).resolve().parents)})


def _resolve(path: Path, *, may_be_new: bool) -> _ResolvedPath:
    """Resolve a path through file descriptors, so that swapping a component meanwhile has no effect."""
    resolution, pending = _ResolvedPath(path), list(reversed(path.absolute().parts))
    folder, is_shared, links = None, False, 0
    with ExitStack() as descriptors:
        while pending:
            name = pending.pop()
            entry = resolution.resolved.parent if name == ".." else resolution.resolved / name
            # Links under /proc/PID are not resolved by their text, and their owner changes with execve.
            if entry.parent == _PROC and name.isdecimal() and name != os.readlink(_PROC / "self"):
                raise UnsafePathError(
                    f"root does not use {path}: {entry} is another process. Name the file itself"
                )
            try:
                descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
            except _UNREACHABLE:
                if ".." in pending or (is_shared and not may_be_new):
                    raise UnsafePathError(f"root does not use {path}: {entry} does not exist") from None
                resolution.resolved, resolution.status = entry.joinpath(*reversed(pending)), None
                return resolution
            descriptors.callback(os.close, descriptor)
            status = os.fstat(descriptor)
            if is_shared and not stat.S_ISDIR(status.st_mode) and status.st_nlink > 1:
                raise UnsafePathError(
                    f"root does not use {path}: any user may have made the hard link {entry}"
                )
            # Only root can make a device, and /dev/null and terminals are open to others.
            if not stat.S_ISCHR(status.st_mode):
                resolution.add_owner(entry, status)
            if name == ".." or stat.S_ISLNK(status.st_mode):
                resolution.is_redirected |= bool(resolution.owners)
            if stat.S_ISLNK(status.st_mode):
                if (links := links + 1) > _MAX_LINKS:
                    raise UnsafePathError(f"root does not use {path}: it has too many links")
                pending += reversed(Path(os.readlink("", dir_fd=descriptor)).parts)
                continue
            is_shared = _is_writable_by_others(entry, status)
            # In a sticky folder others can add names, but cannot replace those that are there.
            if is_shared and not (pending and status.st_mode & stat.S_ISVTX):
                raise _writable_by_others(path, entry)
            folder, resolution.resolved, resolution.status = descriptor, entry, status
    return resolution


def _require_root_only_contents(folder: Path) -> None:
    # A running service removes files meanwhile, and Landlock may forbid the listing.
    with suppress(*_UNREACHABLE):
        for entry in list(folder.iterdir()):
            with suppress(*_UNREACHABLE):
                status = entry.lstat()
                if status.st_uid not in _privileged_uids() or stat.S_ISLNK(status.st_mode):
                    require_root_only(entry)
                elif _is_writable_by_others(entry, status):
                    raise _writable_by_others(folder, entry)
                elif stat.S_ISDIR(status.st_mode) and status.st_mode & (stat.S_IXGRP | stat.S_IXOTH):
                    _require_root_only_contents(entry)


def _is_writable_by_others(entry: Path, status: os.stat_result) -> bool:
    if stat.S_ISCHR(status.st_mode) or stat.S_ISSOCK(status.st_mode):
        return False
    if status.st_mode & stat.S_IWOTH:
        return True
    if not status.st_mode & stat.S_IWGRP:
        return False
    # With an ACL the group's bits are its mask. Without, umask 002 is harmless for a user's private group.
    try:
        group = grp.getgrgid(status.st_gid)
        is_private = group.gr_name == Account.lookup(status.st_uid).name and not group.gr_mem
        return not is_private or "system.posix_acl_access" in os.listxattr(entry)
    except (KeyError, OSError):
        return True


def _owned_by_user(resolution: _ResolvedPath) -> UnsafePathError:
    uid, entry = resolution.owners[0]
    name = Account.lookup(uid).name
    return UnsafePathError(
        f"root does not use {resolution.path}: {entry} belongs to the user {name}. "
        f"Use a place that only root can change, or run the command as that user (runuser -u {name} -- …)"
    )


def _writable_by_others(path: Path, entry: Path) -> UnsafePathError:
    return UnsafePathError(
        f"root does not use {path}: other users than its owner can write to {entry}. "
        "Run chmod go-w on it, or use another place"
    )
