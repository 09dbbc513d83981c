"""What ``init`` does on any machine: asks for what is not said, makes the users, and works as them."""

import multiprocessing
import os
import pwd
import stat
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import GenericAlias
from typing import Any, TypeVar

import typer
from pydantic import ConfigDict, TypeAdapter

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import fail
from collegium.client.errors import HubRejectedError, HubUnavailableError
from collegium.system.privileges import become_owner_of, create_folders, find_owner, open_folder
from contracts.errors import ProtocolError
from deploy.system import SYSTEM_PATH, ensure_system_user, lock_setup_folder, run_system_command
from tier_local.errors import InnerRoundError

_T = TypeVar("_T")
_TRAVERSABLE_MODE = 0o711
_BYTES_AS_TEXT = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")
_FAILED, _FAILURE = b"failed ", TypeAdapter(tuple[str, ExitCode])


class Failure(Exception):
    """A sentence for a person, and the command's exit code."""

    def __init__(self, words: str, exit_code: ExitCode = ExitCode.BAD_INPUT) -> None:
        super().__init__(words)
        self.words, self.exit_code = words, exit_code


@contextmanager
def as_failures() -> Iterator[None]:
    """What goes wrong in the block, and is no fault of the program, becomes a ``Failure``."""
    try:
        yield
    except InnerRoundError as error:
        raise Failure(str(error), error.exit_code) from error
    except ProtocolError as error:
        raise Failure(str(error)) from error
    except HubRejectedError as error:
        raise Failure(f"the hub refuses: {error}", ExitCode.REFUSED) from error
    except HubUnavailableError as error:
        raise Failure(f"{error}; run this again when that is mended", ExitCode.FAILED) from error
    except OSError as error:
        raise Failure(f"{error.filename}: {error.strerror}") from error


@contextmanager
def telling(as_json: bool) -> Iterator[None]:
    """End the command with the sentence of what goes wrong in the block."""
    try:
        with as_failures():
            yield
    except Failure as failure:
        fail(failure.exit_code, failure.words, as_json)


def option_or_prompt(given: str | Path | None, option: str, prompt: str, default: str | None = None) -> str:
    """What an option gave; else what a person at the terminal answers. Raises Failure where there is none."""
    if given is not None:
        return str(given)
    if not sys.stdin.isatty():
        raise Failure(f"{option} is missing: {prompt}")
    return str(typer.prompt(prompt, default=default, err=True)).strip()


def make_folder(folder: Path, user: str | None) -> None:
    """Make a machine's folder, for ``user`` if one is named; one with something in it keeps its owner."""
    create_folders(folder.parent)
    folder.mkdir(mode=0o700, exist_ok=True)
    with open_folder(folder) as descriptor:
        if not os.listdir(descriptor):
            # The network's server is another user, and has a folder in it.
            os.fchmod(descriptor, _TRAVERSABLE_MODE)
            if user is not None:
                os.fchown(descriptor, *_ensure_user_ids(folder, user))


def chown_subfolder(home: Path, inner: Path, user: str) -> None:
    """Give a folder within a machine's folder to another user, who is created if need be.

    The machine's user can swap any path meanwhile. So this follows no link, and changes only what it has
    opened and found to be that user's. A folder that is not theirs (any more) is left alone.

    Args:
        home: The machine's folder.
        inner: The folder to give, relative to ``home``.
        user: The new owner's name.

    Raises:
        Failure: This process is not root.
        OSError: A component of ``inner`` is missing or a link.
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
    # Names the very file that was opened, even if that is a link.
    opened = f"/proc/self/fd/{descriptor}"
    for name in os.listdir(opened) if stat.S_ISDIR(status.st_mode) else ():
        entry = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=descriptor)
        try:
            _chown_tree(entry, previous_uid, ids)
        finally:
            os.close(entry)
    # A folder comes last, so a run that was killed is seen to be unfinished.
    os.chown(opened, *ids)


def _ensure_user_ids(folder: Path, user: str) -> tuple[int, int]:
    if os.geteuid() != 0:
        raise Failure(f"only root can give {folder} to the user {user}")
    ensure_system_user(user, folder)
    entry = pwd.getpwnam(user)
    return entry.pw_uid, entry.pw_gid


def grant_read_access(user: str, folder: Path, names: Iterable[str]) -> bool:
    """Let a user read these files of a folder, by an ACL (acl(5)); whether that was needed.

    Their owner stays, and is the one who sets the ACL: so it opens nothing that they could not open.
    Files that are links are skipped.

    Raises:
        SystemSetupError: The ACL cannot be set.
        UnsafePathError: No single user controls a path.
    """
    files = [file for name in names if (file := folder / name).is_file() and not file.is_symlink()]
    wanted = {folder: "rx"} | dict.fromkeys(files, "r")
    missing = [path for path, rights in wanted.items() if not _has_rights(user, path, rights)]
    for path in missing:
        change = ("setfacl", "--modify", f"user:{user}:{wanted[path]}", "--", str(path))
        run_system_command(f"{user} cannot be let to read {path}", *change, user=find_owner(path))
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
    """The name of its owner; the number, where there is no such user."""
    if os.geteuid() == 0:
        # Not by stat: it follows links, and a link to a folder of root's would make the owner root.
        user = find_owner(path)
        return "root" if user is None else user.name
    uid = path.stat().st_uid
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def run_as_owner(folder: Path, result_type: type[_T], work: Callable[[], _T]) -> _T:
    """Have the folder's owner do the work, alone; root does not write where another user lays links.

    Its result comes back as JSON of that ``result_type``: what root unpickled, that user could make it run.

    Raises:
        Failure: as ``as_failures``, or another command is at work there.
    """
    with as_failures():
        if find_owner(folder) is None:
            with lock_setup_folder(folder):
                return work()
    reader, writer = multiprocessing.Pipe(duplex=False)
    # In a tuple, because a model or a dataclass by itself takes no settings from outside.
    wrapped: Any = GenericAlias(tuple, (result_type,))
    adapter: TypeAdapter[tuple[_T]] = TypeAdapter(wrapped, config=_BYTES_AS_TEXT)

    def as_owner() -> None:
        try:
            with as_failures():
                become_owner_of(folder)
                with lock_setup_folder(folder):
                    writer.send_bytes(adapter.dump_json((work(),)))
        except Failure as failure:
            writer.send_bytes(_FAILED + _FAILURE.dump_json((failure.words, failure.exit_code)))

    child = multiprocessing.get_context("fork").Process(target=as_owner)
    child.start()
    writer.close()
    try:
        reply = reader.recv_bytes()
    except EOFError:
        raise Failure(f"the work in {folder} broke off; run this again", ExitCode.FAILED) from None
    finally:
        child.join()
    if reply.startswith(_FAILED):
        raise Failure(*_FAILURE.validate_json(reply.removeprefix(_FAILED)))
    return adapter.validate_json(reply)[0]
