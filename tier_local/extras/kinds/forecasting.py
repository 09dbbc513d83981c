"""The kind `forecasting`: predicts a regularly sampled series a fixed number of steps ahead.

An example is a whole series, and its loss is the mean over all of its windows. Overlapping windows can
therefore never be both trained on and held out.

Shapes: B series, T readings, W windows, L readings per window, C channels (the target is the last).
"""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import reduce
from pathlib import Path
from typing import Annotated

import numpy as np
import torch
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray
from pydantic import Field
from torch import Tensor, nn

from contracts.spec_model import SpecModel
from contracts.task import TaskSpec
from contracts.task.data import ModuleData
from contracts.task.dictionary import Column
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import MAX_MAGNITUDE, parse_cell, parse_list, parse_number
from tier_local.learning.data.dictionary import CellReader
from tier_local.learning.data.disclosure import find_contribution_limit
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.kinds.base import EncodedDataset, ExportOptions, Inference
from tier_local.learning.kinds.features import Bins, Scale, round_to_two_digits
from tier_local.learning.kinds.fields import FieldLayout
from tier_local.learning.kinds.layers import HiddenSizes, Mlp, Standardize, save_onnx
from tier_local.learning.kinds.metrics import compute_regression_metrics, list_error_limits, score_errors
from tier_local.learning.kinds.model_card import escape_markdown
from tier_local.learning.kinds.module import (
    ArrayExample,
    DraftDefaults,
    Fields,
    ModuleKind,
    ModuleModel,
    collate,
    parse_options,
)
from tier_local.learning.training.task_model import TRIVIAL, Scores

_Array = NDArray[np.float64]
_WINDOW_BINS = Bins([10, 100, 1000, 10_000])
_MAX_INDEPENDENT_WINDOWS = 100
"""The part of the error that all of a patient's windows share does not average out."""


class ForecastWindow(SpecModel):
    """The number of readings that the model sees, and how many steps after the last one it predicts."""

    context_length: Annotated[int, Field(ge=1, le=1024)] = 8
    horizon: Annotated[int, Field(ge=1, le=1024)] = 1


class ForecastingOptions(ForecastWindow):
    """Adds the hidden layers, the error that costs half a nat, and the scale of each series."""

    step_minutes: Annotated[float, Field(gt=0)] | None = None
    """The interval of the readings. Needed for files that have one reading per row."""
    hidden_sizes: HiddenSizes = (64, 64)
    loss_scale: Annotated[float, Field(gt=0)]
    features: dict[str, Scale]


class Forecaster(nn.Module):
    """An MLP that corrects the last-value forecast, given a window's levels and the target's changes."""

    def __init__(self, scales: Sequence[Scale], options: ForecastingOptions) -> None:
        super().__init__()
        self._change_scale = options.loss_scale
        self.standardize = Standardize(scales)
        self.mlp = Mlp(options.context_length * (len(scales) + 1) - 1, options.hidden_sizes, 1)

    def forward(self, windows_WLC: Tensor) -> Tensor:
        """Return the forecast for each window, `(W,)`, in the target's unit."""
        target_WL = windows_WLC[:, :, -1]
        changes = (target_WL[:, 1:] - target_WL[:, :-1]) / self._change_scale
        correction_W1: Tensor = self.mlp(
            torch.cat([self.standardize(windows_WLC).flatten(1), changes], dim=1)
        )
        return target_WL[:, -1] + self._change_scale * correction_W1[:, 0]


class _CheckedForecaster(nn.Module):
    """Returns NaN for a window with a reading that is missing, or that the dictionary rules out."""

    def __init__(self, model: nn.Module, columns: Sequence[Column]) -> None:
        super().__init__()
        self.model, self._columns = model, columns

    def forward(self, windows_WLC: Tensor) -> Tensor:
        is_valid_WL = (windows_WLC.abs() <= MAX_MAGNITUDE).all(dim=2)
        for channel, column in enumerate(self._columns):
            values_WL, valid = windows_WLC[:, :, channel], column.constraints
            tests = [values_WL != code for code in column.missing_numbers]
            tests += [] if valid.minimum is None else [values_WL >= valid.minimum]
            tests += [] if valid.maximum is None else [values_WL <= valid.maximum]
            is_valid_WL = reduce(torch.logical_and, tests, is_valid_WL)
        return torch.where(is_valid_WL.all(dim=1), self.model(windows_WLC), math.nan)


