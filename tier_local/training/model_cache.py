"""The cache of base models: a folder for each, named by its digest.

Models come into it by ``collegium local model add`` (``model_sources``); a job only looks. A model that a
Python package carries is also taken when it is first asked for, because that needs no network.

``sources.json`` says which source gave which digest, for those who know a model by its source only.
"""

import json
import os
import re
import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from collegium.system.files import atomic_write, wait_for_lock
from collegium.system.privileges import UnsafePathError, require_root_only
from contracts.task.base_model import BaseModelSpec, FolderSource, PackageSource, Source, parse_source
from tier_local.errors import InvalidInputError, ModelNotFoundError
from tier_local.training.model_files import compute_model_digest
from tier_local.training.model_sources import fetch, require_usable, resolve_latest_revision

_SOURCES_FILE = "sources.json"
_LOCK_FILE = ".lock"
_MAX_NAME_CHARACTERS = 100


class _ReadOnlyCacheError(InvalidInputError):
    """The cache can only be read."""


def model_path(digest: str, cache: Path) -> Path:
    """Where the model with ``digest`` is, if it is there."""
    return cache / digest.removeprefix("0x")


def find(wanted: BaseModelSpec, cache: Path) -> Path:
    """The folder with exactly the model that a task names.

    Raises:
        InvalidInputError: it is not there, or one of its files was changed; the message says what to do.
    """
    folder = model_path(wanted.digest, cache)
    if not folder.is_dir():
        missing = ModelNotFoundError(
            f"the base model {wanted.source} ({wanted.digest}) is not in {cache}; "
            f"get it with: {_add_command(wanted.source, cache)}"
        )
        if not isinstance(wanted.source, PackageSource):
            raise missing
        try:
            found = add(wanted.source, cache)
        except _ReadOnlyCacheError as error:
            # A deployed site may read the cache and not write to it.
            raise missing from error
        if found != wanted.digest:
            raise InvalidInputError(
                f"{wanted.source} holds a model with digest {found}, the task says {wanted.digest}"
            )
    _require_unchanged(wanted.source, wanted.digest, cache)
    return folder


def resolve_digest(source: Source, cache: Path) -> str:
    """The digest of the model that ``source`` gave; of a package, which it gives now.

    Raises:
        InvalidInputError: the cache has none of it.
    """
    if (digest := _cached_digest(source, cache)) is not None:
        return digest
    if isinstance(source, PackageSource):
        return add(source, cache)
    raise InvalidInputError(
        f"the base model {source} is not in {cache}; get it with: {_add_command(source, cache)}"
    )


def add(source: Source, cache: Path, folder: Path | None = None) -> str:
    """Take the model of ``source`` into the cache; its digest. One that is there already stays.

    ``folder`` is where a ``FolderSource`` is on this machine. Processes that add at once do so in turn.

    Raises:
        InvalidInputError: there is no usable model; the message says what is wrong with it.
    """
    # Before the lock, which a cache that can only be read does not give.
    if folder is None and (cached_digest := _cached_digest(source, cache)) is not None:
        return cached_digest
    with _lock(cache):
        known, cached_digest = known_sources(cache), _cached_digest(source, cache)
        if folder is None and cached_digest is not None:
            return cached_digest
        digest = _add_atomically(lambda target: fetch(source, folder, target), cache)
        # The cache may have had this folder already, from another source.
        _require_unchanged(source, digest, cache)
        if cached_digest not in (None, digest):
            # A draft knows its model by this name only, and would go on with the other one.
            raise InvalidInputError(
                f"{source} is another model in {cache} already; take this one under a name of its own: "
                f"collegium local model add folder:NAME --at {folder} --model-cache {cache}"
            )
        atomic_write(cache / _SOURCES_FILE, json.dumps(known | {str(source): digest}, indent=2).encode())
        return digest


def resolve_source(text: str, cache: Path) -> Source:
    """The source that a person means: its text, or a model's folder, which is then taken into the cache.

    Raises:
        InvalidInputError: it is neither, root names another user's folder, or as ``add`` and ``parse_model_name``.
    """
    path = Path(text)
    if not path.is_dir():
        return parse_model_name(text, cache)
    try:
        require_root_only(path, may_be_new=False, recursive=True)
    except UnsafePathError as error:
        raise InvalidInputError(str(error)) from error
    name = re.sub(r"[^A-Za-z0-9._-]+", "-", path.resolve().name).strip("-._") or "model"
    source = FolderSource(kind="folder", name=name[:_MAX_NAME_CHARACTERS])
    add(source, cache, path)
    return source


def add_by_name(text: str, cache: Path) -> str:
    """Take the model that a person means into the cache; its digest. Raises InvalidInputError."""
    return add(resolve_source(text, cache), cache)


def parse_model_name(text: str, cache: Path) -> Source:
    """The source that a text names. ``hub:NAME`` is the commit in the cache, or else the hub's newest.

    Raises:
        InvalidInputError: it names none, or the hub does not know the commit.
    """
    name = text.removeprefix("hub:")
    if name != text and "@" not in name:
        cached = [source for source in known_sources(cache) if source.startswith(f"{text}@")]
        return parse_source(cached[-1]) if cached else resolve_latest_revision(name)
    try:
        return parse_source(text)
    except ValueError as error:
        raise InvalidInputError(str(error)) from error


def known_sources(cache: Path) -> dict[str, str]:
    """The digests of the models in the cache, by their sources as text."""
    try:
        found: dict[str, str] = json.loads((cache / _SOURCES_FILE).read_bytes())
    except (OSError, ValueError):
        return {}
    return found


def _cached_digest(source: Source, cache: Path) -> str | None:
    digest = known_sources(cache).get(str(source))
    if digest is None or not model_path(digest, cache).is_dir():
        return None
    _require_unchanged(source, digest, cache)
    return digest


def _require_unchanged(source: Source, digest: str, cache: Path) -> None:
    folder = model_path(digest, cache)
    try:
        if (found := compute_model_digest(folder)) == digest:
            return
        cause = f"a file was edited, added or removed, and its digest is now {found}"
    except InvalidInputError as error:
        cause = str(error)
    raise InvalidInputError(
        f"the base model in {folder} was changed: {cause}; delete that folder, and get the model again "
        f"with: {_add_command(source, cache)}"
    )


def _add_atomically(populate: Callable[[Path], None], cache: Path) -> str:
    staging = cache / f".{secrets.token_hex(4)}"
    staging.mkdir()
    try:
        populate(staging)
        digest = compute_model_digest(staging)
        if not model_path(digest, cache).is_dir():
            require_usable(staging)
            os.rename(staging, model_path(digest, cache))
        return digest
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _add_command(source: Source, cache: Path) -> str:
    at = " --at FOLDER" if isinstance(source, FolderSource) else ""
    return f"collegium local model add {source}{at} --model-cache {cache}"


@contextmanager
def _lock(cache: Path) -> Iterator[None]:
    try:
        cache.mkdir(parents=True, exist_ok=True)
        file = (cache / _LOCK_FILE).open("w")
    except OSError as error:
        raise _ReadOnlyCacheError(
            f"cannot write to the model cache {cache} ({error.strerror}): add the model as a user who can, "
            "or name another folder"
        ) from error
    with file:
        wait_for_lock(file)
        yield
