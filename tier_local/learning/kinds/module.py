"""The base class for task kinds: four methods turn any `torch.nn.Module` into a federated task.

Shapes: B examples in a batch, N examples in a test set.
"""

import json
import math
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, ClassVar, Generic, Literal, TypeVar

import numpy as np
import torch
from numpy.typing import ArrayLike, NDArray
from pydantic import BaseModel, ValidationError
from safetensors.torch import load_model, save_model
from torch import Tensor, nn
from torch.nn.utils.rnn import pad_sequence

from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import Tensors
from contracts.sanitize import describe_validation_error
from contracts.spec_model import SpecModel
from contracts.task import TaskSpec
from contracts.task.adapter import Adapter, FullFineTuning
from contracts.task.compatibility import Feature, find_conflict
from contracts.task.data import ModuleData, get_label_shares, is_builtin_kind
from contracts.task.defaults import DraftSettings
from contracts.task.draft import Draft
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import upload
from tier_local.common.errors import (
    InvalidInputError,
    PluginError,
    is_out_of_memory,
    redact_error,
)
from tier_local.common.report import SPEC_FILE
from tier_local.learning.data.cells import match_label
from tier_local.learning.data.disclosure import find_contribution_limit, require_enough_patients
from tier_local.learning.data.records import InvalidRecordError, Record, RecordReader, parse_record
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.kinds.base import DraftRequest, EncodedDataset, ExportOptions, Inference, TaskKind
from tier_local.learning.kinds.export_check import reloading, require_same_outputs
from tier_local.learning.kinds.fields import FieldLayout
from tier_local.learning.kinds.layers import ONNX_FILE, Mlp, OnnxModule
from tier_local.learning.kinds.metrics import compute_classification_metrics, decode_logits, score_logits
from tier_local.learning.kinds.model_card import write_model_card
from tier_local.learning.kinds.module_draft import Drafter
from tier_local.learning.kinds.sample import Sample
from tier_local.learning.models.model_files import WEIGHTS_FILE, copy_licences
from tier_local.learning.training.attached_adapter import AttachedAdapter, ModuleWeights, WeightsWithShares
from tier_local.learning.training.label_offsets import adjust_logits, compute_offsets, with_offsets
from tier_local.learning.training.scoring import MAX_LOSS_NATS
from tier_local.learning.training.task_model import LOSS, ProgressCallback, Scores, TaskModel
from tier_local.learning.training.token_budget import EVALUATION_SCALE, TokenBudget

IGNORE_INDEX = -100
"""Pads integer arrays. PyTorch's losses skip targets with this value."""
_MIN_LOG_PROBABILITY = -60.0
_MAX_SHARED_PASS_WEIGHTS = 100_000
"""With more, the padding of a shared pass of DP-SGD costs more time than sharing saves."""
_INTERCEPT_RATE, _MAX_INTERCEPT_RATE_FACTOR = 0.5, 20.0
"""The learning rate of a drafted table's intercept, and the most by which it exceeds a plugin task's."""

Fields = Mapping[str, Any]
"""A record's JSON values by column name. A missing value is None."""
OptionsT = TypeVar("OptionsT", bound=BaseModel)


@dataclass(frozen=True, eq=False)
class ArrayExample:
    """A record's inputs and target, as float32 or int64 arrays."""

    inputs: NDArray[Any]
    target: NDArray[Any]
    stratum: int
    label_offsets: NDArray[np.float64] | None = None
    logit_scale: float = 1.0

    @property
    def length(self) -> int:
        """The number of input values."""
        return self.inputs.size

    def to_bytes(self) -> bytes:
        """Serialize the example with a length prefix, for hashing a dataset."""
        header = f"{self.inputs.shape} {self.target.shape} {self.stratum}\n".encode()
        return header + self.inputs.tobytes() + self.target.tobytes()

    def to_json(self) -> dict[str, Any]:
        """Return `inputs` and `target` as lists or numbers."""
        return {"inputs": self.inputs.tolist(), "target": self.target.tolist()}


