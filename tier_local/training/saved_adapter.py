"""The reader for every adapter that a user names: a PEFT folder, a run, or an adapter's file.

It imports no torch, so a node can use it too. It never opens a pickle.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import numpy as np
from pydantic import BaseModel, ConfigDict, TypeAdapter, ValidationError
from safetensors import SafetensorError, deserialize

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.errors import ProtocolError
from contracts.sanitize import describe_validation_error, quote
from contracts.task import TaskSpec
from contracts.task.adapter import LM_HEAD, Adapter, Lora
from contracts.task.data import is_builtin_kind
from contracts.task.parent import extract_adapter
from contracts.task.peft_config import PEFT_CONFIG_FILE, PEFT_PROMPT, PEFT_WEIGHTS_FILE
from tier_local.errors import InvalidInputError
from tier_local.files import mmap_copy, read_input
from tier_local.report import ADAPTER_FILE, SPEC_FILE
from tier_local.training.initial_adapter import LORA_A, derive_initial_adapter, is_derivable

_LORA_B, _TOKEN_ROWS = ".lora_B.weight", ".token_adapter.trainable_tokens_delta"
_PICKLE_FILE = "adapter_model.bin"
_BLOCK_INDEX = re.compile(r"\.(\d+)\.")
_UNSUPPORTED_KEY = re.compile(
    r"use_(?!rslora|dora).*|(?!eva).*_config|alora_invocation_tokens|layer_replication|target_parameters"
)
"""Keys of PEFT's config for variants of LoRA in which the same tensors do something else."""
_CHANGES_BASE_MODEL = ("pissa", "olora", "corda", "loftq", "lora_ga")
_MERGE_ADVICE = "merge the adapter with PEFT's `merge_and_unload`, and use the result as the base model"


class _PeftConfig(BaseModel):
    model_config = ConfigDict(extra="allow")

    peft_type: str
    task_type: str | None = None
    base_model_name_or_path: str | None = None
    revision: str | None = None
    lora_alpha: float = 8
    alpha_pattern: dict[re.Pattern[str], float] | None = None
    use_rslora: bool = False
    use_dora: bool = False
    init_lora_weights: bool | str = True
    layers_to_transform: object = None
    trainable_token_indices: list[int] | dict[str, list[int]] | None = None


