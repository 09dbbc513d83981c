"""The kinds `tabular-classification` and `tabular-regression`: an MLP or a linear model on a table's rows.

Shapes: B rows, F input values.
"""

import math
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import cycle, islice
from pathlib import Path
from typing import Annotated, Any, TypeVar

import numpy as np
import torch
from numpy.typing import ArrayLike, NDArray
from pydantic import Field, field_validator
from torch import Tensor, nn

from contracts.adapter.manifest import Tensors
from contracts.spec_model import SpecModel
from contracts.task import TaskSpec
from contracts.task.data import ModuleData, ShortName, get_expected_shares, is_builtin_kind, predicts_risk
from contracts.task.dictionary import MAX_CATEGORIES
from contracts.task.tags import MAX_Z_SCORE
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.extras.kinds.table_export import (
    LinearPredictor,
    TableInput,
    build_invalid_feed,
    compute_coefficients,
    describe_inputs,
    name_inputs,
    save_coefficients,
)
from tier_local.learning.data.cells import parse_category, parse_number
from tier_local.learning.data.dictionary import CellReader
from tier_local.learning.data.disclosure import MIN_PATIENTS
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.kinds.base import EncodedDataset, ExportOptions, Inference
from tier_local.learning.kinds.export_check import ExportMismatchError, reloading, require_same_outputs
from tier_local.learning.kinds.features import UNUSUAL_BINS, Bins, Scale, choose_bins
from tier_local.learning.kinds.layers import (
    ONNX_FILE,
    PREDICTIONS,
    PROBABILITIES,
    HiddenSizes,
    Mlp,
    OnnxModule,
    OnnxOutput,
    Standardize,
    save_onnx,
)
from tier_local.learning.kinds.metrics import compute_regression_metrics, list_error_limits, score_errors
from tier_local.learning.kinds.model_card import escape_markdown
from tier_local.learning.kinds.module import (
    ArrayExample,
    Classifier,
    DraftDefaults,
    Fields,
    ModuleKind,
    ModuleModel,
    start_at_label_shares,
)
from tier_local.learning.training.task_model import RESIDUAL, TRIVIAL, Scores

_MIN_NUMBERS = 0.9
"""Fraction of a numeric column's values that must be numbers."""
_RARE_SHARE = 0.2
_HIDDEN_SIZE = 32


class Categories(SpecModel):
    """The values of a categorical column. All others share one more category."""

    categories: Annotated[tuple[ShortName, ...], Field(min_length=1, max_length=MAX_CATEGORIES)]


class TabularOptions(SpecModel):
    """The scale of each numeric input, and the model's hidden layers."""

    hidden_sizes: HiddenSizes = (_HIDDEN_SIZE,)
    features: dict[str, Scale] = Field(default={})
    intercept_rate_factor: Annotated[float, Field(ge=1, le=10)] | None = None
    """The intercepts' learning rate, as a multiple of the task's. Adam moves a weight by about its rate per
    step, so without this, a sample's mean or hazards stay in the model if the hospitals' are far away.
    """

    @field_validator("features", mode="before")
    @classmethod
    def _refuse_categories(cls, features: object) -> object:
        entries = features.values() if isinstance(features, dict) else ()
        if any(isinstance(each, dict) and "categories" in each for each in entries):
            raise ValueError('categories belong into data.dictionary (--dictionary), with type = "string"')
        return features


class ClassificationOptions(TabularOptions):
    """Adds whether the untrained model predicts the task's mix of labels, instead of equal probabilities."""

    start_at_prevalence: bool = False


class RegressionOptions(TabularOptions):
    """Adds the target's mean, and the error that costs half a nat, in the target's unit."""

    target_mean: float
    loss_scale: Annotated[float, Field(gt=0)]


_OptionsT = TypeVar("_OptionsT", bound=TabularOptions)


