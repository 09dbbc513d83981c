"""The stand-ins for a plugin's kind and its model. They validate every result that comes from the sandbox.

Shapes: B examples in a batch.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import Annotated, Any, NoReturn, TypeVar

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic import BaseModel, Field, StrictInt, TypeAdapter
from torch import Tensor, nn

from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import Tensors
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.data import ModuleData
from contracts.task.defaults import DraftSettings
from contracts.validation.statistics import MetricName
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.metrics import METRIC_NAMES
from tier_local.learning.kinds.module import ArrayExample, Fields, ModuleKind, ModuleModel, collate
from tier_local.learning.kinds.module_draft import Drafter, Trial
from tier_local.learning.kinds.sample import parse_data
from tier_local.learning.kinds.sandboxed.channel import KindChannel
from tier_local.learning.plugins.store import Plugin
from tier_local.learning.training.attached_adapter import AttachedAdapter
from tier_local.learning.training.task_model import Scores
from tier_local.learning.training.token_budget import TokenBudget

_RELATIVE_PATH = re.compile(r"(\w[\w.+\- ]{0,199}/){0,8}\w[\w.+\- ]{0,199}", re.ASCII)
_Name = Annotated[str, Field(min_length=1, max_length=300)]
_INDICES, _METRICS = TypeAdapter(list[StrictInt]), TypeAdapter(dict[_Name, float])
_COLUMNS = TypeAdapter(tuple[list[_Name] | None, list[_Name], bool])
_BYTES = TypeAdapter[int](Annotated[StrictInt, Field(ge=0, lt=1 << 42)])
_T = TypeVar("_T")


class _Description(BaseModel):
    bins: dict[_Name, list[_Name]]
    proportions: tuple[str, ...]
    scores: Annotated[dict[MetricName, Annotated[float, Field(gt=0, le=1e20)]], Field(max_length=20)]


class SandboxedKind(ModuleKind[Any]):
    """A plugin's kind, without any of its code in this process. Methods raise as `KindChannel.call` does.

    Files are read here, so the plugin gets only the task's columns, and never a patient's identifier.
    """

    def __init__(
        self, data: ModuleData, model_folder: Path | None, plugin: Plugin, *, shows_messages: bool
    ) -> None:
        self.data, self.model_folder = data, model_folder
        self._plugin, self._shows_messages = plugin, shows_messages
        self._channel = KindChannel(plugin, data, model_folder, shows_messages=shows_messages)
        # Asked once, before the plugin has seen a record, because statistics publish the bins' names.
        description = self._channel.call("describe", _Description.model_validate)
        self._bins, self._scores = description.bins, description.scores
        self.proportions = description.proportions  # type: ignore[misc] # each plugin has its own

    def require_fits(self, spec: TaskSpec) -> None:
        """Raise `PluginError` if the kind cannot take the task."""
        self._channel.call("require_fits", bool, spec=spec.canonical_bytes().decode())

    def prepare(self, fields: Fields) -> Fields:
        """Return the form in which a site stores a record."""
        return self._channel.call("prepare", self._parse_columns, fields=json.dumps(fields))

    def fill_target(self, fields: Fields) -> Fields:
        """Give a new record any target that the kind accepts."""
        inputs = json.dumps({name: fields[name] for name in self.data.columns if name in fields})
        return {**fields, **self._channel.call("fill_target", self._parse_columns, fields=inputs)}

    def parse(self, fields: Fields) -> tuple[NDArray[Any], NDArray[Any]]:
        """Return a record's inputs and target."""
        return self._channel.call("parse", _require_pair, fields=json.dumps(fields))

    def synthesize(self, label: int) -> tuple[NDArray[Any], NDArray[Any]] | None:
        """Return inputs and a target from no record, if the kind can."""
        return (
            self._channel.call("synthesize", lambda pair: pair and _require_pair(pair), label=label) or None
        )

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the names of each feature's histogram bins."""
        return self._bins

    def assign_bins(self, example: ArrayExample) -> Sequence[int]:
        """Return the index of the example's bin for each feature."""

        def validate(result: Any) -> list[int]:
            pairs = zip(indices := _INDICES.validate_python(result), self._bins.values(), strict=True)
            _require(all(0 <= index < len(names) for index, names in pairs))
            return indices

        return self._channel.call("assign_bins", validate, example=example) if self._bins else ()

    def count_labels(self, examples: Sequence[ArrayExample]) -> NDArray[np.int64] | None:
        """Return how often each of the model's logits is the target; None turns logit adjustment off."""

        def validate(counts: Any) -> NDArray[np.int64] | None:
            _require(counts is None or (_require_array(counts, np.int64).ndim == 1 and counts.min() >= 0))
            return None if counts is None else np.asarray(counts)

        return self._channel.call("count_labels", validate, examples=examples)

    def metrics(self, outputs: Tensor, targets: Tensor) -> Mapping[str, float]:
        """Return the kind's metrics for a test set. One whose name could quote a record gets a number."""
        arrays = {"outputs": outputs.numpy(), "targets": targets.numpy()}
        metrics = self._channel.call("metrics", _METRICS.validate_python, **arrays)
        return {
            sanitize_line(name) if self._may_show(name) else f"metric_{number}": value
            for number, (name, value) in enumerate(metrics.items(), 1)
        }

    def list_scores(self) -> Mapping[str, float]:
        """Return the scores whose means a validation reports."""
        return self._scores

    def score(self, outputs: Tensor, example: ArrayExample) -> Scores:
        """Return one example's scores."""
        return self._channel.call("score", _METRICS.validate_python, outputs=outputs.numpy(), example=example)

    def decode(self, outputs: Tensor, example: ArrayExample) -> Fields:
        """Return the columns of `collegium predict` for one example."""
        return self._channel.call("decode", _parse_object, outputs=outputs.numpy(), example=example)

    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> ModuleModel:
        """Build the model in the sandbox, and return its stand-in."""
        return _SandboxedModel(self._channel, spec, compute.device)

    def create_initial_adapter(self, draft: TaskSpec) -> Tensors:
        """Return the untrained model's weights."""
        spec = draft.canonical_bytes().decode()
        return self._channel.call("create_initial_adapter", _require_tensors, spec=spec)

    def export(self, spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
        """Write the kind's export. The plugin cannot reach the folder, so its files are passed as bytes."""

        def validate(files: Any) -> dict[str, NDArray[Any]]:
            _require(all(map(_RELATIVE_PATH.fullmatch, files)))
            return {name: _require_array(each, np.uint8) for name, each in files.items()}

        text = spec.canonical_bytes().decode()
        files = self._channel.call("export", validate, spec=text, tensors=tensors, options=options)
        for name, contents in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            atomic_write(folder / name, contents.tobytes())

    def build_model(self) -> NoReturn:
        """Not available: the module exists only in the sandbox."""
        raise NotImplementedError

    def nll(self, outputs: Tensor, targets: Tensor) -> NoReturn:
        """Not available: the model computes its losses in the sandbox."""
        raise NotImplementedError

    def _may_show(self, metric: str) -> bool:
        """Return whether a metric's name was written before any record was seen, except for a final label."""
        stems = (metric.removesuffix(label) for label in ("", *(self.data.labels or ())))
        return self._shows_messages or metric in METRIC_NAMES or any(each in self._source for each in stems)

    @cached_property
    def _source(self) -> str:
        return self._plugin.read_source()

    def _parse_columns(self, text: Any) -> Fields:
        fields = _parse_object(text)
        return {name: fields[name] for name in self.data.columns}


class SandboxedDrafter(Drafter):
    """Drafts a task of a plugin's kind, which gets only the sampled rows of the task's columns."""

    def __init__(self, name: str, model_folder: Path | None, plugin: Plugin) -> None:
        # The columns are not chosen yet, and a draft's steps need only the kind's name.
        data = parse_data({"kind": name, "inputs": ["inputs"], "target": "target"})
        self._channel = KindChannel(plugin, data, model_folder, shows_messages=True)

    def describe_columns(self) -> tuple[Sequence[str] | None, Sequence[str], bool]:
        """See `Drafter`."""
        return self._call("describe_columns", _COLUMNS.validate_json)

    def derive_options(self, section: DraftSettings, rows: Sequence[Fields]) -> Fields:
        """See `Drafter`."""
        return self._call("derive_options", _parse_object, section=section, rows=rows)

    def try_sample(
        self, settings: DraftSettings, derived: Fields, rows: Sequence[Fields], *, is_private_scratch: bool
    ) -> Trial:
        """See `Drafter`."""
        arguments = {"settings": settings, "derived": derived, "rows": rows}
        return self._call(
            "try_sample", Trial.model_validate_json, **arguments, is_private_scratch=is_private_scratch
        )

    def _call(self, step: str, validate: Callable[[Any], _T], **arguments: object) -> _T:
        return self._channel.call("draft", validate, step=step, arguments=json.dumps(arguments, default=str))


class _SandboxedWeights(AttachedAdapter):
    """This process's copy of the weights, which the optimizer changes. Each pass sends them anew."""

    def __init__(self, channel: KindChannel, settings: Fields, device: torch.device) -> None:
        def validate(result: Any) -> tuple[Tensors, set[str], str | None, str | None]:
            tensors, trainable, bias = (
                _require_tensors(result["tensors"]),
                set(result["trainable"]),
                result["bias"],
            )
            _require(trainable and trainable <= tensors.keys())
            _require(bias is None or (bias in trainable and tensors[bias].ndim == 1))
            intercept = result["intercept"]
            _require(intercept is None or (intercept in trainable and tensors[intercept].shape == (1,)))
            return tensors, trainable, bias, intercept

        self.call = partial(channel.call, model=settings)
        self._untrained, trainable, bias, intercept = self.call("describe_model", validate)
        self.parameters = {
            name: nn.Parameter(torch.tensor(values, device=device), requires_grad=name in trainable)
            for name, values in self._untrained.items()
        }
        self.calibrated_bias = None if bias is None else self.parameters[bias]
        self.intercept = None if intercept is None else self.parameters[intercept]
        self.module = nn.ParameterList(self.parameters.values())

    def load(self, tensors: Tensors | None) -> None:
        self._assign(self._untrained if tensors is None else tensors)

    def to_state_dict(self, tensors: Tensors) -> Tensors:
        def validate(state: Any) -> Tensors:
            return {str(name): _require_array(each) for name, each in state.items()}

        return self.call("to_state_dict", validate, tensors=tensors)

    def from_state_dict(self, state_dict: Tensors) -> Tensors:
        return self.call("from_state_dict", _require_tensors, state_dict=state_dict)


class _SandboxedModel(ModuleModel):
    """Has no `per_example_layers`, so DP-SGD sends one patient at a time, and clips what comes back."""

    adapter: _SandboxedWeights

    def __init__(self, channel: KindChannel, spec: TaskSpec, device: torch.device) -> None:
        fraction = None
        if device.type == "cuda":
            channel.allow_gpu(device.index or 0)
            fraction = torch.cuda.get_per_process_memory_fraction(device)
        settings = {
            "spec": spec.canonical_bytes().decode(),
            "threads": torch.get_num_threads(),
            "gpu_memory_fraction": fraction,
        }
        self._batch_size = spec.training.micro_batch_size or spec.training.batch_size
        self._device, self._isolates_patients = device, spec.isolates_patients
        self.adapter = _SandboxedWeights(channel, settings, device)
        self.calibrated_bias, self.intercept = self.adapter.calibrated_bias, self.adapter.intercept
        self._set_plugin_intercept_rate(spec)
        # For training. The model in the sandbox divides the batches of `predict` itself.
        self.budget = TokenBudget()

    def measure_outside_peak_bytes(self) -> int:
        peak_bytes = self.adapter.call("measure_peak_bytes", _BYTES.validate_python)
        # The plugin chooses the number, and further digits could spell out a record.
        return round(peak_bytes, 2 - len(str(peak_bytes)))

    def backward(self, batch: Sequence[ArrayExample], weights_B: NDArray[np.float64]) -> Tensor:
        parameters = self.adapter.parameters

        def select(tensors: Any, *, is_trainable: bool) -> dict[nn.Parameter, Tensor]:
            for name, values in _require_tensors(tensors).items():
                _require(
                    (values.shape, is_trainable) == (parameters[name].shape, parameters[name].requires_grad)
                )
            return {
                parameters[name]: torch.from_numpy(each).to(self._device) for name, each in tensors.items()
            }

        def validate(result: Any) -> tuple[NDArray[np.float64], Mapping[Any, Tensor], Mapping[Any, Tensor]]:
            return (
                _require_losses(result["losses"], len(batch)),
                select(result["gradients"], is_trainable=True),
                # Under differential privacy, only clipped and noised gradients may change a weight.
                {} if self._isolates_patients else select(result["state"], is_trainable=False),
            )

        losses_B, gradients, state = self.adapter.call(
            "backward", validate, tensors=self.adapter.extract(), examples=batch, weights=weights_B
        )
        for parameter, gradient in gradients.items():
            parameter.grad = gradient if parameter.grad is None else parameter.grad.add_(gradient)
        for parameter, values in state.items():
            parameter.copy_(values)
        return torch.tensor(losses_B)

    def predict(
        self, tensors: Tensors | None, examples: Sequence[ArrayExample], *, separately: bool = False
    ) -> Iterator[tuple[list[int], Tensor, Tensor]]:
        def validate(count: int, result: Any) -> tuple[list[NDArray[Any]], NDArray[np.float64]]:
            _require(len(result["outputs"]) == count)
            return list(map(_require_array, result["outputs"])), _require_losses(result["losses"], count)

        order = sorted(range(len(examples)), key=lambda index: examples[index].length)
        for start in range(0, len(order), self._batch_size):
            batch = [examples[index] for index in order[start : start + self._batch_size]]
            outputs, losses_B = self.adapter.call(
                "predict",
                partial(validate, len(batch)),
                tensors=tensors,
                examples=batch,
                separately=separately,
            )
            yield order[start : start + len(batch)], collate(outputs), torch.from_numpy(losses_B)


def _require(condition: object) -> None:
    if not condition:
        raise ValueError("malformed result")


def _require_array(value: Any, *dtypes: type) -> NDArray[Any]:
    """Return an array of one of these types; by default, of any plain numbers."""
    array: NDArray[Any] = value
    _require(isinstance(array, np.ndarray) and array.dtype.kind in "biuf" and array.dtype.isnative)
    _require(not dtypes or array.dtype in dtypes)
    return array


def _require_pair(value: Any) -> tuple[NDArray[Any], NDArray[Any]]:
    inputs, target = (_require_array(each, np.float32, np.int64) for each in value)
    return inputs, target


def _require_tensors(value: Any) -> Tensors:
    _require(all(isinstance(name, str) for name in value))
    return {name: _require_array(each, np.float32) for name, each in value.items()}


def _require_losses(value: Any, count: int) -> NDArray[np.float64]:
    _require(value.shape == (count,))
    return _require_array(value, np.float64)


def _parse_object(text: Any) -> dict[str, Any]:
    _require(isinstance(fields := json.loads(text), dict))
    return dict(fields)