@dataclass(frozen=True, eq=False)
class SavedAdapter:
    """An adapter on disk, with the settings under which its tensors apply.

    Attributes:
        file: The file of its weights.
        settings: The `adapter` section of a task that could hold it.
        tensors: Float32 arrays under a task's names. Those from PEFT may lack modules or have lower ranks.
        base_model: Its base model as `--model` takes it, if that is known.
        task: The task that it was trained for, if that is known.
    """

    file: Path
    settings: Adapter
    tensors: Tensors
    base_model: str | None
    task: TaskSpec | None

    @classmethod
    def read(cls, path: Path, spec: TaskSpec | None = None) -> Self:
        """Read a PEFT folder, a run, or the file of either. Raises `InvalidInputError`.

        Args:
            path: The folder or file.
            spec: The task that it is meant for. A file without settings beside it must be of this task.
        """
        file = find_adapter_file(path)
        try:
            task = _read_task(file)
            if file.name == PEFT_WEIGHTS_FILE:
                saved = cls(file, *_read_peft(file), task)
            elif task := task or spec:
                source, tensors = task.base_model.source, extract_adapter(task, mmap_copy(file))
                saved = cls(file, task.adapter, tensors, None if source.kind == "none" else str(source), task)
            else:
                raise InvalidInputError(f"{file} has no {SPEC_FILE} beside it; name a run or a PEFT folder")
        except ValidationError as error:
            raise InvalidInputError(f"the adapter {file}: {describe_validation_error(error)}") from None
        except (OSError, ValueError, SafetensorError, ProtocolError) as error:
            raise InvalidInputError(f"cannot use the adapter {file}: {error}") from error
        if spec is not None:
            saved.require_same_model(spec)
        return saved

    def is_native_to(self, spec: TaskSpec) -> bool:
        """Return whether the file is one that this task could have written."""
        if self.task is None or self.file.name == PEFT_WEIGHTS_FILE:
            return False
        return (self.settings, self.task.manifest) == (spec.adapter, spec.manifest)

    def require_same_model(self, spec: TaskSpec) -> None:
        """Raise `InvalidInputError` if the adapter is known to be for another base model or other data."""
        if (task := self.task) is None:
            return
        pairs: dict[str, tuple[object, object]] = {"model": (task.base_model.digest, spec.base_model.digest)}
        for key in dict.fromkeys((*task.data.layout_keys, *spec.data.layout_keys)):
            pairs[f"data.{key}"] = getattr(task.data, key, None), getattr(spec.data, key, None)
        if not is_builtin_kind(spec.data.kind):
            pairs["plugin"] = task.plugin, spec.plugin
        if differing := [key for key, (own, wanted) in pairs.items() if own != wanted]:
            raise InvalidInputError(
                f"the adapter {self.file} was trained with another `{differing[0]}` than the task; draft a "
                "task for it with --start-from"
            )

    def convert(self, adapter: Adapter, initial: Tensors) -> Tensors:
        """Return tensors for a task's adapter that compute the same function as this one.

        Args:
            adapter: The task's settings. Its LoRA may have more modules, a higher rank or another alpha.
            initial: The task's untrained tensors, which fill in what this adapter lacks.

        Raises:
            InvalidInputError: The task's adapter cannot hold this one.
        """

        def refuse(problem: str, advice: str = "draft a task for it with --start-from") -> InvalidInputError:
            return InvalidInputError(f"the adapter {self.file} {problem}; {advice}")

        own, factor = self.settings, 1.0
        if own.method.removeprefix("rs") != adapter.method.removeprefix("rs"):
            raise refuse(f"uses {own.method}, but the task uses {adapter.method}")
        if isinstance(own, Lora) and isinstance(adapter, Lora):
            if own.trainable_token_indices not in ((), adapter.trainable_token_indices):
                raise refuse("has other trainable_token_indices than the task")
            if own.rank > adapter.rank:
                raise refuse(f"has the rank {own.rank}, but the task has only {adapter.rank}")
            factor = own.scale / adapter.scale
            is_tied = sum(name.endswith(_TOKEN_ROWS) for name in initial) == 1
            if is_tied and self.task is None and own.trainable_token_indices == "all":
                # PEFT unties them, so that the embeddings and the head are trained apart.
                raise refuse("has tied embeddings in modules_to_save", _MERGE_ADVICE)
        tensors = dict(initial)
        for name, values in self.tensors.items():
            if name not in initial:
                advice = f"check the base model and the task's modules, or {_MERGE_ADVICE}"
                raise refuse(f"has the tensor {quote(name)}, which the task lacks", advice)
            tensors[name] = _widen(name, values, initial[name], factor)
            if tensors[name].shape != initial[name].shape:
                raise refuse(f"has another shape of {quote(name)} than the task", "check the base model")
        return tensors


def find_adapter_file(path: Path) -> Path:
    """Return the weights in a run or a PEFT folder, or a file itself. Raises `InvalidInputError`."""
    if not path.is_dir():
        return path
    if file := next(filter(Path.is_file, (path / ADAPTER_FILE, path / PEFT_WEIGHTS_FILE)), None):
        return file
    if (path / _PICKLE_FILE).exists():
        raise InvalidInputError(
            f"{path / _PICKLE_FILE} is a pickle, which can run code. If you trust it, load it with PEFT, "
            f"whose `save_pretrained` writes {PEFT_WEIGHTS_FILE}"
        )
    raise InvalidInputError(f"{path} has neither {PEFT_WEIGHTS_FILE} nor {ADAPTER_FILE}")


