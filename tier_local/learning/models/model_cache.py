"""The local cache of base models: one folder per model, named by its digest.

Drafts and operators fill the cache, and jobs only read it. The exception is a model from an installed
Python package, which is added on first use because that needs no network access.

`sources.json` maps each source to its digest, for drafts, which name a model only by its source.
"""

import json
import logging
import os
import re
import secrets
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from collegium.common.system.files import atomic_write, wait_for_lock
from collegium.common.system.privileges import UnsafePathError, require_root_only
from contracts.digests import ZERO_DIGEST
from contracts.task.base_model import (
    BaseModelSpec,
    FolderSource,
    HubSource,
    NoSource,
    PackageSource,
    Source,
    parse_source,
)
from tier_local.common.errors import InvalidInputError, ModelNotFoundError, as_invalid_input
from tier_local.learning.models.model_files import compute_model_digest
from tier_local.learning.models.model_sources import (
    DownloadError,
    fetch,
    find_snapshot,
    require_usable,
    resolve_latest_revision,
)

_SOURCES_FILE = "sources.json"
_LOCK_FILE = ".lock"
_MAX_NAME_CHARACTERS = 100

logger = logging.getLogger("collegium.models")


class _ReadOnlyCacheError(InvalidInputError):
    """The cache is not writable."""


def model_path(digest: str, cache: Path) -> Path:
    """Return the cache folder for the model with `digest`, whether or not it exists."""
    return cache / digest.removeprefix("0x")


def find(wanted: BaseModelSpec, cache: Path) -> Path | None:
    """Return the cache folder of a task's base model, after verifying its digest; None if it has none.

    A missing model that comes from an installed Python package is added to the cache first.

    Raises:
        ModelNotFoundError: The model is not in the cache.
        InvalidInputError: Its files do not match the digest.
    """
    if isinstance(wanted.source, NoSource):
        return None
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
            # A deployed site may have read-only access to the cache.
            raise missing from error
        if found != wanted.digest:
            raise InvalidInputError(
                f"{wanted.source} has the digest {found}, but the task requires {wanted.digest}"
            )
    _require_unchanged(wanted.source, wanted.digest, cache)
    return folder


def pin_digest(draft: BaseModelSpec, cache: Path) -> BaseModelSpec:
    """Return a draft's base model with its digest, fetching it if needed. Raises as `add` does."""
    if isinstance(draft.source, NoSource) or model_path(draft.digest, cache).is_dir():
        return draft
    source, digest = _add_or_use_snapshot(draft.source, cache)
    if draft.digest != ZERO_DIGEST:
        return draft
    return draft.model_copy(update={"source": source, "digest": digest})


def add(source: Source, cache: Path, folder: Path | None = None) -> str:
    """Download or copy a base model into the cache, unless it is already there, and return its digest.

    A new model is tested with a forward and a backward pass before it is accepted. Concurrent calls are
    serialized by a file lock.

    Args:
        source: Where the model comes from.
        cache: The cache folder.
        folder: Local path of the model, for a `FolderSource`.

    Raises:
        InvalidInputError: The model cannot be fetched or trained, the cache is not writable, or the source
            already names a different model.
    """
    return _add_or_use_snapshot(source, cache, folder)[1]


def _add_or_use_snapshot(source: Source, cache: Path, folder: Path | None = None) -> tuple[Source, str]:
    """Add a model, and return the source under which it was added, and its digest.

    A snapshot that the Hub cannot complete may lack files that the digest covers, such as the licence. Others
    would download a model with another digest, so it becomes a `FolderSource`.
    """
    try:
        return source, _add(source, cache, folder)
    except DownloadError:
        if not isinstance(source, HubSource) or (snapshot := find_snapshot(source)) is None:
            raise
    own = _name_folder(f"{source.revision[:8]}-{source.name}")
    digest = _cached_digest(own, cache) or _add(own, cache, snapshot)
    logger.warning(
        "without the Hub, nothing shows that the Hugging Face cache has all files of %s, so it is used as "
        "%s; any other machine needs a copy of %s",
        source.name,
        own,
        model_path(digest, cache),
    )
    return own, digest


def _name_folder(text: str) -> FolderSource:
    name = re.sub(r"[^A-Za-z0-9._-]+", "-", text).strip("-._") or "model"
    return FolderSource(kind="folder", name=name[:_MAX_NAME_CHARACTERS])


