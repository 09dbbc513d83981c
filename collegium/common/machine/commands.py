"""Helpers of the ``node`` and ``hospital`` commands: input, prompts, and acting as a service user."""

import os
import pwd
import signal
import stat
import subprocess
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Annotated, TypeVar

import typer
from pydantic import TypeAdapter, ValidationError

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.errors import translate_errors
from collegium.common.system.isolation import CRASHED, Fork, IsolatedCallError, Spawn, call_isolated
from collegium.common.system.privileges import Account, become_owner, create_folders, find_owner, open_folder
from collegium.common.system.processes import die_with_parent
from collegium.common.system.setup import (
    SYSTEM_PATH,
    ensure_system_user,
    lock_setup_folder,
    run_system_command,
)
from contracts.sanitize import describe_validation_error

DECISIONS_FOLDER = "decisions"
"""The folder, next to a node's settings, with its operator's decision about each task."""
ConfigOption = Annotated[
    Path | None,
    typer.Option(envvar="COLLEGIUM_CONFIG", readable=False, help="Path of the settings, if not the default."),
]
_T = TypeVar("_T")
_TRAVERSABLE_MODE = 0o711
_OPERATION_TIMEOUT_S = 12 * 3600
"""For an operation in a child process. Enough to download a large base model."""


def validate_input(kind: type[_T], value: object) -> _T:
    """Validate a user's input with pydantic. Raises ``CommandError``, which names the field."""
    try:
        return TypeAdapter(kind).validate_python(value)
    except ValidationError as error:
        raise bad_input(describe_validation_error(error, "the settings")) from None


def option_or_prompt(given: str | Path | None, option: str, prompt: str, default: str | None = None) -> str:
    """Return an option's value, or prompt for it if it was not given.

    Args:
        given: The value from the command line, if any.
        option: The option's name, for the error message.
        prompt: What to ask for.
        default: The prompt's default.

    Raises:
        CommandError: The value is missing and stdin is not a terminal.
    """
    if given is not None:
        return str(given)
    if not sys.stdin.isatty():
        raise bad_input(f"{option} is missing: {prompt}")
    return str(typer.prompt(prompt, default=default, err=True)).strip()


def make_folder(folder: Path, user: str | None) -> None:
    """Create a node's or hospital's folder with mode 0711, owned by the system user ``user`` if given.

    That user is created if necessary. An existing folder with contents keeps its owner and mode.

    Raises:
        CommandError: The owner must be set, and this process is not root.
    """
    create_folders(folder.parent)
    folder.mkdir(mode=0o700, exist_ok=True)
    with open_folder(folder) as descriptor:
        # A new ext4 volume is not quite empty.
        if set(os.listdir(descriptor)) <= {"lost+found"}:
            # The network's server runs as another user, and must reach its subfolder.
            os.fchmod(descriptor, _TRAVERSABLE_MODE)
            if user is not None:
                os.fchown(descriptor, *_ensure_user_ids(folder, user))


def chown_subfolder(home: Path, inner: Path, user: str) -> None:
    """Recursively change the owner of a subfolder of a node's folder to ``user``, who is created if missing.

    The owner of ``home`` could swap any path meanwhile. So this follows no symlink, and changes only files
    that it has opened and found to belong to that owner. It does nothing if the subfolder has another owner
    already.

    Args:
        home: The machine's folder.
        inner: The subfolder, relative to ``home``.
        user: The new owner's name.

    Raises:
        CommandError: This process is not root.
        OSError: A component of ``inner`` is missing or a symlink.
    """
    with ExitStack() as stack:
        folder = stack.enter_context(open_folder(home))
        previous_uid = os.fstat(folder).st_uid
        for name in inner.parts:
            folder = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=folder)
            stack.callback(os.close, folder)
        if os.fstat(folder).st_uid == previous_uid:
            _chown_tree(folder, previous_uid, _ensure_user_ids(home / inner, user))


def _chown_tree(descriptor: int, previous_uid: int, ids: tuple[int, int]) -> None:
    status = os.fstat(descriptor)
    if status.st_uid != previous_uid:
        return
    # This path refers to exactly the opened file, even if that is a symlink.
    opened = f"/proc/self/fd/{descriptor}"
    for name in os.listdir(opened) if stat.S_ISDIR(status.st_mode) else ():
        entry = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=descriptor)
        try:
            _chown_tree(entry, previous_uid, ids)
        finally:
            os.close(entry)
    # Change a folder after its contents, so that an interrupted run is recognized as unfinished.
    os.chown(opened, *ids)


