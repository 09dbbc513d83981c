"""Draft settings from the `conf.yaml` of FLockit's `llm_finetuning` template (FLock-io/FLockit-NVFlare)."""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, Self

import yaml
from pydantic import BaseModel, PositiveInt, ValidationError

from contracts.sanitize import describe_validation_error, sanitize_line
from contracts.task.adapter import LM_HEAD
from contracts.task.defaults import DraftSettings, get_setting, merge_settings
from contracts.task.training import Training
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_user_text

_MAX_FILE_BYTES = 1 << 16
_RANKS = {"lora": 16, "qlora": 4}
"""FLockit's code fixes the rank, and sets alpha to the same value."""
_MAX_RESTART_WARMUP_STEPS = 5
_BY_SITE, _BY_SPLIT = "each site decides this", "each hospital holds out a tenth of its patients"
_NO_EQUIVALENT = {
    "data_path": "each hospital registers its own data",
    "proposer_train_micro_batch_size": _BY_SITE,
    "device_map": _BY_SITE,
    "proposer_val_set_size": _BY_SPLIT,
    "voter_val_set_size": _BY_SPLIT,
    "block_size": "examples have up to cutoff_len tokens",
    **dict.fromkeys(
        (
            "proposer_save_steps",
            "proposer_model_save_steps",
            "save_total_limit",
            "finetune_adapter_checkpoint_save_dir",
            "out_put_root",
            "proposer_train_logging_steps",
        ),
        "each site keeps its own checkpoints and logs",
    ),
    **dict.fromkeys(
        ("nvflare_workspace", "nvflare_executor_name", "nvflare_output_dir"),
        "each network runs NVFlare itself",
    ),
    "report_to": "each network chooses its experiment tracker",
}
"""The keys that no task can honour, each with the reason."""
_FIXED = {
    "lora_dropout": ((0,), "training has no dropout, so that it is reproducible"),
    "proposer_train_optimizer_name": (("adamw", "adamw_torch"), "the optimizer is AdamW in float32"),
    "proposer_train_group_by_length": ((True,), "batches always hold records of similar length"),
    "federated_optimizer_name": (("fedavg",), "the networks' adapters are averaged"),
}
"""The keys of which a task honours only some values: these values, and the reason."""
_SET_BY_PRIVACY = (
    "proposer_train_batch_size",
    "proposer_num_epochs",
    "proposer_learning_rate",
    "proposer_train_warmup_steps",
)


class _Values(BaseModel):
    """The keys that become settings. No two of FLockit's sections have a key of the same name."""

    template_name: Literal["llm_finetuning"]
    project_name: str | None = None
    foundation_model_name: str | None = None
    foundation_model_source: str = "huggingface"
    finetune_adapter: str
    lora_target_modules: list[str] | None = None
    proposer_train_batch_size: int | None = None
    proposer_num_epochs: float | None = None
    proposer_learning_rate: float | None = None
    proposer_train_lr_scheduler_type: str | None = None
    proposer_train_warmup_steps: int | None = None
    proposer_train_weight_decay: float | None = None
    proposer_train_gradient_checkpointing: bool | None = None
    cutoff_len: PositiveInt | None = None


