"""Reading of task spec files: complete specs in JSON, and drafts in TOML or JSON.

A draft lacks the fields that `collegium task init-adapter` computes: the base model's digest, the manifest
and the initial adapter's digest.
"""

import json
import tomllib
from pathlib import Path
from typing import Any

from contracts.adapter.manifest import Manifest, TensorSpec
from contracts.digests import ZERO_DIGEST
from contracts.errors import ProtocolError
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from tier_local.errors import InvalidInputError
from tier_local.files import read_user_text
from tier_local.models import model_cache as models


def read_draft(path: Path) -> TaskSpec:
    """Read a draft task spec (TOML or JSON), and return it as a `TaskSpec` with placeholders.

    A draft omits what `collegium task init-adapter` computes: the digests of the base model and the initial
    adapter, and the manifest (the adapter's tensor names and shapes).

    Raises:
        InvalidInputError: The file is unreadable or invalid, or sets one of the computed fields.
    """
    return parse_draft(_parse_file(path), f"draft {path}")


def parse_draft(draft: object, label: str) -> TaskSpec:
    """Like `read_draft`, for parsed TOML or JSON. `label` names the draft in error messages."""
    if not isinstance(draft, dict) or not isinstance(draft.get("base_model"), dict):
        raise InvalidInputError(f"{label}: base_model: expected an object with a source")
    for where, key in (
        (draft, "manifest"),
        (draft, "initial_adapter_digest"),
        (draft["base_model"], "digest"),
    ):
        if key in where:
            raise InvalidInputError(
                f"{label}: {key}: remove this field; `collegium task init-adapter` computes it"
            )
    # Two tensors, because aggregation in the `updates` space needs both LoRA factors.
    names = ("stand-in.lora_A.weight", "stand-in.lora_B.weight")
    stand_in = Manifest(tensors=tuple(TensorSpec(name=name, dtype="F32", shape=(1, 1)) for name in names))
    complete = draft | {
        "manifest": stand_in.model_dump(mode="json"),
        "initial_adapter_digest": ZERO_DIGEST,
        "base_model": draft["base_model"] | {"digest": ZERO_DIGEST},
    }
    try:
        return TaskSpec.parse(json.dumps(complete).encode())
    except ProtocolError as error:
        raise InvalidInputError(f"{label}: {error}") from error
    except TypeError as error:
        raise InvalidInputError(f"{label}: dates and times must be written in quotation marks") from error


def read_task(path: Path, model_cache: Path) -> tuple[TaskSpec, Path | None]:
    """Read a task spec, complete or draft, and return it with the cache folder of its base model.

    The model's files are verified against their digest. A model from an installed Python package is added to
    the cache if it is missing.

    Raises:
        InvalidInputError: The file is invalid, or the base model is not in the cache or was modified.
    """
    document = _parse_file(path)
    if not isinstance(document, dict) or "manifest" not in document:
        spec = read_draft(path)
        return spec, models.find(models.complete(spec.base_model, model_cache), model_cache)
    try:
        spec = TaskSpec.parse(read_user_text(path, "the task", MAX_SPEC_BYTES).encode())
    except ProtocolError as error:
        raise InvalidInputError(f"task {path}: {error}") from error
    return spec, models.find(spec.base_model, model_cache)


def _parse_file(path: Path) -> Any:
    data = read_user_text(path, "the task", MAX_SPEC_BYTES)
    try:
        return tomllib.loads(data) if path.suffix == ".toml" else json.loads(data)
    except ValueError as error:
        kind = "TOML" if path.suffix == ".toml" else "JSON"
        raise InvalidInputError(f"{path}: not {kind}: {error}") from error
