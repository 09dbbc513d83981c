"""Drafting a task for a training script, by running it in its sandbox on the author's sample.

A probe shows which model the script trains. Two trials from the task's initial adapter, on different records,
then show that it fits the task, how many steps it takes, and that it learns from the records at all.
"""

import math
import random
import re
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray
from pydantic import JsonValue, ValidationError

from collegium.task_folder import ADAPTER_FILE
from contracts.adapter.manifest import Tensors
from contracts.sanitize import quote, quote_all
from contracts.task import TaskSpec
from contracts.task.defaults import DraftSettings, merge_settings
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError, JobFailedError, PolicyRefusalError, as_invalid_input
from tier_local.extras.kinds import script as kinds
from tier_local.learning.data.mapping import KEEPS_ANY_SHARE
from tier_local.learning.data.records import Record
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.plugins.scripts import package_script
from tier_local.learning.plugins.store import Plugin, install_plugin
from tier_local.learning.plugins.trainers import TrainerProcess, TrainerRound, TrainerSetup
from tier_local.learning.tasks.task import Task
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.saved_adapter import adopt_lora_variant

_OWN_KIND = "script"
_PRETRAINED_RECORDS, _SCRATCH_RECORDS = 32, 256
"""The records of one trial. A script takes whole epochs, so these limit its time."""
_TRIAL_STEPS = 4
"""The value of `{steps}`."""
_LARGER_HOSPITAL, _MAX_STEPS = 4, 10_000
"""The steps leave room for a hospital of this many times the size, within the default policy's limit."""
_NUMBER = re.compile(r"(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?")
_WRAPPER_NAMES = ("model", "module", "base_model", "_orig_mod", "_module", "_forward_module", "0")
"""Libraries put these before the names of a model's tensors."""
_UNSUPPORTED_LORA = (
    "rank_pattern",
    "alpha_pattern",
    "modules_to_save",
    "trainable_token_indices",
    "lora_bias",
)
"""Keys of PEFT's config that change which tensors there are, or what they mean to voters."""


