"""A float32 copy of a 16-bit base model in the cache, which all sites on one machine can memory-map.

Without it, each site that trains in float32 on a CPU converts the weights into memory of its own. The copy is
not part of the model's digest, so it is compared with the model before every use.
"""

import secrets
import shutil
from pathlib import Path

import torch
from safetensors.torch import load_file, save_file

from tier_local.errors import InvalidInputError
from tier_local.models.mapped_weights import exempt_from_memory_limit

_WEIGHTS_SUFFIX = ".safetensors"


def write_float32_copy(folder: Path) -> None:
    """Write the copy beside a model's folder in the cache, unless it exists or not all weights are 16-bit."""
    if (copy := _locate(folder)).exists():
        return
    partial = copy.with_name(f".{copy.name}-{secrets.token_hex(4)}")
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
        if not copy.exists():
            partial.rename(copy)
    finally:
        shutil.rmtree(partial, ignore_errors=True)


def find_float32_copy(folder: Path) -> Path | None:
    """Return the folder of a model's copy, or None. Raises `InvalidInputError` if it is not the model's."""
    if not (copy := _locate(folder)).is_dir():
        return None
    names = {file.name for file in (*folder.iterdir(), *copy.iterdir())}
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
