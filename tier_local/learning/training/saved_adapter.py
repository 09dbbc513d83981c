"""The reader for every adapter that a user names: a PEFT folder, a run, or an adapter's file.

It imports no torch, so a node can use it too. It never opens a pickle.
"""

import json
import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import numpy as np
from pydantic import BaseModel, ConfigDict, TypeAdapter, ValidationError
from safetensors import SafetensorError, deserialize, safe_open

from contracts.adapter.manifest import Buffer, FloatArray, Tensors
from contracts.errors import ProtocolError
from contracts.sanitize import describe_validation_error, quote
from contracts.task import TaskSpec
from contracts.task.adapter import LM_HEAD, Adapter, Lora
from contracts.task.data import is_builtin_kind
from contracts.task.peft_config import PEFT_CONFIG_FILE, PEFT_PROMPT, PEFT_WEIGHTS_FILE
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import mmap_copy, read_input
from tier_local.common.report import ADAPTER_FILE, SPEC_FILE
from tier_local.learning.training.initial_adapter import LORA_A, derive_initial_adapter, is_derivable

_LORA_B, _TOKEN_ROWS = ".lora_B.weight", ".token_adapter.trainable_tokens_delta"
_MAGNITUDE, _EMBEDDING_A, _EMBEDDING_B = ".lora_magnitude_vector", ".lora_embedding_A", ".lora_embedding_B"
_WRAPPERS = ("base_model", "model", "language_model")
"""Parts of a tensor's name that depend on the class, and the version of Transformers, that loaded a model."""
_TOWER = re.compile("vision|visual|audio|multi_modal")
_HEAD = re.compile(r"^(lm_head|embed_out|output_projection|output|head)(?=\.|$)")
WHOLE_MATRIX = re.compile(r"\.(embed_\w+|wte|lm_head)\.weight$")
"""Matches the name of embeddings or a head that PEFT saved whole."""
_BASE_LAYER = ".base_layer"
_COMPARED_ROWS = 4096
_PICKLE_FILE = "adapter_model.bin"
_BLOCK_INDEX = re.compile(r"\.(\d+)\.")
_UNSUPPORTED_KEY = re.compile(
    r"use_(?!rslora|dora).*|(?!eva).*_config|alora_invocation_tokens|layer_replication|target_parameters"
)
"""Keys of PEFT's config for variants of LoRA in which the same tensors do something else."""
_CHANGES_BASE_MODEL = ("pissa", "olora", "corda", "loftq", "lora_ga")
_MERGE_ADVICE = "run `collegium merge` on the adapter, and use the result as the base model"

