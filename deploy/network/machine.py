"""What ``init`` does on any machine: asks for what is not said, makes the users, and works as them."""

import multiprocessing
import os
import pwd
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import GenericAlias
from typing import Any, TypeVar

import typer
from pydantic import ConfigDict, TypeAdapter

from contracts.api.client.errors import HubRefused, HubUnavailable
from contracts.errors import ContractViolation
from contracts.owner import become_owner_of, is_anothers
from deploy.system import administer, alone_in, make_user
from tier_local.errors import ExitCode, InnerRoundError
from tier_local.output import fail

_T = TypeVar("_T")
_OTHERS_PASS = 0o711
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
    except ContractViolation as error:
        raise Failure(str(error)) from error
    except HubRefused as error:
        raise Failure(f"the hub refuses: {error}", ExitCode.REFUSED) from error
    except HubUnavailable as error:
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


def asked(given: str | Path | None, option: str, question: str, default: str | None = None) -> str:
    """What an option gave; else what a person at the terminal answers. Raises Failure where there is none."""
    if given is not None:
        return str(given)
    if not sys.stdin.isatty():
        raise Failure(f"{option} is missing: {question}")
    return str(typer.prompt(question, default=default, err=True)).strip()


def make_folder(folder: Path, user: str | None) -> None:
    """Make a machine's folder, for ``user`` if one is named; one with something in it keeps its owner."""
    folder.mkdir(parents=True, exist_ok=True)
    if not any(folder.iterdir()):
        # The network's server is another user, and has a folder in it.
        folder.chmod(_OTHERS_PASS)
        if user is not None:
            give(folder, user, folder)


def give(path: Path, user: str, home: Path) -> None:
    """Make a folder and all in it a user's, who is made if need be. Raises Failure, unless root asks."""
    if os.geteuid() != 0:
        raise Failure(f"only root can give {path} to the user {user}")
    make_user(user, home)
    entry = pwd.getpwnam(user)
    # Follows no link, and takes the folder itself last: a run that is killed is seen to be unfinished.
    owner = f"{entry.pw_uid}:{entry.pw_gid}"
    administer(f"{path} cannot be given to {user}", "chown", "-R", "-h", "-P", owner, "--", str(path))


def let_read(user: str, folder: Path, names: Iterable[str]) -> bool:
    """Let a user read these files of a folder, by an ACL (acl(5)); whether that was needed.

    Their owner stays. Links are not followed. Raises SystemRefuses, unless root asks.
    """
    files = [str(file) for name in names if (file := folder / name).is_file() and not file.is_symlink()]
    wanted = {str(folder): "rx"} | dict.fromkeys(files, "r")
    missing = [path for path, rights in wanted.items() if not _has_rights(user, path, rights)]
    for path in missing:
        # With the recursion, which a file does not have, setfacl passes over a link that came meanwhile.
        options = ("--recursive", "--physical") if path in files else ()
        change = ("--modify", f"user:{user}:{wanted[path]}")
        administer(f"{user} cannot be let to read {path}", "setfacl", *options, *change, "--", path)
    return bool(missing)


def _has_rights(user: str, path: str, rights: str) -> bool:
    entry = pwd.getpwnam(user)
    groups = os.getgrouplist(user, entry.pw_gid)
    return not any(
        subprocess.call(["test", f"-{right}", path], user=user, group=entry.pw_gid, extra_groups=groups)
        for right in rights
    )


def owner_of(path: Path) -> str:
    """The name of its owner; the number, where there is no such user."""
    uid = path.stat().st_uid
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def by_owner_of(folder: Path, kind: type[_T], work: Callable[[], _T]) -> _T:
    """Have the folder's owner do the work, alone; root does not write where another user lays links.

    Its result comes back as JSON of that ``kind``: what root unpickled, that user could make it run.

    Raises:
        Failure: as ``as_failures``, or another command is at work there.
    """
    if not is_anothers(folder):
        with as_failures(), alone_in(folder):
            return work()
    here, there = multiprocessing.Pipe(duplex=False)
    # In a tuple, because a model or a dataclass by itself takes no settings from outside.
    wrapped: Any = GenericAlias(tuple, (kind,))
    done: TypeAdapter[tuple[_T]] = TypeAdapter(wrapped, config=_BYTES_AS_TEXT)

    def as_owner() -> None:
        try:
            with as_failures():
                become_owner_of(folder)
                with alone_in(folder):
                    there.send_bytes(done.dump_json((work(),)))
        except Failure as failure:
            there.send_bytes(_FAILED + _FAILURE.dump_json((failure.words, failure.exit_code)))

    child = multiprocessing.get_context("fork").Process(target=as_owner)
    child.start()
    there.close()
    try:
        said = here.recv_bytes()
    except EOFError:
        raise Failure(f"the work in {folder} broke off; run this again", ExitCode.FAILED) from None
    finally:
        child.join()
    if said.startswith(_FAILED):
        raise Failure(*_FAILURE.validate_json(said.removeprefix(_FAILED)))
    return done.validate_json(said)[0]