class TabularModel(nn.Module):
    """An MLP on z-scores, indicators of missing values and one-hot categories.

    Args:
        features: The description of each column.
        hidden_sizes: The widths of the hidden layers.
        output: The number of logits, or the scale of one predicted number.
    """

    def __init__(
        self, features: Sequence[Scale | Categories], hidden_sizes: Sequence[int], output: int | Scale
    ) -> None:
        super().__init__()
        self._output = output
        numbers = {column: each for column, each in enumerate(features) if isinstance(each, Scale)}
        codes = [
            (column, code)
            for column, each in enumerate(features)
            if isinstance(each, Categories)
            for code in range(len(each.categories) + 1)
        ]
        self._number_columns, self._code_columns = list(numbers), [column for column, _ in codes]
        self.codes = nn.Buffer(torch.tensor([float(code) for _, code in codes]))
        self.standardize = Standardize(list(numbers.values()))
        width = len(features) + len(numbers) + len(codes)
        self.mlp = Mlp(width, hidden_sizes, output if isinstance(output, int) else 1)

    def forward(self, values_BF: Tensor) -> Tensor:
        """Return logits or predictions for raw numbers and indices of categories; NaN is a missing value."""
        parts = [values_BF.isnan().float()]
        if self._number_columns:
            scores = self.standardize(values_BF[:, self._number_columns])
            parts.append(scores.nan_to_num().clamp(-MAX_Z_SCORE, MAX_Z_SCORE))
        if self._code_columns:
            parts.append((values_BF[:, self._code_columns] == self.codes).float())
        outputs: Tensor = self.mlp(torch.cat(parts, dim=1))
        return (
            outputs if isinstance(self._output, int) else self._output.mean + self._output.std * outputs[:, 0]
        )

    def list_intercepts(self) -> list[Tensor]:
        """Return the parameters that shift the outputs of all rows alike."""
        return [self.mlp[-1].get_parameter("bias")]

    def split_weights(self) -> list[NDArray[np.float64]]:
        """Return the first layer's weights by column: for missing, then for its z-score or categories."""
        weights = self.mlp[0].get_parameter("weight").detach().double().numpy()
        encoded = self._number_columns + self._code_columns
        columns = range(weights.shape[1] - len(encoded))
        sources = np.array([*columns, *encoded])
        return [weights[:, sources == column] for column in columns]