logger = logging.getLogger("collegium.adapter")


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
        tensors: Float32 arrays by name. Those from PEFT may differ from a task's until they are converted.
        base_model: Its base model as `--model` takes it, if that is known.
        task: The task that it was trained for, if that is known.
    """

    file: Path
    settings: Adapter
    tensors: Tensors
    base_model: str | None
    task: TaskSpec | None

    @classmethod
    def read(
        cls,
        path: Path,
        spec: TaskSpec | None = None,
        *,
        model_folder: Path | None = None,
        warn: Callable[[str], None] = logger.warning,
    ) -> Self:
        """Read a PEFT folder, a run, or the file of either. Raises `InvalidInputError`.

        Args:
            path: The folder or file.
            spec: The task that it is meant for. A file without settings beside it must be of this task.
            model_folder: Its base model, which shows whether a head that PEFT saved was changed. Needs torch.
            warn: Is told about tensors that are left out.
        """
        file = find_adapter_file(path)
        try:
            task = _read_task(file)
            if file.name == PEFT_WEIGHTS_FILE:
                saved = cls(file, *_read_peft(file, model_folder, warn), task)
            elif task := task or spec:
                source, tensors = task.base_model.source, task.manifest.decode(mmap_copy(file))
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

        names = {_strip_wrappers(name): name for name in initial}
        own, factor, saved = (
            self.settings,
            1.0,
            {_strip_wrappers(name): each for name, each in self.tensors.items()},
        )
        if own.method.removeprefix("rs") != adapter.method.removeprefix("rs"):
            raise refuse(f"uses {own.method}, but the task uses {adapter.method}")
        if isinstance(own, Lora) and isinstance(adapter, Lora):
            if own.trainable_token_indices not in ((), adapter.trainable_token_indices):
                raise refuse("has other trainable_token_indices than the task")
            if own.rank > adapter.rank:
                raise refuse(f"has the rank {own.rank}, but the task has only {adapter.rank}")
            factor = own.scale / adapter.scale
            is_tied = sum(name.endswith(_TOKEN_ROWS) for name in initial) == 1
            is_whole = own.trainable_token_indices == "all" and self.file.name == PEFT_WEIGHTS_FILE
            if is_tied and is_whole and not _drop_tied_head(saved):
                raise refuse(
                    "changes the embeddings and the head apart (by LoRA or modules_to_save, without "
                    "ensure_weight_tying), but the base model ties them",
                    _MERGE_ADVICE,
                )
            _merge_into_whole_weights(saved, {key: initial[name] for key, name in names.items()}, own)
        tensors = dict(initial)
        for key, values in saved.items():
            if (name := names.get(key)) is None:
                advice = f"check the base model and the task's modules, or {_MERGE_ADVICE}"
                raise refuse(f"has the tensor {quote(key)}, which the task lacks", advice)
            tensors[name] = _widen(name, values, initial[name], factor)
            if tensors[name].shape != initial[name].shape:
                raise refuse(
                    f"has another shape of {quote(name)} than the task",
                    f"check the base model, or {_MERGE_ADVICE}",
                )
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


def name_base_model(name: str | None, revision: str | None) -> str | None:
    """Return the base model in a PEFT config as `--model` takes it, with the revision if that is a commit."""
    return f"{name}@{revision}" if name and re.fullmatch("[0-9a-f]{40}", revision or "") else name or None


def load_for_task(saved: SavedAdapter, spec: TaskSpec) -> Tensors:
    """Return an adapter as a built task's tensors, without loading a model. Raises `InvalidInputError`."""
    if is_derivable(spec):
        return saved.convert(spec.adapter, derive_initial_adapter(spec))
    zeros = {each.name: np.zeros(each.shape, np.float32) for each in spec.manifest.tensors}
    tensors = saved.convert(spec.adapter, zeros)
    own = set(map(_strip_wrappers, saved.tensors))
    if missing := [name for name in tensors if _strip_wrappers(name) not in own]:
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


def _strip_wrappers(name: str) -> str:
    return ".".join(part for part in name.split(".") if part not in _WRAPPERS)


def _drop_tied_head(tensors: dict[str, FloatArray]) -> bool:
    """Remove the head's tensors, and return whether they were copies of those of the embeddings."""
    outside = sorted(
        name
        for name in tensors
        if name.endswith((_TOKEN_ROWS, LORA_A, _LORA_B)) and not _BLOCK_INDEX.search(name)
    )
    head = [tensors.pop(name) for name in outside if _HEAD.match(name)]
    embeddings = [tensors[name] for name in outside if name in tensors]
    return len(head) == len(embeddings) and all(map(np.array_equal, head, embeddings))


def _merge_into_whole_weights(tensors: dict[str, FloatArray], initial: Tensors, lora: Lora) -> None:
    """Replace LoRA's factors by the merged weights, where the task trains those, such as in a pooler."""
    suffixes = (".weight", _TOKEN_ROWS) if lora.trainable_token_indices == "all" else (".weight",)
    for module in [name.removesuffix(LORA_A) for name in tensors if name.endswith(LORA_A)]:
        if (name := next((module + each for each in suffixes if module + each in initial), None)) is None:
            continue
        weight = tensors.pop(module + _LORA_B) @ tensors.pop(module + LORA_A) * np.float32(lora.scale)
        # The caller refuses any other shape.
        if weight.shape == (base := tensors.get(name, initial[name])).shape:
            weight += base
        if (magnitude := tensors.pop(module + _MAGNITUDE, None)) is not None and magnitude.size == len(
            weight
        ):
            weight *= (magnitude / np.linalg.norm(weight, axis=1))[:, None]
        tensors[name] = weight