def load_for_task(saved: SavedAdapter, spec: TaskSpec) -> Tensors:
    """Return an adapter as a built task's tensors, without loading a model. Raises `InvalidInputError`."""
    if is_derivable(spec):
        return saved.convert(spec.adapter, derive_initial_adapter(spec))
    zeros = {each.name: np.zeros(each.shape, np.float32) for each in spec.manifest.tensors}
    tensors = saved.convert(spec.adapter, zeros)
    if missing := tensors.keys() - saved.tensors.keys():
        raise InvalidInputError(f"the adapter {saved.file} lacks the task's tensor {quote(min(missing))}")
    return tensors


def adopt_lora_variant(config: Mapping[str, Any], rank: int, advice: str) -> dict[str, Any]:
    """Return a task's `method`, `rank` and `alpha` for PEFT's `LoraConfig`.

    Raises:
        ValueError: No task computes the same with this variant's tensors. The message ends with `advice`.
    """
    for key, value in config.items():
        if value and _UNSUPPORTED_KEY.fullmatch(key):
            raise ValueError(f"no task supports its {quote(key)}; {advice}")
    if str(config["init_lora_weights"]).startswith(_CHANGES_BASE_MODEL):
        raise ValueError(f"its init_lora_weights changes the base model; {advice}")
    is_dora, is_rslora = config["use_dora"], config["use_rslora"]
    return {
        "method": "dora" if is_dora else "rslora" if is_rslora else "lora",
        "rank": rank,
        # No method is DoRA with rsLoRA's scale, so alpha takes up the difference.
        "alpha": config["lora_alpha"] * (rank**0.5 if is_dora and is_rslora else 1),
    }


def _widen(name: str, values: FloatArray, initial: FloatArray, factor: float) -> FloatArray:
    """Fill a LoRA factor up to the task's rank. The new columns of B are zero, so they change nothing."""
    if name.endswith(LORA_A) and values.shape[1:] == initial.shape[1:]:
        return np.concatenate([values, initial[len(values) :]])
    if name.endswith(_LORA_B) and len(values) == len(initial):
        return np.concatenate([values * np.float32(factor), initial[:, values.shape[1] :]], axis=1)
    return values


def _read_task(file: Path) -> TaskSpec | None:
    # A run keeps its baselines in a folder of their own.
    is_baseline = file.parent.name == "adapters" and file.name not in (ADAPTER_FILE, PEFT_WEIGHTS_FILE)
    spec_file = (file.parent.parent if is_baseline else file.parent) / SPEC_FILE
    if (is_baseline or file.name in (ADAPTER_FILE, PEFT_WEIGHTS_FILE)) and spec_file.is_file():
        return TaskSpec.parse(read_input(spec_file, "the adapter's task"))
    return None


def _read_peft(file: Path) -> tuple[Adapter, Tensors, str | None]:
    text = read_input(file.with_name(PEFT_CONFIG_FILE), "the adapter's config")
    config = _PeftConfig.model_validate_json(text)
    # With an adapter on the head or the embeddings, PEFT also saves a copy of their frozen weights.
    tensors = {
        name: _to_float32(name, stored)
        for name, stored in deserialize(file.read_bytes())  # type: ignore[no-untyped-call]
        if not name.endswith(".base_layer.weight")
    }
    match config.peft_type:
        case "LORA":
            settings = _adopt_lora(config, tensors)
        case "IA3":
            settings = {"method": "ia3", "layers_to_transform": _find_blocks(config, tensors)}
        case "PROMPT_TUNING" | "P_TUNING" | "PREFIX_TUNING" if PEFT_PROMPT in tensors:
            # Of p-tuning, PEFT saves only the virtual tokens.
            method = "prefix_tuning" if config.peft_type == "PREFIX_TUNING" else "prompt_tuning"
            settings = {"method": method, "num_virtual_tokens": len(tensors[PEFT_PROMPT])}
        case other:
            raise ValueError(f"no task has the peft_type {quote(other)}; {_MERGE_ADVICE}")
    name, revision = config.base_model_name_or_path, config.revision or ""
    base_model = f"{name}@{revision}" if name and re.fullmatch("[0-9a-f]{40}", revision) else name
    return TypeAdapter(Adapter).validate_json(json.dumps(settings)), tensors, base_model or None