class Tabular(ModuleKind[_OptionsT]):
    """The base of the kinds whose inputs are a table's numbers and categories."""

    defaults = DraftDefaults(epochs=10.0, private_learning_rate=0.05, private_options={"hidden_sizes": []})

    def __init__(self, data: ModuleData, model_folder: Path | None) -> None:
        super().__init__(data, model_folder)
        categories = {
            name: Categories(categories=each.categories)
            for name, each in data.dictionary.items()
            if each.categories and name in data.inputs
        }
        if not data.inputs:
            raise InvalidInputError(f"{data.kind} needs data.inputs")
        if odd := self.options.features.keys() ^ (set(data.inputs) - categories.keys()):
            raise InvalidInputError(
                "data/options: features needs a scale for exactly the inputs that have no categories in "
                f"data.dictionary; add or remove {min(odd)!r}"
            )
        features: dict[str, Scale | Categories] = {**self.options.features, **categories}
        self._features = {column: features[column] for column in data.inputs}
        self._bins: dict[str, Bins | Categories] = {
            name: choose_bins(each, data.dictionary.get(name)) if isinstance(each, Scale) else each
            for name, each in self._features.items()
        }
        # The records may have been registered for another task.
        self._readers = [CellReader(name, each) for name, each in data.dictionary.items() if name in features]

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Find the scale of each numeric input that the options do not describe yet."""
        described = {name for name, each in data.dictionary.items() if each.categories}
        described.update(given if isinstance(given := data.options.get("features"), dict) else ())
        cells = {
            name: [text for row in rows if (text := parse_category(name, row[name]))]
            for name in data.inputs
            if name not in described
        }
        numbers = {name: _parse_numbers(texts) for name, texts in cells.items()}
        if mixed := [name for name in cells if len(numbers[name]) < _MIN_NUMBERS * len(cells[name])]:
            raise InvalidInputError(
                f"{', '.join(map(repr, mixed))}: neither numbers nor categories that {MIN_PATIENTS} patients "
                "share; give categories or missingValues with --dictionary, or choose --column inputs=A,B,C"
            )
        return {"features": {name: Scale.fit(each).model_dump() for name, each in numbers.items()}}

    def synthesize(self, label: int) -> tuple[list[float], ArrayLike]:
        """Return a row of zeros."""
        return [0.0] * len(self._features), label if self.data.labels else 0.0

    def build_probes(self) -> list[NDArray[np.float32]]:
        """Read rows with every category, missing code and limit of the dictionary, as `predict` would."""
        columns = self._build_probe_columns()
        rows = (dict(zip(columns, cells, strict=True)) for cells in zip(*columns.values(), strict=True))
        return [np.array(self._parse_inputs(row), np.float32) for row in rows]

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the ranges or categories of each column."""
        return {
            name: each.names if isinstance(each, Bins) else [*each.categories, *UNUSUAL_BINS]
            for name, each in self._bins.items()
        }

    def assign_bins(self, example: ArrayExample) -> Sequence[int]:
        """Return the range or category of each of a row's values."""
        return list(map(_assign_bin, self._bins.values(), example.inputs.tolist()))

    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> ModuleModel:
        """Also give the intercepts their learning rate."""
        model, factor = super().load_model(spec, compute), self.options.intercept_rate_factor
        if factor and isinstance(module := model.adapter.module, TabularModel):
            intercepts, parameters = set(module.list_intercepts()), model.adapter.parameters
            model.rate_factors = {name: factor for name, each in parameters.items() if each in intercepts}
        return model

    def list_per_example_layers(self, model: nn.Module) -> Sequence[nn.Module]:
        """Return the linear layers, except in a plugin's subclass, which might mix the rows of a batch."""
        is_known = isinstance(model, TabularModel) and is_builtin_kind(self.data.kind)
        return [each for each in model.modules() if isinstance(each, nn.Linear)] if is_known else ()

    def save(self, model: nn.Module, options: ExportOptions, folder: Path) -> tuple[str, str]:
        """Export to ONNX with one input for each raw column, and write a linear model's coefficients."""
        description, feed = describe_inputs(inputs := self._list_inputs())
        library, usage = save_onnx(model, [len(inputs)], description, folder, self._describe_output(), feed)
        name_inputs(folder / ONNX_FILE, inputs)
        if isinstance(model, TabularModel) and not self.options.hidden_sizes:
            text = save_coefficients(self._compute_coefficients(model), self._describe_sum(model), folder)
            usage += f"\n\n## Coefficients\n\n{text}"
        return library, usage

    def list_coefficients(self, spec: TaskSpec, tensors: Tensors) -> Sequence[Fields]:
        """Return the coefficients of a model without hidden layers."""
        adapter = ModuleModel(self, spec, torch.device("cpu")).adapter
        if self.options.hidden_sizes or not isinstance(model := adapter.module, TabularModel):
            return ()
        adapter.load(tensors)
        return self._compute_coefficients(model)

    def _compute_coefficients(self, model: TabularModel) -> list[dict[str, Any]]:
        bias = model.mlp[0].get_parameter("bias").detach().double().numpy()
        return compute_coefficients(
            self._list_inputs(), model.split_weights(), bias, self._describe_sum(model)
        )

    def _check_export(self, options: ExportOptions, folder: Path, trained: Tensor, untrained: Tensor) -> None:
        """Give the file the probes' raw cells, and compare its output with the columns of `predict`."""
        columns, example = self._build_probe_columns(), self.build_synthetic_example(0)
        assert example is not None

        def predict(outputs: Tensor) -> Tensor:
            rows = [list(self.decode(row, example).values()) for row in outputs]
            # Where further columns follow, `prediction` only summarizes them.
            return torch.tensor([row[1:] or row[0] for row in rows])

        with reloading(folder):
            file, inputs = OnnxModule(folder / ONNX_FILE), self._list_inputs()
            exported = file.run({each.name: each.to_array(columns[each.name]) for each in inputs})
            unjudged = file.run(build_invalid_feed(inputs))
        require_same_outputs(folder, exported, predict(trained), predict(untrained))
        if not unjudged.isnan().all():
            raise ExportMismatchError(folder, "that it judges invalid values")

    def _list_inputs(self) -> list[TableInput]:
        return [
            TableInput(name, each, (), self.data.dictionary.get(name))
            if isinstance(each, Scale)
            else TableInput(name, None, each.categories, self.data.dictionary.get(name))
            for name, each in self._features.items()
        ]

    def _build_probe_columns(self) -> dict[str, list[Any]]:
        probes = {each.name: each.list_probes() for each in self._list_inputs()}
        rows = max(map(len, probes.values()))
        return {name: list(islice(cycle(cells), rows)) for name, cells in probes.items()}

    def _describe_output(self) -> OnnxOutput:
        return PROBABILITIES if self.data.labels else PREDICTIONS

    @abstractmethod
    def _describe_sum(self, model: TabularModel) -> LinearPredictor:
        """Return what the outputs of a model without hidden layers stand for."""

    def _parse_inputs(self, fields: Fields) -> list[float]:
        fields = {**fields, **{each.name: each.read(fields[each.name]) for each in self._readers}}
        return [_parse_feature(name, each, fields[name]) for name, each in self._features.items()]