def _widen(name: str, values: FloatArray, initial: FloatArray, factor: float) -> FloatArray:
    """Fill a LoRA factor up to the task's rank. The new columns of B are zero, so they change nothing."""
    if name.endswith(LORA_A) and values.shape[1:] == initial.shape[1:]:
        return np.concatenate([values, initial[len(values) :]])
    if name.endswith(_LORA_B) and len(values) == len(initial):
        return np.concatenate([values * np.float32(factor), initial[:, values.shape[1] :]], axis=1)
    return values


def find_task_folder(file: Path) -> Path | None:
    """Return the run or the export that an adapter's file belongs to, if that has the task's spec."""
    # A run keeps its baselines in a folder of their own.
    is_main = file.name in (ADAPTER_FILE, PEFT_WEIGHTS_FILE)
    is_baseline = file.parent.name == "adapters" and not is_main
    folder = file.parent.parent if is_baseline else file.parent
    return folder if (is_main or is_baseline) and (folder / SPEC_FILE).is_file() else None


def _read_task(file: Path) -> TaskSpec | None:
    folder = find_task_folder(file)
    return TaskSpec.parse(read_input(folder / SPEC_FILE, "the adapter's task")) if folder else None


def _read_peft(
    file: Path, model_folder: Path | None, warn: Callable[[str], None]
) -> tuple[Adapter, Tensors, str | None]:
    text = read_input(file.with_name(PEFT_CONFIG_FILE), "the adapter's config")
    config = _PeftConfig.model_validate_json(text)
    tensors = {
        name: _to_float32(name, stored)
        for name, stored in deserialize(file.read_bytes())  # type: ignore[no-untyped-call]
        if not name.endswith((".original_module.weight", ".modules_to_save.weight"))
    }
    _adopt_base_layers(tensors, model_folder, warn)
    on_text = {name: each for name, each in tensors.items() if not _TOWER.search(name)}
    if len(on_text) < len(tensors) and any(map(_BLOCK_INDEX.search, on_text)):
        warn(
            f"warning: {len(tensors) - len(on_text)} tensors of {file} adapt a vision or audio tower and are "
            "left out; they have no effect on text"
        )
        tensors = on_text
    match config.peft_type:
        case "LORA":
            settings = _adopt_lora(config, tensors)
        case "IA3":
            scaled = {
                _BLOCK_INDEX.split(name)[-1].removesuffix(".ia3_l")
                for name in tensors
                if name.endswith(".ia3_l")
            }
            settings = {
                "method": "ia3",
                "target_modules": sorted(scaled),
                "layers_to_transform": _find_blocks(config, tensors),
            }
        case "PROMPT_TUNING" | "P_TUNING" | "PREFIX_TUNING" if PEFT_PROMPT in tensors:
            # Of p-tuning, PEFT saves only the virtual tokens.
            method = "prefix_tuning" if config.peft_type == "PREFIX_TUNING" else "prompt_tuning"
            settings = {"method": method, "num_virtual_tokens": len(tensors[PEFT_PROMPT])}
        case other:
            raise ValueError(f"no task has the peft_type {quote(other)}; {_MERGE_ADVICE}")
    base_model = name_base_model(config.base_model_name_or_path, config.revision)
    return TypeAdapter(Adapter).validate_json(json.dumps(settings)), tensors, base_model


def _adopt_base_layers(
    tensors: dict[str, FloatArray], model_folder: Path | None, warn: Callable[[str], None]
) -> None:
    """Turn the weights under an adapted head or embedding into whole matrices, or drop them if unchanged.

    PEFT saves and loads them, and they can differ from the base model's, such as in the rows of added tokens.
    """
    is_whole = any(name.endswith(_EMBEDDING_A) or WHOLE_MATRIX.search(name) for name in tensors)
    for name in [name for name in tensors if name.endswith(f"{_BASE_LAYER}.weight")]:
        values, whole = tensors.pop(name), name.replace(_BASE_LAYER, "")
        if is_whole or (model_folder is not None and not _is_in_checkpoint(values, model_folder)):
            tensors[whole] = values
        elif model_folder is None:
            warn(f"warning: {quote(name)} is left out; it must equal the base model's, which is not at hand")


