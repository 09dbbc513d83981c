"""Loading of adapters that were trained elsewhere: by PEFT, or in another run."""

import json
from pathlib import Path

from safetensors import SafetensorError

from contracts.adapter.manifest import Tensors
from contracts.errors import ProtocolError
from contracts.task import TaskSpec
from contracts.task.parent import extract_adapter
from contracts.task.peft_config import PEFT_CONFIG_FILE, PEFT_WEIGHTS_FILE, build_peft_config
from tier_local.errors import InvalidInputError
from tier_local.files import mmap_copy, read_input
from tier_local.report import ADAPTER_FILE, SPEC_FILE

_SCALING_KEYS = ("peft_type", "r", "lora_alpha", "use_rslora", "use_dora", "rank_pattern", "alpha_pattern")
"""The keys of PEFT's config that change what the same tensors do."""


def find_adapter_file(path: Path) -> Path:
    """Return the weights in a PEFT folder or a run. Any other path is returned unchanged."""
    files = (path / name for name in (PEFT_WEIGHTS_FILE, ADAPTER_FILE))
    return next(filter(Path.is_file, files), path)


def load_outside_adapter(spec: TaskSpec, file: Path) -> Tensors:
    """Return an adapter's float32 tensors, after checking it and the settings beside it against a task.

    Args:
        spec: The task.
        file: PEFT's `adapter_model.safetensors`, or an adapter file of Collegium.

    Raises:
        InvalidInputError: The file is unreadable, or has other tensors or settings than the task.
    """
    try:
        if file.name == PEFT_WEIGHTS_FILE:
            return _load_peft_adapter(spec, file)
        if file.name == ADAPTER_FILE and (spec_file := file.with_name(SPEC_FILE)).is_file():
            other = TaskSpec.parse(read_input(spec_file, "the adapter's task"))
            if (other.base_model.digest, other.adapter) != (spec.base_model.digest, spec.adapter):
                raise InvalidInputError(
                    f"{file} has another base model or other adapter settings than the task"
                )
        return extract_adapter(spec, mmap_copy(file, None))
    except IsADirectoryError:
        raise InvalidInputError(f"{file} has neither {PEFT_WEIGHTS_FILE} nor {ADAPTER_FILE}") from None
    except (OSError, ValueError, SafetensorError, ProtocolError) as error:
        raise InvalidInputError(f"cannot use the adapter {file}: {error}") from error


def _load_peft_adapter(spec: TaskSpec, file: Path) -> Tensors:
    # NumPy has no bfloat16.
    from safetensors.torch import load_file

    found = json.loads(read_input(config_file := file.with_name(PEFT_CONFIG_FILE), "the adapter's config"))
    expected = build_peft_config(spec) or {}
    for key in _SCALING_KEYS:
        value = found.get(key) if isinstance(found, dict) else None
        if (value or None) != (expected.get(key) or None):
            raise InvalidInputError(
                f"{config_file} has {key} = {value!r}, but the task has {expected.get(key)!r}; draft a task "
                "with the adapter's settings"
            )
    tensors = {name: each.float().numpy() for name, each in load_file(file).items()}
    spec.manifest.check(tensors)
    return tensors