@dataclass(frozen=True)
class DraftDefaults:
    """The settings of a kind's new tasks.

    Attributes:
        inputs: The usual names of the input column, of which a draft takes the first that exists. None takes
            all columns but the target and those that identify patients.
        target: The usual names of the target column.
        learning_rate: AdamW's peak learning rate.
        batch_size: Examples per step.
        epochs: Passes over a site's examples per round.
        use_lora: Whether to adapt the base model with LoRA instead of training all weights.
        private_learning_rate: Replaces `learning_rate` in a private task without a base model.
        private_options: The default `data.options` of such a task. Every weight adds noise.
        adam_epsilon: AdamW's ε, except in such a task. None keeps the default of a task spec.
    """

    inputs: tuple[str, ...] | None = None
    target: tuple[str, ...] = ("label", "target")
    learning_rate: float = 3e-3
    batch_size: int = 32
    epochs: float = 5.0
    use_lora: bool = False
    private_learning_rate: float = 0.015
    private_options: Fields = field(default_factory=dict)
    adam_epsilon: float | None = None


class ModuleKind(TaskKind[ArrayExample], Generic[OptionsT]):
    """A kind of task. Implement `parse`, `build_model`, `nll` and `metrics`; the rest has defaults.

    Examples are stacked into batches. If their first dimension varies, floats are padded with NaN and
    integers with `IGNORE_INDEX`. Dropout is off, so that training is reproducible.

    Attributes:
        options_type: The pydantic model of the task's `data.options`.
        base_model: Whether a task must, may or must not name a pretrained model.
        defaults: What `collegium draft` writes.
        data: The `data` section of the task spec.
        options: Its validated options.

    Raises:
        InvalidInputError: The task does not fit the kind.
    """

    example_type = ArrayExample
    data: ModuleData
    options_type: ClassVar[type[BaseModel]] = SpecModel
    base_model: ClassVar[Literal["required", "optional", "none"]] = "none"
    defaults = DraftDefaults()
    _has_labels: ClassVar[bool] = False

    def __init__(self, data: ModuleData, model_folder: Path | None) -> None:
        self.check_task(data, model_folder)
        self.data, self.model_folder = data, model_folder
        self.options: OptionsT = parse_options(self.options_type, data.options)  # type: ignore[assignment]

    @abstractmethod
    def parse(self, fields: Fields) -> tuple[ArrayLike, ArrayLike]:
        """Return a record's inputs and target. Raise `InvalidRecordError` to skip it with a reason."""

    @abstractmethod
    def build_model(self) -> nn.Module:
        """Return the untrained float32 model. Its parameters that require a gradient are federated."""

    @abstractmethod
    def nll(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return each example's negative log-likelihood in nats, `(B,)`.

        Training minimizes it. Votes clip it to the range from 0 to 8, so choose the constant such that a
        perfect prediction costs 0.
        """

    @abstractmethod
    def metrics(self, outputs: Tensor, targets: Tensor) -> Mapping[str, float]:
        """Return metrics by name for a whole test set, `(N, ...)`; the most important one first."""

    def vote_loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return the voter's metric for each example, `(B,)`: from 0 to 8, where lower is better.

        It takes the place of `nll` in votes and evaluations, and need not be differentiable.
        """
        return self.nll(outputs, targets)

    def forward(self, model: nn.Module, inputs: Tensor) -> Tensor:
        """Return the model's outputs for a batch of inputs, both `(B, ...)`."""
        outputs: Tensor = model(inputs)
        return outputs

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Derive options, such as the loss scale, from one record of each sampled patient.

        Every network can read the result, so take texts from `list_shared` and numbers from `Scale.fit`.
        """
        return {}

    def estimate_baseline(self, examples: Sequence[ArrayExample]) -> float | None:
        """Return the loss of a naive prediction, which scales thresholds; None for the untrained model's."""
        return None

    def prepare(self, fields: Fields) -> Fields:
        """Return the form in which a site stores a record, for example with a smaller image."""
        return fields

    def fill_target(self, fields: Fields) -> Fields:
        """Give a new record any target that `parse` accepts, so that `collegium predict` can read it."""
        return {**fields, **dict.fromkeys(self.data.outcomes, self.data.labels[0] if self.data.labels else 0)}

    def decode(self, outputs: Tensor, example: ArrayExample) -> Fields:
        """Return the columns of `collegium predict` for one example's outputs, which may be padded."""
        return {"prediction": outputs.tolist()}

    def score(self, outputs: Tensor, example: ArrayExample) -> Scores:
        """Return one example's values of `list_scores`, but the loss. Use NaN where one is undefined."""
        return score_logits(outputs, example.stratum) if self.data.labels else {}

    def synthesize(self, label: int) -> tuple[ArrayLike, ArrayLike] | None:
        """Return inputs and a target like those of `parse`, but from no record. Make them large.

        A private job hides the errors of records, so a site first tests its model and device on these.
        `label` is the index of one of the task's labels, or 0 if it has none.
        """
        return None

    def attach(self, model: nn.Module, adapter: Adapter) -> AttachedAdapter:
        """Select the weights that the task trains."""
        if not isinstance(adapter, FullFineTuning):
            raise InvalidInputError(f'this {self.data.kind} task needs adapter.method = "full"')
        return ModuleWeights(model)

    def get_output_bias(self, model: nn.Module) -> Tensor | None:
        """Return the logits' bias or the intercept, for exports and DP-SGD. With None, they look for it."""
        # The built-in models that have an `Mlp` end with it.
        heads = (each for each in model.modules() if isinstance(each, Mlp))
        return next((head[-1].get_parameter("bias") for head in heads), None)

    def list_per_example_layers(self, model: nn.Module) -> Sequence[nn.Module]:
        """Return the `TaskModel.per_example_layers`. By default, DP-SGD takes one patient at a time."""
        return ()

    def save(self, model: nn.Module, options: ExportOptions, folder: Path) -> tuple[str, str]:
        """Write the trained model's files; return the library that loads them, and instructions for use."""
        save_model(model, str(folder / WEIGHTS_FILE))
        return "pytorch", (
            f"`{WEIGHTS_FILE}` is the state dict of the module from the kind's `build_model`. Load it "
            f"with `safetensors.torch.load_model`. `{SPEC_FILE}` has the kind's options."
        )

    def describe_preprocessing(self) -> str:
        """Return what the model card says about preparing the inputs, before the instructions of `save`."""
        return ""

    def load_export(self, options: ExportOptions, folder: Path) -> nn.Module:
        """Load the files of `save` as its instructions say, and return a module that `forward` takes.

        Every export is compared with the trained model: by its outputs for `build_probes`, or without any
        probes by its state dict.
        """
        if (folder / ONNX_FILE).exists():
            return OnnxModule(folder / ONNX_FILE)
        load_model(model := self.build_model(), folder / WEIGHTS_FILE)
        return model

    def build_probes(self) -> list[NDArray[Any]]:
        """Return inputs of one shape that test an export: those of `synthesize`, also with 0s and 1s."""
        if (example := self.build_synthetic_example(0)) is None:
            return []
        if example.inputs.dtype != np.float32:
            return [example.inputs]
        random = np.random.RandomState(0)
        return [example.inputs, *random.randint(2, size=(3, *example.inputs.shape)).astype(np.float32)]

    @classmethod
    def check_task(cls, data: ModuleData, model_folder: Path | None) -> None:
        """Raise `InvalidInputError` if the task's base model, labels or columns do not fit the kind."""
        if cls.base_model == ("required" if model_folder is None else "none"):
            raise InvalidInputError(f"{data.kind} takes {'no' if model_folder else 'a'} base model (--model)")
        if cls._has_labels != (data.labels is not None):
            raise InvalidInputError(f"{data.kind} {'takes no' if data.labels else 'needs'} data.labels")
        if cls.defaults.inputs and len(data.inputs) != 1:
            raise InvalidInputError(f"{data.kind} takes one input column; name it with --column inputs=NAME")

    @classmethod
    def require_data(cls, request: DraftRequest) -> None:
        """Look for the columns and the patients."""
        inputs, targets, has_labels = Drafter(cls, None).describe_columns()
        Sample(replace(request, warn=lambda _: None), inputs, targets, has_labels=has_labels)

    @classmethod
    def suggest(cls, request: DraftRequest) -> DraftSettings:
        """Choose the columns and labels, `calibrate` the options, and try one backward pass."""
        return Drafter(cls, request.model_folder).suggest(request)

    def _try_sample(self, draft: Draft, rows: Sequence[Fields], rejected: Counter[str]) -> tuple[float, bool]:
        """Encode a sample, run a backward pass, and return `baseline_nats` and `has_intercept` of `Trial`."""
        data, reader, examples = self.data, RecordReader(self.data), []
        for row in map(dict, rows):
            if data.labels:
                row[data.target] = match_label(row[data.target], data.labels)
            try:
                examples += self.encode([reader.record(self._format_line(row))]).examples
            except (InvalidRecordError, InvalidInputError) as error:
                rejected[str(error)] += 1
        if 2 * len(examples) < len(rows):
            raise InvalidInputError(f"most records are not usable: {rejected.most_common(1)[0][0]}")
        require_enough_patients(len(examples), rejected)
        model = self.load_model(draft.to_spec(), ComputeOptions(torch.device("cpu")))
        model.backward(with_offsets(examples[:2], compute_offsets(self, examples)), np.ones(2))
        if (baseline_nats := self.estimate_baseline(examples)) is None:
            losses_N = torch.cat([losses for *_, losses in model.predict(None, examples)])
            baseline_nats = float(losses_N.clamp(max=find_contribution_limit(losses_N.tolist())).mean())
        if not 0.001 < baseline_nats < MAX_LOSS_NATS:
            raise InvalidInputError(
                f"a naive prediction has a loss of {baseline_nats:.3g}, but votes compare only losses "
                f"between 0 and {MAX_LOSS_NATS:g} nats; check the scales of the inputs and the target"
            )
        is_number = not data.labels and all(each.target.size == 1 for each in examples)
        return baseline_nats, is_number and _find_output_bias(self, model.adapter.module) is not None

    def detect_layout(self, file: RowFile, columns: Mapping[str, str]) -> FieldLayout:
        """Find the task's columns, and the patient's."""
        return FieldLayout.detect(file, self.data, columns)

    def parse_row(self, layout: FieldLayout, fields: Fields) -> tuple[bytes, str | None]:
        """Keep the task's columns, in the form that `prepare` gives them."""
        return self._format_line(fields), fields.get("patient")

    def _format_line(self, row: Fields) -> bytes:
        line = {"fields": self.prepare({name: row[name] for name in self.data.columns})}
        if self.data.subgroup_columns:
            line["subgroup_fields"] = {name: row.get(name) for name in self.data.subgroup_columns}
        return json.dumps(line).encode()

    def encode_record(self, record: Record) -> tuple[ArrayExample, int]:
        """Convert a record to an example with `parse`. It has no completion."""
        assert record.fields is not None
        try:
            # The kind sees only the columns that the hospital approved with the task.
            inputs, target = self.parse({column: record.fields[column] for column in self.data.columns})
            return ArrayExample(_to_array(inputs), _to_array(target), record.stratum), 0
        except Exception as error:  # A third party's code can raise anything, and quote the record.
            if isinstance(error, InvalidRecordError | PluginError) or is_out_of_memory(error):
                raise
            raise InvalidRecordError("the record", str(redact_error("parsing", error))) from None

    def build_synthetic_example(self, stratum: int) -> ArrayExample | None:
        """Convert the result of `synthesize` to an example."""
        if (arrays := self.synthesize(stratum)) is None:
            return None
        return ArrayExample(_to_array(arrays[0]), _to_array(arrays[1]), stratum)

    def build_trial_example(self, length: int, targets: int, stratum: int, seed: int) -> ArrayExample:
        """Resize the first axis of the synthetic example, and change its inputs."""
        example, random = self.build_synthetic_example(stratum), np.random.default_rng(seed)
        assert example is not None
        inputs, target = np.atleast_1d(example.inputs), example.target
        rows = max(1, length * len(inputs) // example.length)
        if target.shape[:1] == inputs.shape[:1]:
            target = np.resize(target, (rows, *target.shape[1:]))
        shape = rows, *inputs.shape[1:]
        values = (
            random.random(shape)
            if inputs.dtype == np.float32
            else random.integers(inputs.max() + 1, size=shape)
        )
        return ArrayExample(values.astype(inputs.dtype), target, stratum)

    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> "ModuleModel":
        """Build the model from the task's seed."""
        return ModuleModel(self, spec, compute.device)

    def create_initial_adapter(self, draft: TaskSpec) -> Tensors:
        """Return the untrained model's weights."""
        return ModuleModel(self, draft, torch.device("cpu")).adapter.extract()

    def export(self, spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
        """Write the files of `save` and check them, then write the task spec and a model card."""
        adapter, probes = ModuleModel(self, spec, torch.device("cpu")).adapter, self.build_probes()
        untrained = self._observe(adapter.module, probes)
        adapter.load(tensors)
        trained = self._observe(adapter.module, probes)
        if is_merged := self._merge_calibration(adapter.module, options, probes, trained):
            trained = _calibrate(trained, options) if probes else self._observe(adapter.module, probes)
            untrained = _calibrate(untrained, options) if probes else untrained
        library, usage = self.save(adapter.module, options, folder)
        usage = f"{self.describe_preprocessing()}\n\n{usage}".lstrip()
        self._check_export(options, folder, trained, untrained)
        if self.model_folder is not None:
            copy_licences(self.model_folder.iterdir(), folder)
        atomic_write(folder / SPEC_FILE, spec.canonical_bytes())
        data = self.data
        facts = {"kind": data.kind, "inputs": ", ".join(data.inputs) or data.target, "target": data.target}
        if data.event:
            facts["event"] = data.event
        if data.labels:
            facts["labels, in the order of the outputs"] = ", ".join(data.labels)
        write_model_card(spec, options, facts, library, usage, folder, is_calibration_merged=is_merged)

    def _merge_calibration(
        self, model: nn.Module, options: ExportOptions, probes: Sequence[NDArray[Any]], logits: Tensor
    ) -> bool:
        """Put any scale and offsets into the linear layer that gives the logits; return whether one does."""
        if options.label_offsets is None:
            return False
        named, size = self.get_output_bias(model), len(options.label_offsets)
        for layer in reversed([each for each in model.modules() if isinstance(each, nn.Linear)]):
            # Without probes, nothing would show that a guess is wrong.
            if layer.out_features != size or layer.bias is None or not (probes or layer.bias is named):
                continue
            weight, bias = layer.weight.data, layer.bias.data
            layer.weight.data, layer.bias.data = options.logit_scale * weight, _calibrate(bias, options)
            if not probes or self._observe(model, probes).allclose(_calibrate(logits, options), 1e-4, 1e-3):
                return True
            layer.weight.data, layer.bias.data = weight, bias
        return False

    def _check_export(self, options: ExportOptions, folder: Path, trained: Tensor, untrained: Tensor) -> None:
        """Load an export again, and compare it with the results of `_observe`."""
        with reloading(folder):
            outputs = [
                self._observe(self.load_export(options, folder), self.build_probes()),
                trained,
                untrained,
            ]
        if self.data.labels and (folder / ONNX_FILE).exists():
            # Probabilities give the logits only up to a constant, and only until they underflow.
            outputs = [each.log_softmax(dim=-1).clamp(min=_MIN_LOG_PROBABILITY) for each in outputs]
        require_same_outputs(folder, *outputs)

    @torch.no_grad()
    def _observe(self, model: nn.Module, probes: Sequence[NDArray[Any]]) -> Tensor:
        """Return a model's outputs for the probes, or without any, all of its weights."""
        if probes:
            return self.forward(model.eval(), collate(probes))
        return torch.cat([each.flatten().float() for each in model.state_dict().values()])

    def infer(
        self,
        model: "ModuleModel",
        adapter: Tensors | None,
        test: EncodedDataset[ArrayExample],
        num_generated: int,
        progress: ProgressCallback,
    ) -> Inference:
        """Return the padded outputs and targets of all examples."""
        rows, losses_N = model.collect_outputs(adapter, test.examples, progress)
        outputs = collate(rows)
        targets = collate([example.target for example in test.examples])
        labels_N = outputs.argmax(dim=1).numpy() if self.data.labels else None
        return Inference(losses_N, np.arange(len(rows)), outputs, targets, labels_N)

    def score_examples(
        self,
        model: "ModuleModel",
        adapter: Tensors | None,
        examples: Sequence[ArrayExample],
        progress: ProgressCallback,
        *,
        generate: bool,
        separately: bool,
    ) -> Sequence[Scores]:
        """Run the model, and `score` its outputs."""
        outputs, losses_N = model.collect_outputs(adapter, examples, progress, separately=separately)
        rows = zip(outputs, examples, losses_N.tolist(), strict=True)
        return [{**self.score(each, example), LOSS: loss} for each, example, loss in rows]

    def detect_input_layout(self, file: RowFile, columns: Mapping[str, str]) -> FieldLayout:
        """Find the task's input columns, and the patient's."""
        return FieldLayout.detect(file, self.data, columns, with_target=False)

    def parse_input(self, layout: FieldLayout, fields: Fields) -> ArrayExample:
        """Convert a new row as in training, with the target from `fill_target`."""
        line, _ = self.parse_row(layout, self.fill_target(fields))
        return self.encode_record(parse_record(line))[0]

    def predict(
        self,
        model: "ModuleModel",
        adapter: Tensors | None,
        examples: Sequence[ArrayExample],
        progress: ProgressCallback,
    ) -> list[dict[str, Any]]:
        """Run the model, and `decode` its outputs."""
        outputs, _ = model.collect_outputs(adapter, examples, progress)
        return list(map(dict, map(self.decode, outputs, examples)))


class Classifier(ModuleKind[OptionsT]):
    """A kind whose target is one of `data.labels`, and whose model returns one logit for each of them."""

    proportions = ("accuracy",)
    _has_labels = True

    @property
    def labels(self) -> Sequence[str]:
        """The task's labels."""
        return self.data.labels or ()

    def parse_label(self, fields: Fields) -> int:
        """Return the index of a record's label."""
        return self.labels.index(str(fields[self.data.target]))

    def count_labels(self, examples: Sequence[ArrayExample]) -> NDArray[np.int64] | None:
        """Count the targets, or the records' labels where `parse` returns something other than an index."""
        targets = (each.stratum if each.target.ndim else each.target.item() for each in examples)
        # Any other target fails in its own loss, and must not make the offsets of all examples fail.
        indices = np.array([each for each in targets if 0 <= each < len(self.labels)], dtype=np.int64)
        return np.bincount(indices, minlength=len(self.labels))

    def nll(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return the cross-entropy."""
        return nn.functional.cross_entropy(outputs, targets, reduction="none")

    def metrics(self, outputs: Tensor, targets: Tensor) -> Mapping[str, float]:
        """Return AUROC, AUPRC, F1 and accuracy, and for two labels the metrics of calibration."""
        return compute_classification_metrics(outputs, targets)

    def decode(self, outputs: Tensor, example: ArrayExample) -> Fields:
        """Return the most likely label, and every label's probability."""
        return decode_logits(outputs, self.labels)

    def estimate_baseline(self, examples: Sequence[ArrayExample]) -> float:
        """Return the loss of guessing."""
        return math.log(len(self.labels))


class ModuleModel(TaskModel[ArrayExample]):
    """The model of a `ModuleKind` on one device. In `backward`, any `training_loss` replaces `nll`."""

    training_loss: Callable[[Tensor, Tensor], Tensor] | None = None
    dtype = torch.float32
    shared_pass_rows = 32

    def __init__(self, kind: ModuleKind[Any], spec: TaskSpec, device: torch.device) -> None:
        self._kind, self._device, self.budget = kind, device, TokenBudget()
        self._batch_size = spec.training.micro_batch_size or spec.training.batch_size
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(spec.training.seed)
            module = kind.build_model().to(device)
            if has_risks := spec.is_calibrated and (spec.data.labels or spec.data.tags.has_censoring):
                # A new head's bias is zero.
                self.has_trained_head = bool(kind.model_folder and _require_output_bias(kind, module).any())
                if not self.has_trained_head:
                    start_at_label_shares(kind, module)
            self.output_bias = kind.get_output_bias(module)
            self.adapter = kind.attach(module, spec.adapter)
            # Only now, because PEFT trains a copy of the head.
            self.calibrated_bias = _require_output_bias(kind, module) if has_risks else None
            if spec.is_calibrated and not has_risks and spec.data.tags.can_predict_number:
                self.intercept = _require_output_bias(kind, module)
            if spec.training.averages_label_shares and self.output_bias is not None:
                self.adapter = WeightsWithShares(module, self.output_bias)
        self._set_plugin_intercept_rate(spec)
        if sum(each.numel() for each in module.parameters()) <= _MAX_SHARED_PASS_WEIGHTS:
            self.per_example_layers = kind.list_per_example_layers(module)
        self._batch_norms: list[nn.Module] = []
        # Running statistics get no noise, so under differential privacy they keep their initial values.
        if isinstance(self.adapter, ModuleWeights) and not spec.isolates_patients:
            self._batch_norms = self.adapter.batch_norms
        features = {
            Feature.BATCH_NORM: bool(self._batch_norms),
            Feature.BATCH_STATISTICS: any(map(_learns_from_batches, self.adapter.module.modules())),
        }
        if conflict := find_conflict(spec.features | features):
            raise InvalidInputError(str(conflict))
        self.adapter.module.eval()

    def _set_plugin_intercept_rate(self, spec: TaskSpec) -> None:
        """Let a plugin's intercept reach the hospitals' mean in few steps, from wherever it starts."""
        if not is_builtin_kind(spec.data.kind):
            factor = min(max(1, _INTERCEPT_RATE / spec.training.learning_rate), _MAX_INTERCEPT_RATE_FACTOR)
            parameters = self.adapter.parameters.items()
            self.rate_factors = {name: factor for name, each in parameters if each is self.intercept}

    def backward(self, batch: Sequence[ArrayExample], weights_B: NDArray[np.float64]) -> Tensor:
        """Accumulate the gradient of the weighted sum of `nll`, and return each example's loss."""
        for layer in self.adapter.module.modules():
            if isinstance(layer, nn.RNNBase):
                # cuDNN has a backward pass only in training mode.
                layer.train().dropout = 0.0
        for layer in self._batch_norms:
            layer.train(len(batch) > 1)
        _, losses_B = self._forward(batch, self.training_loss or self._kind.nll)
        (losses_B * upload(weights_B, losses_B.device).to(losses_B)).sum().backward()  # type: ignore[no-untyped-call]
        return losses_B.detach().double()

    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[ArrayExample],
        progress: ProgressCallback,
        *,
        separately: bool,
    ) -> dict[str, NDArray[np.float64]]:
        """Return each adapter's loss for every example."""
        losses, done = {name: np.zeros(len(examples)) for name in adapters}, 0
        for name, tensors in adapters.items():
            for indices, _, losses_B in self.predict(tensors, examples, separately=separately):
                losses[name][indices] = losses_B.numpy()
                done += len(indices)
                progress(done // len(adapters), len(examples))
        return losses

    def classify(
        self,
        adapter: Tensors | None,
        examples: Sequence[ArrayExample],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> NDArray[np.float64]:
        """Return the log-probabilities of a classification task's labels, `(B, S)`."""
        logits, _ = self.collect_outputs(adapter, examples, progress, separately=separately)
        return np.asarray(torch.stack(logits).double().log_softmax(dim=1))

    def collect_outputs(
        self,
        tensors: Tensors | None,
        examples: Sequence[ArrayExample],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> tuple[list[Tensor], NDArray[np.float64]]:
        """Return an adapter's outputs and loss for each example, in input order."""
        rows: dict[int, Tensor] = {}
        losses_N = np.zeros(len(examples))
        for indices, outputs, losses_B in self.predict(tensors, examples, separately=separately):
            rows |= zip(indices, outputs, strict=True)
            losses_N[indices] = losses_B.numpy()
            progress(len(rows), len(examples))
        return [rows[index] for index in sorted(rows)], losses_N

    @torch.no_grad()
    def predict(
        self, tensors: Tensors | None, examples: Sequence[ArrayExample], *, separately: bool = False
    ) -> Iterator[tuple[list[int], Tensor, Tensor]]:
        """Load an adapter; yield each batch's indices in `examples`, outputs and losses, on the CPU."""
        self.adapter.load(tensors)
        self.adapter.module.eval()
        order = sorted(range(len(examples)), key=lambda index: examples[index].length)
        for rows, (outputs, losses_B) in self.budget.map(
            lambda rows: self._forward([examples[index] for index in order[rows]], self._kind.vote_loss),
            [examples[index].length for index in order],
            1 if separately else self._batch_size,
            EVALUATION_SCALE,
        ):
            yield order[rows], outputs.cpu(), losses_B.cpu()

    def _forward(
        self, batch: Sequence[ArrayExample], loss: Callable[[Tensor, Tensor], Tensor]
    ) -> tuple[Tensor, Tensor]:
        inputs = upload(collate([example.inputs for example in batch]), self._device)
        outputs = adjust_logits(self._kind.forward(self.adapter.module, inputs), batch)
        losses_B = loss(outputs, upload(collate([example.target for example in batch]), self._device))
        if losses_B.shape != (len(batch),):
            raise InvalidInputError(
                f"`nll` and `vote_loss` of {self._kind.data.kind} must return one value per example"
            )
        return outputs, losses_B


def collate(arrays: Sequence[NDArray[Any] | Tensor]) -> Tensor:
    """Stack arrays, padding their first dimension with NaN or `IGNORE_INDEX`."""
    if isinstance(arrays[0], np.ndarray) and len({(each.shape, each.dtype) for each in arrays}) == 1:
        # With a small model, converting each array would take as long as the forward pass.
        return torch.from_numpy(np.array(arrays))
    tensors = [torch.as_tensor(each) for each in arrays]
    if tensors[0].ndim == 0:
        return torch.stack(tensors)
    padding = math.nan if tensors[0].is_floating_point() else IGNORE_INDEX
    return pad_sequence(tensors, batch_first=True, padding_value=padding)


def parse_options(options_type: type[OptionsT], options: Fields) -> OptionsT:
    """Validate a task's `data.options`. Raises `InvalidInputError`, also for an unknown option."""
    try:
        return options_type.model_validate_json(json.dumps(options), extra="forbid")
    except ValidationError as error:
        raise InvalidInputError(f"data/options: {describe_validation_error(error)}") from None


def _calibrate(logits: Tensor, options: ExportOptions) -> Tensor:
    return options.logit_scale * logits + logits.new_tensor(options.label_offsets)


def start_at_label_shares(kind: ModuleKind[Any], model: nn.Module) -> None:
    """Set the logits' bias to the public mix, so that training need not learn it."""
    bias = _require_output_bias(kind, model)
    if (shares := get_label_shares(kind.data)) is not None:
        # Rounded, because every site recomputes the initial adapter, and logarithms differ in the last bit.
        bias.data = bias.new_tensor([round(math.log(share), 3) for share in shares])


def _find_output_bias(kind: ModuleKind[Any], model: nn.Module) -> Tensor | None:
    # A survival model has one output, the log hazard ratio, and so has a regression.
    shape = (len(kind.data.labels) if kind.data.labels else 1,)
    # A wrong guess costs accuracy but no privacy, because the gradient's norm is limited in any case.
    guesses = (each for name, each in reversed(list(model.named_parameters())) if name.endswith("bias"))
    if (bias := kind.get_output_bias(model)) is None:
        bias = next((each for each in guesses if each.shape == shape), None)
    return bias if bias is not None and bias.shape == shape and bias.requires_grad else None


def _require_output_bias(kind: ModuleKind[Any], model: nn.Module) -> Tensor:
    if (bias := _find_output_bias(kind, model)) is None:
        raise InvalidInputError(
            f"the model of {kind.data.kind} has no trainable bias with one value per output; add one to its "
            "last layer, or set privacy.calibrated = false, which makes rare labels' risks and the mean of a "
            "skewed target too low"
        )
    return bias


def _learns_from_batches(layer: nn.Module) -> bool:
    """Return whether a layer normalizes across examples, or would update running statistics in training."""
    if getattr(layer, "track_running_stats", False):
        return all(each.requires_grad for each in layer.parameters())
    return isinstance(layer, nn.modules.batchnorm._BatchNorm)


def _to_array(values: ArrayLike) -> NDArray[Any]:
    array = np.asarray(values)
    return array.astype(np.int64 if array.dtype.kind in "iu" else np.float32, casting="same_kind")
