"""The main module of a kind's sandboxed process, which `channel` starts.

The plugin's code shares this process, and can change anything in it. Nothing here protects the hospital.
"""

import json
import resource
import socket
import sys
import tempfile
import traceback
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic_core import to_json

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.data import ModuleData
from tier_local.common import wire
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import configure_determinism, measure_peak_bytes
from tier_local.common.errors import InnerRoundError, explain_gpu_error, is_out_of_memory
from tier_local.learning.data.records import InvalidRecordError, Record
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.module import ArrayExample, ModuleKind, ModuleModel
from tier_local.learning.kinds.module_draft import Drafter
from tier_local.learning.kinds.sandboxed.loader import import_plugin_kind
from tier_local.learning.plugins.store import open_plugin
from tier_local.learning.training.attached_adapter import to_numpy

_Fields = Mapping[str, Any]
_SEE_NO_RECORD = ("describe", "describe_model", "create_initial_adapter", "export")


class KindServer:
    """Runs the methods of `SandboxedKind` and `SandboxedDrafter` on the plugin's kind. Records are JSON."""

    def __init__(self, plugin_folder: Path, data: ModuleData, model_folder: Path | None) -> None:
        self._plugin_folder, self._data, self._model_folder = plugin_folder, data, model_folder
        self._loaded: tuple[_Fields, ModuleModel] | None = None

    @cached_property
    def _kind_type(self) -> type[ModuleKind[Any]]:
        plugin = open_plugin(f"0x{self._plugin_folder.name}", self._plugin_folder.parents[1])
        return import_plugin_kind(self._data.kind, plugin)

    @cached_property
    def _kind(self) -> ModuleKind[Any]:
        return self._kind_type(self._data, self._model_folder)

    def draft(self, step: str, arguments: str) -> str:
        """Run a method of `Drafter`. Its arguments and its result are JSON text."""
        result = getattr(Drafter(self._kind_type, self._model_folder), step)(**json.loads(arguments))
        return to_json(result).decode()

    def describe(self) -> _Fields:
        """Import the kind, and return what depends on no record."""
        bins = {feature: list(names) for feature, names in self._kind.list_bins().items()}
        return {"bins": bins, "proportions": self._kind.proportions, "scores": dict(self._kind.list_scores())}

    def require_fits(self, spec: str) -> None:
        """See `TaskKind`."""
        self._kind.require_fits(_parse_spec(spec))

    def prepare(self, fields: str) -> str:
        """See `ModuleKind`."""
        return json.dumps(self._kind.prepare(json.loads(fields)))

    def fill_target(self, fields: str) -> str:
        """See `ModuleKind`."""
        return json.dumps(self._kind.fill_target(json.loads(fields)))

    def parse(self, fields: str) -> Sequence[NDArray[Any]]:
        """Return a record's inputs and target."""
        example, _ = self._kind.encode_record(Record((), 0, None, json.loads(fields)))
        return example.inputs, example.target

    def synthesize(self, label: int) -> Sequence[NDArray[Any]] | None:
        """Return a synthetic example's inputs and target, if the kind has one."""
        example = self._kind.build_synthetic_example(label)
        return None if example is None else (example.inputs, example.target)

    def assign_bins(self, example: _Fields) -> list[int]:
        """See `TaskKind`."""
        return list(map(int, self._kind.assign_bins(ArrayExample(**example))))

    def count_labels(self, examples: Sequence[_Fields]) -> NDArray[np.int64] | None:
        """See `ModelLoader`."""
        counts = self._kind.count_labels(_parse_examples(examples))
        return None if counts is None else np.asarray(counts, np.int64)

    def metrics(self, outputs: NDArray[Any], targets: NDArray[Any]) -> dict[str, float]:
        """See `ModuleKind`."""
        metrics = self._kind.metrics(torch.from_numpy(outputs), torch.from_numpy(targets))
        return {name: float(value) for name, value in metrics.items()}

    def score(self, outputs: NDArray[Any], example: _Fields) -> dict[str, float]:
        """See `ModuleKind`."""
        scores = self._kind.score(torch.from_numpy(outputs), ArrayExample(**example))
        return {name: float(value) for name, value in scores.items()}

    def decode(self, outputs: NDArray[Any], example: _Fields) -> str:
        """See `ModuleKind`."""
        return json.dumps(dict(self._kind.decode(torch.from_numpy(outputs), ArrayExample(**example))))

    def create_initial_adapter(self, spec: str) -> Tensors:
        """See `TaskKind`."""
        return self._kind.create_initial_adapter(_parse_spec(spec))

    def export(self, spec: str, tensors: Tensors, options: _Fields) -> dict[str, NDArray[np.uint8]]:
        """Return the contents of an export's files, by relative path."""
        with tempfile.TemporaryDirectory() as name:
            self._kind.export(_parse_spec(spec), tensors, ExportOptions(**options), folder := Path(name))
            files = filter(Path.is_file, folder.rglob("*"))
            return {str(each.relative_to(folder)): np.fromfile(each, np.uint8) for each in files}

    def describe_model(self, model: _Fields) -> _Fields:
        """Build a model anew; return its weights, the trainable ones, and any bias that DP-SGD reads."""
        self._loaded = None
        parameters = (loaded := self._load(model)).adapter.parameters.items()
        return {
            "tensors": loaded.adapter.extract(),
            "trainable": [name for name, each in parameters if each.requires_grad],
            "bias": next((name for name, each in parameters if each is loaded.calibrated_bias), None),
            "intercept": next((name for name, each in parameters if each is loaded.intercept), None),
        }

    def backward(
        self, model: _Fields, tensors: Tensors, examples: Sequence[_Fields], weights: NDArray[np.float64]
    ) -> _Fields:
        """Return a batch's losses and gradients, and the weights that have none, such as batch statistics."""
        loaded = self._load(model)
        loaded.adapter.load(tensors)
        parameters = loaded.adapter.parameters
        for parameter in parameters.values():
            parameter.grad = None
        losses = loaded.backward(_parse_examples(examples), weights)
        state = {name: to_numpy(each) for name, each in parameters.items() if not each.requires_grad}
        return {
            "losses": losses.cpu().numpy(),
            "gradients": {
                name: to_numpy(each.grad) for name, each in parameters.items() if each.grad is not None
            },
            # As in `ModuleWeights.extract`.
            "state": {name: np.nan_to_num(each, nan=1, posinf=1, neginf=1) for name, each in state.items()},
        }

    def predict(
        self, model: _Fields, tensors: Tensors | None, examples: Sequence[_Fields], separately: bool
    ) -> _Fields:
        """Return the outputs and losses of examples that are sorted by length."""
        batches = list(self._load(model).predict(tensors, _parse_examples(examples), separately=separately))
        return {
            "outputs": [row.numpy() for _, outputs, _ in batches for row in outputs],
            "losses": torch.cat([losses for *_, losses in batches]).double().numpy(),
        }

    def measure_peak_bytes(self, model: _Fields) -> int:
        """Return this process's peak memory on the model's device."""
        return measure_peak_bytes(self._load(model).adapter.list_trainable()[0].device)

    def to_state_dict(self, model: _Fields, tensors: Tensors) -> Tensors:
        """See `AttachedAdapter`."""
        return self._load(model).adapter.to_state_dict(tensors)

    def from_state_dict(self, model: _Fields, state_dict: Tensors) -> Tensors:
        """See `AttachedAdapter`."""
        return self._load(model).adapter.from_state_dict(state_dict)

    def _load(self, model: _Fields) -> ModuleModel:
        if self._loaded is None or self._loaded[0] != model:
            self._loaded = None
            torch.set_num_threads(model["threads"])
            device = torch.device("cpu" if model["gpu_memory_fraction"] is None else "cuda")
            configure_determinism(device)
            if device.type == "cuda":
                torch.cuda.set_per_process_memory_fraction(model["gpu_memory_fraction"])
            self._loaded = model, self._kind.load_model(_parse_spec(model["spec"]), ComputeOptions(device))
        return self._loaded[1]

    def describe_error(self, method: str, error: BaseException) -> list[str]:
        """Return the response for an error. Only Collegium's own errors promise not to quote a record."""
        if isinstance(error, Exception) and is_out_of_memory(error):
            return ["out_of_memory", "gpu" if isinstance(error, torch.OutOfMemoryError) else "memory"]
        if isinstance(error, InvalidRecordError):
            return ["rejected", str(error)]
        if isinstance(error, InnerRoundError):
            return ["failure", str(error)]
        frames = traceback.extract_tb(error.__traceback__)
        frame = ([each for each in frames if each.filename.startswith(str(self._plugin_folder))] or frames)[
            -1
        ]
        cause = f"{type(error).__name__} in {Path(frame.filename).name} line {frame.lineno}"
        detail = f": {error}" if method in _SEE_NO_RECORD else explain_gpu_error(str(error))
        return ["failure", f"the kind {self._data.kind} failed: {cause}{detail}"]


def _parse_spec(text: str) -> TaskSpec:
    return TaskSpec.model_validate_json(text)


def _parse_examples(examples: Sequence[_Fields]) -> list[ArrayExample]:
    return [ArrayExample(**each) for each in examples]


def _main(descriptor: str, plugin_folder: str, model_folder: str) -> None:
    # A core dump would write records to a disk.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    data = ModuleData.model_validate_json(Path("data.json").read_bytes())
    server = KindServer(Path(plugin_folder), data, Path(model_folder) if model_folder else None)
    connection = socket.socket(fileno=int(descriptor))
    while True:
        method, arguments = wire.receive(connection)
        try:
            response = list(wire.encode(["result", getattr(server, method)(**arguments)]))
        except BaseException as error:  # Third-party code can raise anything, or call `sys.exit`.
            response = list(wire.encode(server.describe_error(method, error)))
        for chunk in response:
            connection.sendall(chunk)


if __name__ == "__main__":
    _main(*sys.argv[1:])