def _adopt_lora(config: _PeftConfig, tensors: dict[str, FloatArray]) -> dict[str, Any]:
    """Return a task's LoRA settings for PEFT's. Changes `tensors` to suit them."""
    ranks = {name.removesuffix(LORA_A): len(each) for name, each in tensors.items() if name.endswith(LORA_A)}
    if not ranks or any(
        tensors.get(each + _LORA_B, np.zeros(0)).shape[1:] != (ranks[each],) for each in ranks
    ):
        raise ValueError(f"it has no pairs of LoRA matrices for linear layers; {_MERGE_ADVICE}")
    rank, power = max(ranks.values()), 0.5 if config.use_rslora else 1
    settings = adopt_lora_variant(dict(config), rank, _MERGE_ADVICE)
    # A task has one rank and one alpha, so B takes up the differences.
    for module, own_rank in ranks.items():
        patterns = (config.alpha_pattern or {}).items()
        matches = (value for key, value in patterns if re.fullmatch(rf"(.*\.)?({key.pattern})", module))
        factor = next(matches, config.lora_alpha) / (config.lora_alpha or 1) * (rank / own_rank) ** power
        tensors[module + _LORA_B] = tensors[module + _LORA_B] * np.float32(factor)
    modules = {each.rpartition(".")[2] if _BLOCK_INDEX.search(each) else LM_HEAD for each in ranks}
    return settings | {
        "target_modules": sorted(modules),
        "layers_to_transform": _find_blocks(config, ranks),
        "trainable_token_indices": _adopt_token_rows(config, tensors),
    }


def _adopt_token_rows(config: _PeftConfig, tensors: dict[str, FloatArray]) -> list[int] | str:
    """Return `trainable_token_indices`. Changes `tensors`: rows are sorted, and whole matrices renamed."""
    whole = [name for name in tensors if re.search(r"\.(embed_\w+|wte|lm_head)\.weight$", name)]
    for name in whole:
        tensors[name.removesuffix(".weight") + _TOKEN_ROWS] = tensors.pop(name)
    if whole or not (indices := config.trainable_token_indices):
        return "all" if whole else []
    first, *others = indices.values() if isinstance(indices, Mapping) else [indices]
    for name in [name for name in tensors if name.endswith(_TOKEN_ROWS)]:
        if any(each != first for each in others) or len(tensors[name]) != len(first):
            raise ValueError(f"its layers have different trainable_token_indices; {_MERGE_ADVICE}")
        tensors[name] = tensors[name][np.argsort(first)]
    return sorted(first)


def _find_blocks(config: _PeftConfig, modules: Mapping[str, object]) -> list[int] | str:
    blocks = sorted({int(found[1]) for name in modules if (found := _BLOCK_INDEX.search(name))})
    is_all = config.layers_to_transform is None and blocks == list(range(len(blocks)))
    return "all" if is_all or not blocks else blocks


def _to_float32(name: str, stored: Mapping[str, Any]) -> FloatArray:
    if (dtype := {"F64": "<f8", "F32": "<f4", "F16": "<f2", "BF16": "<u2"}.get(stored["dtype"])) is None:
        raise ValueError(f"{quote(name)} has the type {stored['dtype']}; save it in float32")
    values = np.frombuffer(stored["data"], dtype).reshape(stored["shape"])
    if stored["dtype"] == "BF16":
        # NumPy has no bfloat16, which is the upper half of a float32.
        values = (values.astype(np.uint32) << 16).view(np.float32)
    if not np.isfinite(values).all():
        raise ValueError(f"{quote(name)} is not finite")
    return values.astype(np.float32)