def _is_in_checkpoint(values: FloatArray, model_folder: Path) -> bool:
    """Return whether a model has this matrix, up to rounding to 16 bits. Its name there may differ."""
    for file in model_folder.glob("*.safetensors"):
        with safe_open(file, framework="pt") as weights:
            for stored in map(weights.get_slice, weights.keys()):
                if stored.get_shape() == list(values.shape) and all(
                    np.allclose(values[rows], stored[rows].float().numpy(), rtol=2**-7, atol=1e-7)
                    for rows in (
                        slice(at, at + _COMPARED_ROWS) for at in range(0, len(values), _COMPARED_ROWS)
                    )
                ):
                    return True
    return False


def _adopt_lora(config: _PeftConfig, tensors: dict[str, FloatArray]) -> dict[str, Any]:
    """Return a task's LoRA settings for PEFT's. Changes `tensors` to suit them."""
    adapts_embeddings = _transpose_embedding_factors(config, tensors)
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
        # A pattern may be anchored with ^ to the start of the name in the base model.
        path = module.removeprefix("base_model.model.")
        matches = (value for key, value in patterns if re.fullmatch(rf"(.*\.)?({key.pattern})", path))
        factor = next(matches, config.lora_alpha) / (config.lora_alpha or 1) * (rank / own_rank) ** power
        tensors[module + _LORA_B] = tensors[module + _LORA_B] * np.float32(factor)
    rows = _adopt_token_rows(config, tensors, is_whole=adapts_embeddings)
    modules = {each.rpartition(".")[2] for each in ranks if _BLOCK_INDEX.search(each)}
    if rows != "all" and any(_HEAD.fullmatch(_strip_wrappers(each)) for each in ranks):
        modules.add(LM_HEAD)
    return settings | {
        "target_modules": sorted(modules) or "all_linear",
        "layers_to_transform": _find_blocks(config, ranks),
        "trainable_token_indices": rows,
    }


def _transpose_embedding_factors(config: _PeftConfig, tensors: dict[str, FloatArray]) -> bool:
    """Store LoRA on embeddings like that on a head of the same shape, and return whether there is any."""
    modules = [name.removesuffix(_EMBEDDING_A) for name in tensors if name.endswith(_EMBEDDING_A)]
    if modules and (config.use_dora or any(each + _EMBEDDING_B not in tensors for each in modules)):
        raise ValueError(f"it has DoRA, or only half of LoRA, on the embeddings; {_MERGE_ADVICE}")
    for module in modules:
        tensors[module + LORA_A] = tensors.pop(module + _EMBEDDING_B).T
        tensors[module + _LORA_B] = tensors.pop(module + _EMBEDDING_A).T
    return bool(modules)


def _adopt_token_rows(
    config: _PeftConfig, tensors: dict[str, FloatArray], *, is_whole: bool
) -> list[int] | str:
    """Return `trainable_token_indices`. Changes `tensors`: rows are sorted, and whole matrices renamed."""
    whole = [name for name in tensors if WHOLE_MATRIX.search(name)]
    for name in whole:
        tensors[name.removesuffix(".weight") + _TOKEN_ROWS] = tensors.pop(name)
    if whole or is_whole:
        return "all"
    if not (indices := config.trainable_token_indices):
        return []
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


def load_adapter_tensors(spec: TaskSpec, path: Path, name: str) -> Tensors:
    """Load an adapter's float32 tensors from a file, checking their names and shapes against the task.

    Args:
        spec: The task whose manifest the file must match.
        path: The safetensors file.
        name: Names the adapter in error messages.

    Raises:
        InvalidInputError: The file is unreadable or does not match the manifest.
    """
    return map_adapter(spec, path, name, None)[1]


def map_adapter(spec: TaskSpec, path: Path, name: str, folder: Path | None) -> tuple[Buffer, Tensors]:
    """Return a memory-mapped copy of an adapter's file in `folder`, and its validated tensors."""
    try:
        data = mmap_copy(path, folder)
        return data, spec.manifest.decode(data)
    except OSError as error:
        raise InvalidInputError(f"cannot read the adapter {name} {path}: {error.strerror}") from error
    except ProtocolError as error:
        raise InvalidInputError(f"adapter {name} ({path}): {error}") from error