class TabularClassification(Tabular[ClassificationOptions], Classifier[ClassificationOptions]):
    """Predicts a row's label. With `hidden_sizes = []`, this is logistic regression."""

    options_type = ClassificationOptions

    def __init__(self, data: ModuleData, model_folder: Path | None) -> None:
        super().__init__(data, model_folder)
        if self.options.start_at_prevalence and not self.options.hidden_sizes:
            # Plain Adam moves the weight of a rare category as far as that of a common one. Steps in
            # proportion to the gradient shrink weak effects, as a ridge penalty would (arXiv:1810.10082).
            self.defaults = replace(self.defaults, learning_rate=0.015, adam_epsilon=0.1)

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Also choose logistic regression for a rare outcome with fewer events than an MLP has weights."""
        options, shares = super().calibrate(data, rows, model_folder), get_expected_shares(data)
        if predicts_risk(data):
            options = {**options, "intercept_rate_factor": 10.0}
        if shares is None or not predicts_risk(data) or min(shares) >= _RARE_SHARE:
            return options
        has_enough_events = min(shares) * len(rows) >= _HIDDEN_SIZE * len(data.inputs)
        if data.options.get("hidden_sizes", has_enough_events):
            return options
        return {**options, "hidden_sizes": [], "start_at_prevalence": True}

    def parse(self, fields: Fields) -> tuple[list[float], int]:
        """Return one number for each input column, and the label's index."""
        return self._parse_inputs(fields), self.parse_label(fields)

    def build_model(self) -> nn.Module:
        """Return a model that starts by giving all rows the same probabilities."""
        model = TabularModel(list(self._features.values()), self.options.hidden_sizes, len(self.labels))
        if self.options.start_at_prevalence:
            start_at_label_shares(self, model)
        return model

    def _describe_sum(self, model: TabularModel) -> LinearPredictor:
        (reference, *others), identity = self.labels, np.eye(len(self.labels))
        text = f"The sum is the log odds of that outcome against {escape_markdown(repr(reference))}."
        return LinearPredictor(others, identity[1:] - identity[0], {None: 0.0}, "odds_ratio", text)


class TabularRegression(Tabular[RegressionOptions]):
    """Predicts a number. With `hidden_sizes = []`, this is linear regression."""

    options_type = RegressionOptions

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Also set the loss scale to the error of predicting the mean."""
        target = Scale.fit(_parse_numbers([row[data.target] for row in rows]))
        features = super().calibrate(data, rows, model_folder)
        scale = {"target_mean": target.mean, "loss_scale": target.std}
        return {**features, **scale, "intercept_rate_factor": 10.0}

    def parse(self, fields: Fields) -> tuple[list[float], float]:
        """Return one number for each input column, and the target."""
        if math.isnan(target := parse_number(self.data.target, fields[self.data.target])):
            raise InvalidRecordError(self.data.target, "empty")
        return self._parse_inputs(fields), target

    def build_model(self) -> nn.Module:
        """Return a model that starts by predicting the mean."""
        return TabularModel(list(self._features.values()), self.options.hidden_sizes, self._target_scale)

    def nll(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return the Gaussian negative log-likelihood, without its constant."""
        return ((outputs - targets) / self.options.loss_scale).square() / 2

    def metrics(self, outputs: Tensor, targets: Tensor) -> Mapping[str, float]:
        """Return RMSE, MAE and MARD."""
        return compute_regression_metrics(outputs, targets)

    def list_trivial_outputs(self, test: EncodedDataset[ArrayExample], inference: Inference) -> list[Tensor]:
        """Return the targets' mean, which has the lowest RMSE, and their median, which has the lowest MAE."""
        targets = inference.targets
        return [
            torch.full_like(inference.outputs, float(each)) for each in (targets.mean(), targets.median())
        ]

    def list_scores(self) -> Mapping[str, float]:
        """Add the squared and the absolute error."""
        return {**list_error_limits(self.options.loss_scale), **super().list_scores()}

    def score(self, outputs: Tensor, example: ArrayExample) -> Scores:
        """Return the squared and the absolute error, and the terms of predicting the mean."""
        residual = float(example.target) - self.options.target_mean
        trivial = {TRIVIAL: residual * residual, RESIDUAL: residual}
        return {**score_errors(outputs, torch.tensor(example.target)), **trivial}

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the bins of each column, including the target."""
        return {**super().list_bins(), self.data.target: self._target_scale.bins.names}

    def assign_bins(self, example: ArrayExample) -> Sequence[int]:
        """Return the bins of a row's values, including its target."""
        return [*super().assign_bins(example), self._target_scale.bins.assign(float(example.target))]

    def _describe_sum(self, model: TabularModel) -> LinearPredictor:
        scale, text = self._target_scale, "The sum is the prediction."
        return LinearPredictor([self.data.target], np.array([[scale.std]]), {None: scale.mean}, None, text)

    @property
    def _target_scale(self) -> Scale:
        return Scale(mean=self.options.target_mean, std=self.options.loss_scale)


def _parse_feature(name: str, feature: Scale | Categories, value: Any) -> float:
    if isinstance(feature, Scale):
        return parse_number(name, value)
    if not (text := parse_category(name, value, feature.categories)):
        return math.nan
    return float(feature.categories.index(text) if text in feature.categories else len(feature.categories))


def _assign_bin(feature: Bins | Categories, value: float) -> int:
    if isinstance(feature, Bins):
        return feature.assign(value)
    return len(feature.categories) + 1 if math.isnan(value) else int(value)


def _parse_numbers(values: Sequence[Any]) -> list[float]:
    numbers = []
    for value in values:
        with suppress(InvalidRecordError):
            numbers.append(parse_number("", value))
    return numbers
