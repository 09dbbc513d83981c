"""A float32 copy of a 16-bit base model in the cache, which all sites on one machine can memory-map.

Without it, each site that trains in float32 on a CPU converts the weights into memory of its own. The copy is
not part of the model's digest, so it is compared with the model before every use.
"""

import shutil
from pathlib import Path

import torch
from safetensors.torch import load_file, save_file

from collegium.common.system.files import wait_for_lock
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models.mapped_weights import exempt_from_memory_limit

_WEIGHTS_SUFFIX = ".safetensors"


def write_float32_copy(folder: Path) -> None:
    """Write the copy beside a model's folder in the cache, unless it exists or not all weights are 16-bit.

    Raises:
        OSError: The cache is read-only.
        SafetensorError: The disk is full.
    """
    if not (copy := _locate(folder)).exists():
        with copy.with_name(f".{copy.name}.lock").open("w") as lock:
            wait_for_lock(lock)
            if not copy.exists():
                _convert(folder, copy)


def _convert(folder: Path, copy: Path) -> None:
    # One name, so that the next attempt removes what a killed one has left.
    shutil.rmtree(partial := copy.with_name(f".{copy.name}"), ignore_errors=True)
    partial.mkdir()
    try:
        for file in folder.iterdir():
            if file.suffix != _WEIGHTS_SUFFIX:
                (partial / file.name).symlink_to(Path("..", folder.name, file.name))
                continue
            tensors = load_file(file)
            if any(each.dtype not in (torch.bfloat16, torch.float16) for each in tensors.values()):
                return
            save_file({name: each.float() for name, each in tensors.items()}, partial / file.name)
            shutil.copymode(file, partial / file.name)
        partial.rename(copy)
    finally:
        shutil.rmtree(partial, ignore_errors=True)


def find_float32_copy(folder: Path) -> Path | None:
    """Return the folder of a model's copy, or None. Raises `InvalidInputError` if it is not the model's."""
    copy = _locate(folder)
    try:
        names = {file.name for file in (*copy.iterdir(), *folder.iterdir())}
    except (FileNotFoundError, PermissionError):  # A plugin's sandbox can read only the model's own folder.
        return None
    with exempt_from_memory_limit(folder), exempt_from_memory_limit(copy):
        if not all(_is_copy(copy / name, folder / name) for name in names):
            raise InvalidInputError(f"{copy} is not a copy of the base model in {folder}; delete it")
    return copy


def _locate(folder: Path) -> Path:
    return folder.with_name(f"{folder.name}.float32")


def _is_copy(copy: Path, original: Path) -> bool:
    if not (copy.exists() and original.exists()):
        return False
    if original.suffix != _WEIGHTS_SUFFIX:
        return copy.samefile(original)
    ours, theirs = load_file(copy), load_file(original)
    return ours.keys() == theirs.keys() and all(
        torch.equal(ours[name], theirs[name].float()) for name in ours
    )