class Forecasting(ModuleKind[ForecastingOptions]):
    """Predicts the target series from its own past, and from that of any input series."""

    options_type = ForecastingOptions
    defaults = DraftDefaults(
        inputs=(),
        target=("values", "target"),
        batch_size=10,
        epochs=30.0,
        private_learning_rate=0.05,
        private_options={"hidden_sizes": []},
    )

    def __init__(self, data: ModuleData, model_folder: Path | None) -> None:
        super().__init__(data, model_folder)
        if self.options.features.keys() != set(data.columns):
            raise InvalidInputError("data/options: features must describe exactly the inputs and the target")
        # The mean of a step's integers can be a fraction.
        self._columns = {
            name: data.dictionary.get(name, Column(type="number")).model_copy(update={"type": "number"})
            for name in data.columns
        }
        # The records may have been registered for another task.
        self._readers = [CellReader(name, each) for name, each in self._columns.items()]

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Set the loss scale to the error of the last-value forecast.

        The series' standard deviation is several times larger, and would hide a poisoner in the tolerance.
        """
        window = parse_options(
            ForecastWindow,
            {name: data.options[name] for name in data.options.keys() & ForecastWindow.model_fields},
        )
        series = []
        for row in rows:
            with suppress(InvalidRecordError):
                series.append(_cut_windows(row, data, window))
        # If no row is usable, this raises the first one's reason.
        series = series or [_cut_windows(rows[0], data, window)]
        # One patient's long series must not outweigh the others.
        limit = max(1, int(find_contribution_limit(len(targets_W) for _, targets_W in series)))
        for index, (windows_WLC, targets_W) in enumerate(series):
            kept = np.linspace(0, len(targets_W) - 1, min(len(targets_W), limit)).round().astype(int)
            series[index] = windows_WLC[kept], targets_W[kept]
        patients_W = np.repeat(np.arange(len(series)), [len(targets_W) for _, targets_W in series])
        latest_WC = np.concatenate([windows_WLC[:, -1] for windows_WLC, _ in series])
        errors_W = np.concatenate([targets_W for _, targets_W in series]) - latest_WC[:, -1]
        error = Scale.fit(errors_W, patients_W)
        scales = zip(data.columns, (Scale.fit(each_W, patients_W) for each_W in latest_WC.T), strict=True)
        return {
            "loss_scale": round_to_two_digits(math.hypot(error.mean, error.std)),
            "features": {column: scale.model_dump() for column, scale in scales},
        }

    def parse(self, fields: Fields) -> tuple[_Array, _Array]:
        """Return the windows without a missing reading, `(W, L, C)`, and their targets, `(W,)`."""
        series = {each.name: each.convert(fields[each.name]) for each in self._readers}
        return _cut_windows(series, self.data, self.options)

    def synthesize(self, label: int) -> tuple[_Array, _Array]:
        """Return one window of zeros."""
        return np.zeros((1, self.options.context_length, len(self.data.columns))), np.zeros(1)

    def build_probes(self) -> list[NDArray[np.float32]]:
        """Return windows of valid readings, which are all that an export judges."""
        random, channels = np.random.RandomState(0), []
        for reader in self._readers:
            scale, valid = self.options.features[reader.name], reader.column.constraints
            numbers = [scale.mean + z * scale.std for z in (0, 1, -1)]
            numbers += [end for end in (valid.minimum, valid.maximum) if end is not None]
            kept = [each for each in numbers if reader.convert(each) is not None]
            channels.append(random.choice(kept[:3] or numbers, (4, 1, self.options.context_length)))
        return list(np.stack(channels, axis=3).astype(np.float32))

    def build_model(self) -> nn.Module:
        """Return a model that starts as the last-value forecast."""
        return Forecaster([self.options.features[column] for column in self.data.columns], self.options)

    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> ModuleModel:
        """In a calibrated task, give a series' gradient the scale of a table row's."""
        model = super().load_model(spec, compute)
        if spec.is_calibrated:
            model.training_loss = self._compute_scaled_loss
        return model

    def _compute_scaled_loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        # The errors of W windows average to 1 / √W of one, which the noise would drown.
        windows_B = (~targets.isnan()).sum(dim=1).clamp(max=_MAX_INDEPENDENT_WINDOWS)
        return windows_B.sqrt() * self.nll(outputs, targets)

    def forward(self, model: nn.Module, inputs: Tensor) -> Tensor:
        """Return the forecasts, `(B, W)`. Those for padding are arbitrary."""
        forecasts: Tensor = model(inputs.flatten(0, 1).nan_to_num())
        return forecasts.view(inputs.shape[:2])

    def nll(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return each series' mean Gaussian negative log-likelihood, without its constant."""
        is_present_BW = ~targets.isnan()
        errors_BW = torch.where(is_present_BW, outputs - targets, 0) / self.options.loss_scale
        return errors_BW.square().sum(dim=1) / is_present_BW.sum(dim=1) / 2

    def metrics(self, outputs: Tensor, targets: Tensor) -> Mapping[str, float]:
        """Return RMSE, MAE and MARD over all windows."""
        return compute_regression_metrics(outputs, targets)

    def list_trivial_outputs(self, test: EncodedDataset[ArrayExample], inference: Inference) -> list[Tensor]:
        """Return each window's last value."""
        return [collate([each.inputs[:, -1, -1] for each in test.examples])]

    def list_scores(self) -> Mapping[str, float]:
        """Add the squared and the absolute error."""
        return {**list_error_limits(self.options.loss_scale), **super().list_scores()}

    def score(self, outputs: Tensor, example: ArrayExample) -> Scores:
        """Return the squared and the absolute error, and the squared error of the last-value forecast."""
        targets_W = torch.tensor(example.target)
        trivial = score_errors(torch.tensor(example.inputs[:, -1, -1]), targets_W)["mse"]
        return {**score_errors(outputs[: len(targets_W)], targets_W), TRIVIAL: trivial}

    def detect_input_layout(self, file: RowFile, columns: Mapping[str, str]) -> FieldLayout:
        """Find the target's column too, because its past is an input."""
        return self.detect_layout(file, columns)

    def fill_target(self, fields: Fields) -> Fields:
        """Keep the latest window, and extend it to the horizon."""
        length, horizon = self.options.context_length, self.options.horizon
        latest_LC = _parse_series(fields, self.data)[-length:]
        if len(latest_LC) < length or np.isnan(latest_LC).any():
            raise InvalidRecordError(
                self.data.target, f"a forecast needs the last {length} readings, each within the task's range"
            )
        series = np.pad(latest_LC, [(0, horizon), (0, 0)], "edge").T.tolist()
        return {**fields, **dict(zip(self.data.columns, series, strict=True))}

    def decode(self, outputs: Tensor, example: ArrayExample) -> Fields:
        """Return the forecast for `horizon` steps after the last reading."""
        return {"prediction": outputs.item()}

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the bins of a series' length and mean."""
        target = self.data.target
        return {"windows": _WINDOW_BINS.names, f"mean {target}": self.options.features[target].bins.names}

    def assign_bins(self, example: ArrayExample) -> Sequence[int]:
        """Return the bins of this series' length and mean."""
        bins = self.options.features[self.data.target].bins
        return [_WINDOW_BINS.assign(len(example.target)), bins.assign(float(example.target.mean()))]

    def save(self, model: nn.Module, options: ExportOptions, folder: Path) -> tuple[str, str]:
        """Export to ONNX."""
        length, columns = self.options.context_length, self.data.columns
        names = escape_markdown(", ".join(columns))
        description = (
            f"`inputs` holds the last {length} raw readings, oldest first, of: {names}. "
            f"The forecast is for {self.options.horizon} step(s) after the last. **The model cannot judge "
            "a window with a reading that is missing, or that this list does not allow, and returns NaN for "
            "it.**\n"
        )
        for name, column in self._columns.items():
            description += "\n" + escape_markdown(f"* {name}: {column}")
        checked = _CheckedForecaster(model, list(self._columns.values()))
        return save_onnx(checked, [length, len(columns)], description, folder)


def _parse_series(fields: Fields, data: ModuleData) -> _Array:
    if isinstance(parse_cell(fields[data.target]), int | float):
        raise InvalidRecordError(data.target, "one reading, not a series; pass --column time=NAME")
    series = [[parse_number(name, each) for each in parse_list(name, fields[name])] for name in data.columns]
    if len(set(map(len, series))) > 1:
        raise InvalidRecordError("the record", "its series differ in length")
    return np.array(series).T


def _cut_windows(fields: Fields, data: ModuleData, window: ForecastWindow) -> tuple[_Array, _Array]:
    values_TC, span = _parse_series(fields, data), window.context_length + window.horizon
    if len(values_TC) < span:
        raise InvalidRecordError(data.target, f"fewer than {span} readings")
    windows_WLC = sliding_window_view(values_TC[: -window.horizon], window.context_length, axis=0).swapaxes(
        1, 2
    )
    targets_W = values_TC[span - 1 :, -1]
    is_complete_W = ~(np.isnan(windows_WLC).any(axis=(1, 2)) | np.isnan(targets_W))
    if not is_complete_W.any():
        raise InvalidRecordError(data.target, "every window has a missing or invalid reading")
    return windows_WLC[is_complete_W], targets_W[is_complete_W]