def _add(source: Source, cache: Path, folder: Path | None) -> str:
    # Check before locking, which fails on a read-only cache.
    if folder is None and (cached_digest := _cached_digest(source, cache)) is not None:
        return cached_digest
    if folder is None and isinstance(source, FolderSource):
        raise InvalidInputError(
            f"the base model {source} is not in {cache}; get it with: {_add_command(source, cache)}"
        )
    with _lock(cache):
        known, cached_digest = read_known_sources(cache), _cached_digest(source, cache)
        if folder is None and cached_digest is not None:
            return cached_digest
        digest = _add_atomically(source, folder, cache)
        # The folder may already have existed, added from another source.
        _require_unchanged(source, digest, cache)
        if cached_digest not in (None, digest):
            # Drafts name a model only by its source, so a source must not change its meaning.
            raise InvalidInputError(
                f"{source} already names another model in {cache}; add this one under a new name: collegium "
                f"hospital fetch-model --source folder:NAME --folder {folder} --model-cache {cache}"
            )
        atomic_write(cache / _SOURCES_FILE, json.dumps(known | {str(source): digest}, indent=2).encode())
        return digest


def resolve_source(text: str, cache: Path) -> Source:
    """Convert `hub:NAME`, `package:NAME`, `folder:NAME` or a folder's path to a base model's `Source`.

    A model given by its path is copied into the cache. For a `hub:NAME` that is not cached and has no
    revision, the Hugging Face Hub is asked for the latest.

    Raises:
        InvalidInputError: The text is neither a source nor a usable model folder, the Hub lookup fails, or
            this process is root and another user controls the folder.
    """
    path = Path(text)
    if not path.is_dir():
        return parse_model_name(text, cache)
    with as_invalid_input(UnsafePathError):
        require_root_only(path, may_be_new=False, recursive=True)
    source = _name_folder(path.resolve().name)
    add(source, cache, path)
    return source


def fetch_for_draft(text: str, cache: Path) -> tuple[Source, Path]:
    """Return the source and the cache folder of a model for a draft, downloading a Hub model if needed."""
    source, digest = _add_or_use_snapshot(resolve_source(text, cache), cache)
    return source, model_path(digest, cache)


def add_by_name(text: str, cache: Path) -> str:
    """Add a base model, given as a source (`hub:NAME`) or a path, to the cache; return its digest."""
    return add(resolve_source(text, cache), cache)


def parse_model_name(text: str, cache: Path) -> Source:
    """Parse `[hub:]NAME[@REVISION]`, `package:NAME` or `folder:NAME` into a base model's `Source`.

    Without a revision, `hub:NAME` gets the cached one, or else the Hugging Face Hub is asked for the latest.

    Raises:
        InvalidInputError: The string is not a source, or the Hugging Face Hub lookup fails.
    """
    name = text.removeprefix("hub:")
    if name.startswith((".", "/", "~")):
        raise InvalidInputError(f"the base model {text} is not a folder")
    if ":" not in name and "@" not in name:
        cached = [source for source in read_known_sources(cache) if source.startswith(f"hub:{name}@")]
        return parse_source(cached[-1]) if cached else resolve_latest_revision(name)
    with as_invalid_input(ValueError):
        return parse_source(text)


def read_known_sources(cache: Path) -> dict[str, str]:
    """Return each cached model's digest by source, such as `folder:NAME`; empty if they cannot be read."""
    try:
        found: dict[str, str] = json.loads((cache / _SOURCES_FILE).read_bytes())
    except (OSError, ValueError):
        return {}
    return found


def _cached_digest(source: Source, cache: Path) -> str | None:
    digest = read_known_sources(cache).get(str(source))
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


def _add_atomically(source: Source, folder: Path | None, cache: Path) -> str:
    staging = cache / f".{secrets.token_hex(4)}"
    staging.mkdir()
    try:
        fetch(source, folder, staging)
        digest = compute_model_digest(staging)
        if not model_path(digest, cache).is_dir():
            require_usable(staging)
            os.rename(staging, model_path(digest, cache))
        return digest
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _add_command(source: Source, cache: Path) -> str:
    at = " --folder FOLDER" if isinstance(source, FolderSource) else ""
    return f"collegium hospital fetch-model --source {source}{at} --model-cache {cache}"


@contextmanager
def _lock(cache: Path) -> Iterator[None]:
    try:
        cache.mkdir(parents=True, exist_ok=True)
        file = (cache / _LOCK_FILE).open("w")
    except OSError as error:
        raise _ReadOnlyCacheError(
            f"cannot write to the model cache {cache} ({error.strerror}): add the model as a user with "
            "write access, or choose another folder"
        ) from error
    with file:
        wait_for_lock(file)
        yield