@dataclass(frozen=True)
class Script:
    """An installed script. Its methods raise `InvalidInputError`.

    Attributes:
        plugin: The plugin made of its folder.
        kind: The kind that drafts its task; None for a causal language model.
    """

    plugin: Plugin
    kind: str | None
    _files: Sequence[RowFile]
    _cache: Path
    _warn: Callable[[str], None]

    @classmethod
    def install(
        cls,
        file: Path,
        kind: str | None,
        files: Sequence[RowFile],
        cache: Path,
        warn: Callable[[str], None],
        *,
        has_base_model: bool,
    ) -> Self:
        """Package and install a script's folder. `kind` is built in, or a `module:class` in that folder."""
        entry_points, added_files = dict[str, str](), dict[str, str]()
        if kind and ":" in kind:
            entry_points, kind = {_OWN_KIND: kind}, _OWN_KIND
        elif (
            not has_base_model and (kind := kind or kinds.guess_reading_kind(files[0])) in kinds.SCRIPT_KINDS
        ):
            entry_points, added_files = kinds.ENTRY_POINTS, kinds.ADDED_FILES
        wheel = package_script(file, entry_points, added_files, [cache, *(each.path for each in files)], warn)
        return cls(install_plugin(wheel, cache, warn), kind, files, cache, warn)

    def fit(self, settings: DraftSettings) -> dict[str, Any]:
        """Return a draft's settings with the script's model, the prefix of its names, and its steps."""
        task = Task(settings, self._cache)
        records, kind = task.check(self._files, mapping=KEEPS_ANY_SHARE).records, task.load_kind()
        if has_own_model := self.kind in kinds.SCRIPT_KINDS and kind.model_folder is None:
            records = kinds.select_readable(kind, records)
        limit = _PRETRAINED_RECORDS if kind.model_folder else _SCRATCH_RECORDS
        size = max(1, min(limit, len(records) // 2))
        random.Random(0).shuffle(records)
        sample, other_sample = records[:size], records[-size:]

        self._warn(f"running the script on {size} records, to see which model it trains")
        model, inputs = self._probe(task.spec, kind, sample)
        settings = dict(settings)
        if has_own_model:
            refuse_copied_values(model.arguments, self._public_text, task.spec)
            if model.factory:
                refuse_copied_names([model.factory.partition(":")[2]], self._public_text, task.spec)
            settings["data"] = settings["data"] | kinds.adopt_model(kind, sample, model, inputs)
            if "mean" in settings["data"]["options"]:
                self._warn("running it on other records, to see whether it normalizes them in the same way")
                other = kinds.adopt_model(kind, other_sample, *self._probe(task.spec, kind, other_sample))
                _refuse_fitted_normalization(settings["data"]["options"], other["options"])
            if not kinds.are_class_numbers(labels := kind.data.labels or ()):
                self._warn(f"warning: the model's outputs are taken for {quote_all(labels)}; see data.labels")
        elif kind.model_folder and (adapter := _describe_adapter(model)):
            settings["adapter"] = adapter
            if adapter["method"] == "full":
                # The draft's lower precision for a large model is for frozen weights.
                settings.pop("base_model", None)
        return self._run_trials(settings, model, sample, other_sample)

    @property
    def _public_text(self) -> str:
        """The source and the settings that the plugin publishes in any case."""
        files = (data for name, data in self.plugin.wheel.files.items() if ".dist-info/" not in name)
        return b"\n".join(files).decode(errors="replace")

    def _probe(
        self, spec: TaskSpec, kind: AnyKind, records: list[Record]
    ) -> tuple[kinds.ScriptModel, Sequence[NDArray[Any]]]:
        with self._start(spec, kind, records) as trainer, as_invalid_input(ValidationError):
            described, inputs = trainer.probe(_plan_round(spec, {}))
            return kinds.ScriptModel.model_validate(described), inputs

    def _run_trials(
        self,
        settings: DraftSettings,
        model: kinds.ScriptModel,
        sample: list[Record],
        other_sample: list[Record],
    ) -> dict[str, Any]:
        with tempfile.TemporaryDirectory() as folder:
            spec = (task := Task(settings, self._cache)).build(folder).spec
            initial = spec.manifest.decode(Path(folder, ADAPTER_FILE).read_bytes())
        # Tied weights and buffers are no part of an adapter, so the script may have sent more names.
        first = next(iter(initial))
        endings = [name for name in model.names if f".{name}".endswith(f".{first}")]
        prefix = min(endings, key=len, default=first).removesuffix(first)
        refuse_copied_names(prefix.split(".")[:-1], self._public_text, spec)
        training = spec.training.model_copy(update={"trainer_key_prefix": prefix})
        spec, kind = spec.model_copy(update={"training": training}), task.load_kind()

        self._warn("running it twice more, from the task's initial adapter")
        (trained, steps), (other, _) = (
            self._train(spec, kind, each, initial) for each in (sample, other_sample)
        )
        if _are_equal(trained, initial):
            self._warn(
                f"warning: the script may train on nothing: {len(sample)} records left the model unchanged"
            )
        elif _are_equal(trained, other):
            raise InvalidInputError(
                "the script learns nothing from the records: other records gave the same model. Let it read "
                "{records}, whose columns are "
                + quote_all(tuple(kind.data.trainer_roles or kind.data.columns))
            )
        else:
            self._report_loss(spec, kind, sample, {"before": initial, "after": trained})
        self._warn(f"publish the script with: collegium plugin publish {self.plugin.wheel_file}")
        changes: dict[str, Any] = {"trainer_key_prefix": prefix or None}
        if steps and not _takes_steps(spec):
            limit = choose_step_limit(steps, len(sample), settings["hospital_size"], self._warn)
            changes |= {"epochs": False, "steps": limit}
        return merge_settings(settings, {"training": changes})

    def _train(
        self, spec: TaskSpec, kind: AnyKind, records: list[Record], parent: Tensors
    ) -> tuple[Tensors, int]:
        with self._start(spec, kind, records) as trainer:
            return trainer.train(_plan_round(spec, parent), lambda _: None), trainer.steps_taken

    @contextmanager
    def _start(self, spec: TaskSpec, kind: AnyKind, records: list[Record]) -> Iterator[TrainerProcess]:
        dataset = kind.encode(records)
        setup = TrainerSetup(
            spec=spec,
            site="hospital-1",
            model_folder=kind.model_folder,
            records=dataset.records,
            examples=dataset.examples,
            steps=_TRIAL_STEPS,
            compute=ComputeOptions(),
            show_output=True,
        )
        with (
            closing(TrainerProcess(self.plugin, kind, setup)) as trainer,
            as_invalid_input(JobFailedError, PolicyRefusalError),
        ):
            yield trainer

    def _report_loss(
        self, spec: TaskSpec, kind: AnyKind, records: list[Record], adapters: dict[str, Tensors]
    ) -> None:
        learner = Learner(kind, spec, ComputeOptions())
        losses = learner.evaluate_per_example(adapters, kind.encode(records).examples, lambda *_: None)
        before, after = (float(each.mean()) for each in losses.values())
        self._warn(f"on those records, the script took the voters' loss from {before:.4f} to {after:.4f}")
        if not after < before:
            self._warn(
                "warning: voters refuse a script that raises their loss. Check its learning rate, and that "
                "it has the task's prompts and labels; {examples} has the records as voters encode them"
            )


def refuse_copied_values(arguments: JsonValue, source: str, spec: TaskSpec) -> None:
    """Raise `InvalidInputError` if a model's arguments, which every network reads, could come from records.

    They may be texts and numbers from the script's source, its arguments and the task, and the numbers of
    inputs and labels.
    """
    data = spec.data
    known = " ".join([source, *spec.training.trainer_args, *data.columns])
    sizes = [each for each in getattr(data, "options", {}).values() if isinstance(each, int)]
    numbers = {
        0,
        1,
        len(data.columns) - 1,
        len(data.labels or ()),
        *sizes,
        *map(float, _NUMBER.findall(known)),
    }
    for value in _list_values(arguments):
        if value not in known if isinstance(value, str) else abs(value) not in numbers:
            raise InvalidInputError(
                "the script builds its model with a value that is not in its source, so it may come from "
                "the records, and every network would read it; pass the model only constants, and the "
                "numbers of inputs and labels"
            )


def refuse_copied_names(names: Iterable[str], source: str, spec: TaskSpec) -> None:
    """Raise `InvalidInputError` unless each name is in a script's source or arguments, or a wrapper's."""
    words = {*re.findall(r"\w+", " ".join([source, *spec.training.trainer_args])), *_WRAPPER_NAMES}
    for name in names:
        if name not in words:
            raise InvalidInputError(
                f"the script names its model or tensors {quote(name)}, which is not in its source, so it may "
                "come from the records, and every network would read it; use only constant names"
            )


def _refuse_fitted_normalization(options: DraftSettings, other_options: DraftSettings) -> None:
    """Raise `InvalidInputError` unless a script normalized two samples of images with the same values."""
    # The values are rounded to four digits.
    if not all(np.allclose(options[key], other_options[key], 1e-3, 1.5e-4) for key in ("mean", "std")):
        raise InvalidInputError(
            "the script computes its images' mean and standard deviation from the records. Every network "
            "would read those of your sample, and each hospital would train with others than voters use; "
            "normalize with constants"
        )


def _takes_steps(spec: TaskSpec) -> bool:
    return any("{steps}" in each for each in spec.training.trainer_args)


def _plan_round(spec: TaskSpec, parent: Tensors) -> TrainerRound:
    max_steps = _TRIAL_STEPS if _takes_steps(spec) else _MAX_STEPS
    return TrainerRound(0, parent, spec.training.seed, max_steps * [spec.training.learning_rate])


def _describe_adapter(model: kinds.ScriptModel) -> DraftSettings | None:
    """Return the `adapter` section for a script's pretrained model; None if it has shown none."""
    if (config := model.peft) is None:
        return {"method": "full"} if model.names else None
    unsupported = [key for key in _UNSUPPORTED_LORA if config.get(key)]
    if config["task_type"] != "CAUSAL_LM" and "modules_to_save" in unsupported:
        # An encoder's head, which its kind trains too.
        unsupported.remove("modules_to_save")
    if config["peft_type"] != "LORA" or unsupported or config["bias"] != "none":
        raise InvalidInputError(
            f"the script's PEFT configuration ({', '.join(unsupported) or config['peft_type']}) has no "
            'equivalent in a draft; use LoRA with one rank, bias="none" and no further modules or tokens'
        )
    try:
        settings = adopt_lora_variant(config, config["r"], "remove that setting")
    except ValueError as error:
        raise InvalidInputError(f"the script's PEFT configuration is unusable: {error}") from None
    modules: list[str] = config["target_modules"]
    # The part after the block's number: BERT has several layers that are all named `dense`.
    found = [re.fullmatch(r"(?:.*?\.(\d+)\.)?(.*)", each) for each in modules]
    blocks = sorted({int(each[1]) for each in found if each and each[1]})
    return settings | {
        "target_modules": sorted({each[2] for each in found if each}),
        "layers_to_transform": blocks if config["layers_to_transform"] is not None else "all",
    }


def _are_equal(first: Tensors, second: Tensors) -> bool:
    return all(np.array_equal(each, second[name]) for name, each in first.items())


def _list_values(value: JsonValue) -> Iterator[str | float]:
    if isinstance(value, dict):
        yield from value
        yield from _list_values(list(value.values()))
    elif isinstance(value, list):
        for each in value:
            yield from _list_values(each)
    elif value is not None:
        yield value


def choose_step_limit(steps: int, records: int, hospital_size: int, warn: Callable[[str], None]) -> int:
    """Return `training.steps` for a script that took `steps` on a sample of `records`.

    Raises:
        InvalidInputError: A hospital of `hospital_size` records would exceed the default policy's limit.
    """
    needed = math.ceil(steps * max(1, _LARGER_HOSPITAL * hospital_size / records))
    max_records = _MAX_STEPS * records // steps
    problem = (
        f"with more than about {max_records:,} records, the script may exceed the {_MAX_STEPS:,} steps per "
        "round that a hospital permits by default; let it take {steps}, larger batches or fewer epochs"
    )
    if hospital_size > max_records:
        raise InvalidInputError(problem)
    if needed > _MAX_STEPS:
        warn(f"warning: {problem}")
    return min(needed, _MAX_STEPS)