def _ensure_user_ids(folder: Path, user: str) -> tuple[int, int]:
    if os.geteuid() != 0:
        raise bad_input(f"only root can give {folder} to the user {user}")
    ensure_system_user(user, folder)
    entry = pwd.getpwnam(user)
    return entry.pw_uid, entry.pw_gid


def grant_read_access(user: str, folder: Path, names: Iterable[str]) -> bool:
    """Grant a user read access to files in a folder through a POSIX ACL (acl(5)).

    Ownership does not change, and the ACL is set as the files' owner, so it exposes nothing that the owner
    could not. Symlinks are skipped.

    Args:
        user: The user who needs access.
        folder: The folder, which is made readable too.
        names: The files' names.

    Returns:
        Whether any ACL had to be changed.

    Raises:
        SystemSetupError: The ACL cannot be set.
        UnsafePathError: No single user controls a path.
    """
    files = [file for name in names if (file := folder / name).is_file() and not file.is_symlink()]
    wanted = {folder: "rx"} | dict.fromkeys(files, "r")
    missing = [path for path, rights in wanted.items() if not _has_rights(user, path, rights)]
    for path in missing:
        change = ("setfacl", "--modify", f"user:{user}:{wanted[path]}", "--", str(path))
        run_system_command(f"cannot grant {user} read access to {path}", *change, user=find_owner(path))
    return bool(missing)


def _has_rights(user: str, path: Path, rights: str) -> bool:
    entry = pwd.getpwnam(user)
    groups, environment = os.getgrouplist(user, entry.pw_gid), {"PATH": SYSTEM_PATH}
    return not any(
        subprocess.call(
            ["test", f"-{right}", path], env=environment, user=user, group=entry.pw_gid, extra_groups=groups
        )
        for right in rights
    )


def owner_name(path: Path) -> str:
    """Return the user name of a path's owner, or the uid if it has no name.

    When run as root, returns the unprivileged user who controls the path or a folder above it, or else
    "root", so that a planted symlink cannot make root the owner.

    Raises:
        UnsafePathError: This process is root, and no single user controls the path.
    """
    if os.geteuid() == 0:
        # Not stat: it follows symlinks, and a link to one of root's folders would make the owner root.
        user = find_owner(path)
        return "root" if user is None else user.name
    return Account.lookup(path.stat().st_uid).name


def run_as_owner(folder: Path, result_type: type[_T], work: Callable[[], _T]) -> _T:
    """Like `call_as_owner`, for a step of a setup. It fails if another setup has locked the folder."""

    def work_alone() -> _T:
        with lock_setup_folder(folder):
            return work()

    return call_as_owner(folder, result_type, work_alone)


def call_as_owner(path: Path, result_type: type[_T], work: Callable[[], _T]) -> _T:
    """Run a function as the owner of a file or folder, and return its result.

    Root must not write where another user can plant symlinks, so it forks a child that drops privileges.

    Args:
        path: The path whose owner runs the function.
        result_type: The type against which the result is validated.
        work: The function.

    Raises:
        CommandError: The function raised an expected error, or the child died.
    """
    with translate_errors():
        if find_owner(path) is None:
            return work()
    parent = os.getpid()

    def as_owner() -> _T:
        become_owner(path)
        # The change of user has cancelled it.
        die_with_parent(parent, signal.SIGKILL)
        return work()

    return run_operation(as_owner, result_type, Fork(keeps_files=True))


def run_operation(work: Callable[[], _T], result_type: type[_T], process: Fork | Spawn) -> _T:
    """Run an operator's operation with `call_isolated`, and return its result.

    Raises:
        CommandError: The function raised an expected error, or the child failed, with the code of its
            `IsolatedCallError`.
    """
    try:
        return call_isolated(partial(_report_errors, work), result_type, process, _OPERATION_TIMEOUT_S)
    except IsolatedCallError as error:
        if (exit_code := ExitCode.__members__.get(error.details.get("exit_code", ""))) is not None:
            raise CommandError(str(error), code=error.code, exit_code=exit_code) from None
        # An unexpected error's message may quote a record, and the API would pass it on.
        cause = "see its output or log" if error.code == CRASHED else error
        raise CommandError(f"the operation ended unexpectedly: {cause}", code=error.code) from None


def _report_errors(work: Callable[[], _T]) -> _T:
    try:
        with translate_errors():
            return work()
    except CommandError as error:
        raise IsolatedCallError(str(error), error.code, {"exit_code": error.exit_code.name}) from error