@dataclass(frozen=True)
class FlockitConfig:
    """FLockit's settings: each key with its section and value, and the validated ones that a task takes."""

    path: Path
    entries: Mapping[str, tuple[str, Any]]
    values: _Values

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read a `conf.yaml`. Raises `InvalidInputError`."""
        try:
            sections = yaml.safe_load(read_user_text(path, "FLockit's configuration", _MAX_FILE_BYTES))
        except (yaml.YAMLError, RecursionError) as error:
            raise InvalidInputError(f"{path} is not YAML: {error}") from error
        if not (isinstance(sections, dict) and "model_args" in sections):
            raise InvalidInputError(f"{path} has no model_args; name FLockit's conf.yaml")
        entries: dict[str, tuple[str, Any]] = {}
        for section, table in sections.items():
            if isinstance(table, dict):
                entries |= {str(key): (f"{section}.{key}", value) for key, value in table.items()}
            elif table is not None:
                entries[str(section)] = str(section), table
        try:
            values = _Values.model_validate({key: value for key, (_, value) in entries.items()})
        except ValidationError as error:
            raise InvalidInputError(f"{path}: {describe_validation_error(error)}") from None
        values.finetune_adapter = values.finetune_adapter.lower()
        if values.finetune_adapter not in _RANKS:
            raise InvalidInputError(f"{path}: finetune_adapter must be lora or qlora")
        return cls(path, entries, values)

    def name_model(self) -> str:
        """Return the base model as `--model` takes it. Raises `InvalidInputError` if there is none."""
        if self.values.foundation_model_source != "huggingface" or not self.values.foundation_model_name:
            raise InvalidInputError(f"{self.path} names no model on Hugging Face; pass --model")
        # The name in FLockit's own file ends in a comma.
        return self.values.foundation_model_name.strip(", ")

    def apply(
        self,
        settings: DraftSettings,
        context_length: int | None,
        warn: Callable[[str], None],
        *,
        has_model: bool,
    ) -> dict[str, Any]:
        """Return a draft with FLockit's choices, and name each key that it does not honour.

        Args:
            settings: The draft of a causal language model, with any `privacy`. It was made for `cutoff_len`.
            context_length: The base model's.
            warn: Receives the names and the reasons.
            has_model: Whether the user has named another base model.
        """
        unmet = dict(self._find_unmet(settings, context_length, has_model=has_model))
        values = self.values.model_copy(update=dict.fromkeys(unmet.keys() & _Values.model_fields.keys()))
        method = self.values.finetune_adapter
        # FLockit looks for 4-bit layers and adds the head. An 8-bit model, which `lora` loads, has none.
        modules = values.lora_target_modules or (["all_linear", LM_HEAD] if method == "qlora" else [LM_HEAD])
        if modules == [LM_HEAD] and not values.lora_target_modules:
            warn(
                "as in FLockit, lora without lora_target_modules adapts only lm_head; list more to learn more"
            )
        if LM_HEAD in modules and settings.get("adapter", {}).get("trainable_token_indices"):
            warn("warning: the base model has untrained tokens, whose embeddings LoRA on lm_head leaves so")
            settings = merge_settings(settings, {"adapter": {"trainable_token_indices": None}})
        chosen = {
            "name": re.sub("[^a-z0-9]+", "-", (values.project_name or "").lower())[:40].strip("-") or None,
            "base_model": {"precision": "nf4" if method == "qlora" else None},
            "adapter": {"rank": _RANKS[method], "alpha": _RANKS[method], "target_modules": modules},
            "training": {
                "batch_size": values.proposer_train_batch_size,
                "epochs": values.proposer_num_epochs,
                "learning_rate": values.proposer_learning_rate,
                "weight_decay": values.proposer_train_weight_decay,
                "gradient_checkpointing": values.proposer_train_gradient_checkpointing,
                "schedule": {
                    "shape": values.proposer_train_lr_scheduler_type,
                    # FLockit warms up each new optimizer.
                    "restart_warmup_steps": values.proposer_train_warmup_steps,
                },
            },
        }
        if lines := [f"  {name}: {unmet[key]}" for key, (name, _) in self.entries.items() if key in unmet]:
            warn(
                "\n".join(
                    [f"the task does not honour these keys of {self.path}:", *map(sanitize_line, lines)]
                )
            )
        if values.proposer_learning_rate and get_setting(settings, "training.single_pass"):
            warn("warning: at this file's learning rate, a model may memorize its records; audit the task")
            settings = merge_settings(settings, {"training": {"single_pass": None}})
        return merge_settings(settings, _drop_unset(chosen))

    def warn_of_step_limits(self, training: Training, records: int, warn: Callable[[str], None]) -> None:
        """Name the key of the epochs if a task's limits change them for a hospital of this many records."""
        name, _ = self.entries.get("proposer_num_epochs", (None, None))
        if name and (steps := training.count_steps(records)) != (
            asked := training.count_epoch_steps(records)
        ):
            setting = "steps" if steps < asked else "min_inner_steps"
            warn(
                f"warning: {sanitize_line(name)} asks for {asked} steps per round on {records} records, but "
                f"training.{setting} makes that {steps}"
            )

    def _find_unmet(
        self, settings: DraftSettings, context_length: int | None, *, has_model: bool
    ) -> Iterator[tuple[str, str]]:
        """Yield the keys that the task does not honour, each with the reason."""
        for key, (_, value) in self.entries.items():
            if key in _FIXED:
                if value not in _FIXED[key][0]:
                    yield key, _FIXED[key][1]
            elif key not in _Values.model_fields:
                yield key, _NO_EQUIVALENT.get(key, "unknown")
        values = self.values
        if has_model:
            for key in ("foundation_model_name", "foundation_model_source"):
                yield key, "--model replaces it"
        if values.finetune_adapter == "lora":
            yield "finetune_adapter", "the rank and alpha are FLockit's, but the base model is not in 8 bits"
        if values.proposer_train_lr_scheduler_type not in (None, "constant", "linear", "cosine"):
            yield "proposer_train_lr_scheduler_type", "the schedule is constant, linear or cosine"
        if (values.proposer_train_warmup_steps or 0) > _MAX_RESTART_WARMUP_STEPS:
            yield "proposer_train_warmup_steps", f"an optimizer has at most {_MAX_RESTART_WARMUP_STEPS}"
        if context_length and (values.cutoff_len or 0) > context_length:
            yield "cutoff_len", f"the base model's context has {context_length} tokens"
        if settings.get("privacy"):
            yield from ((key, "differential privacy needs its own") for key in _SET_BY_PRIVACY)


def _drop_unset(settings: DraftSettings) -> dict[str, Any]:
    return {
        key: _drop_unset(value) if isinstance(value, dict) else value
        for key, value in settings.items()
        if value is not None
    }
