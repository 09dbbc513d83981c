"""The final models that a network has delivered: one file per task, kept until the hospital deletes it.

The site's sandboxed jobs write the folder, so a reader trusts neither a file's type nor its size.
"""

import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from collegium.common.system.checks import MIN_FREE_BYTES
from collegium.common.system.files import (
    PARTIAL_PREFIX,
    atomic_write,
    atomic_writer,
    locked_folder,
    sync_folder,
)
from contracts.task import TaskSpec
from contracts.task.parent import read_parent
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.messages import Deliver
from tier_local.transfers import CHUNK_BYTES, FileSource, fetch_file

FINAL_MODELS_FOLDER = "final-models"
_OPEN_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


def store_final_model(state_folder: Path, spec: TaskSpec, request: Deliver, source: FileSource) -> None:
    """Download, check and store a task's model.

    Raises:
        InnerRoundError: The request has no file, the disk is too full, or the download fails.
        InvalidAdapterError: The file does not have the request's digest, or does not fit the task.
    """
    if request.model is None:
        raise InvalidInputError("the request has no model")
    folder, size_bytes = state_folder / FINAL_MODELS_FOLDER, spec.manifest.file_bytes
    folder.mkdir(mode=0o700, exist_ok=True)
    with locked_folder(folder):
        for unfinished in list(folder.glob(f"{PARTIAL_PREFIX}*")):
            unfinished.unlink()
        if shutil.disk_usage(folder).free < 2 * size_bytes + MIN_FREE_BYTES:
            raise JobFailedError("the disk has no room for the final model")
        data = fetch_file(source, request.model, size_bytes, folder)
        read_parent(spec, request.job.parent_digest, data)
        atomic_write(folder / f"{spec.digest}.safetensors", data, is_private=True)
        sync_folder(folder)


def keep_final_model(state_folder: Path, spec_digest: str, copy: Path) -> None:
    """Copy a file into the place of a task's delivered model."""
    (folder := state_folder / FINAL_MODELS_FOLDER).mkdir(mode=0o700, exist_ok=True)
    with (
        atomic_writer(folder / f"{spec_digest}.safetensors", is_private=True) as file,
        copy.open("rb") as source,
    ):
        shutil.copyfileobj(source, file)


def delete_final_model(state_folder: Path, spec_digest: str) -> None:
    """Delete a task's delivered model, if there is one. Raises `OSError` if its folder is a symlink."""
    with suppress(FileNotFoundError), ExitStack() as stack:
        stack.callback(os.close, folder := os.open(state_folder / FINAL_MODELS_FOLDER, _OPEN_FLAGS))
        os.unlink(f"{spec_digest}.safetensors", dir_fd=folder)


def find_arrival_unix_s(state_folder: Path, spec_digest: str) -> float | None:
    """Return when a task's model arrived, or None if none has. Does not open it."""
    with suppress(OSError):
        return (state_folder / FINAL_MODELS_FOLDER / f"{spec_digest}.safetensors").lstat().st_mtime
    return None


def iter_final_model(state_folder: Path, spec: TaskSpec) -> Iterator[bytes]:
    """Yield the chunks of a task's delivered model, unvalidated.

    Raises:
        FileNotFoundError: No model has arrived.
        OSError: It or its folder is a symlink, or it is not a regular file of the size of the task's model.
    """
    size_bytes = spec.manifest.file_bytes
    with ExitStack() as stack:
        stack.callback(os.close, folder := os.open(state_folder / FINAL_MODELS_FOLDER, _OPEN_FLAGS))
        stack.callback(os.close, file := os.open(f"{spec.digest}.safetensors", _OPEN_FLAGS, dir_fd=folder))
        found = os.fstat(file)
        if not stat.S_ISREG(found.st_mode) or found.st_size != size_bytes:
            raise OSError(f"it is not a file of {size_bytes} bytes")
        for offset in range(0, size_bytes, CHUNK_BYTES):
            yield os.pread(file, min(CHUNK_BYTES, size_bytes - offset), offset)
