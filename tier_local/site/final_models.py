"""The final models that a network has delivered: at most one file for each approved task.

The site's sandboxed jobs write the folder, so a reader trusts neither a file's type nor its size.
"""

import os
import shutil
import stat
from collections.abc import Collection, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from collegium.common.system.checks import MIN_FREE_BYTES
from collegium.common.system.files import atomic_write, locked_folder, sync_folder
from contracts.task import TaskSpec
from contracts.task.parent import read_parent
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.messages import Deliver
from tier_local.transfers import CHUNK_BYTES, FileSource, fetch_file

FINAL_MODELS_FOLDER = "final-models"


def store_final_model(
    state_folder: Path, spec: TaskSpec, request: Deliver, source: FileSource, approved: Collection[str]
) -> None:
    """Download, check and store a task's model, and delete the models of tasks that are not `approved`.

    Raises:
        InnerRoundError: The request has no file, the disk is too full, or the download fails.
        InvalidAdapterError: The file does not have the request's digest, or does not fit the task.
    """
    if request.model is None:
        raise InvalidInputError("the request has no model")
    folder, size_bytes = state_folder / FINAL_MODELS_FOLDER, spec.manifest.file_bytes
    folder.mkdir(mode=0o700, exist_ok=True)
    with locked_folder(folder):
        # This includes what a killed writer has left.
        for old in [each for each in folder.iterdir() if each.stem not in approved]:
            old.unlink()
        if shutil.disk_usage(folder).free < 2 * size_bytes + MIN_FREE_BYTES:
            raise JobFailedError("the disk has no room for the final model")
        data = fetch_file(source, request.model, size_bytes, folder)
        read_parent(spec, request.job.parent_digest, data)
        atomic_write(folder / f"{spec.digest}.safetensors", data, is_private=True)
        sync_folder(folder)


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
    flags, size_bytes = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, spec.manifest.file_bytes
    with ExitStack() as stack:
        stack.callback(os.close, folder := os.open(state_folder / FINAL_MODELS_FOLDER, flags))
        stack.callback(os.close, file := os.open(f"{spec.digest}.safetensors", flags, dir_fd=folder))
        found = os.fstat(file)
        if not stat.S_ISREG(found.st_mode) or found.st_size != size_bytes:
            raise OSError(f"it is not a file of {size_bytes} bytes")
        for offset in range(0, size_bytes, CHUNK_BYTES):
            yield os.pread(file, min(CHUNK_BYTES, size_bytes - offset), offset)
