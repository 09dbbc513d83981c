"""The kinds with which voters score a script's own classifier, so that its author need not write one.

A plugin from `collegium draft --script` subclasses them, so they run in its sandbox. `adopt_model` derives
their options from what the script did on a sample.

Shapes: B examples in a batch, K outputs of the model, N records, M observed inputs, C channels, P pixels.
"""

import inspect
import math
import re
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic import BaseModel, Field, JsonValue, StringConstraints
from safetensors.torch import save_model
from torch import Tensor, nn

from contracts.spec_model import SpecModel
from contracts.task.data import ModuleData
from contracts.task.defaults import DraftSettings
from tier_local.common.errors import InvalidInputError
from tier_local.extras.kinds.images import IMAGE_COLUMNS, ImageClassification, ImageOptions
from tier_local.learning.data.cells import parse_number
from tier_local.learning.data.layout import Header
from tier_local.learning.data.records import InvalidRecordError, Record
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.kinds.base import AnyKind, ExportOptions
from tier_local.learning.kinds.module import Classifier, Fields
from tier_local.learning.models.model_files import WEIGHTS_FILE
from tier_local.learning.plugins.runtime.flock import provide_flock_sdk

_TABLE, _IMAGES = "tabular-classification", "image-classification"
SCRIPT_KINDS = {_TABLE: "script-table", _IMAGES: "script-images"}
"""For the built-in kinds whose records a script's own model can read, the kind that scores that model."""
ENTRY_POINTS = {"script-table": "collegium_kinds:Table", "script-images": "collegium_kinds:Images"}
ADDED_FILES = {
    "collegium_kinds.py": '''"""Added by `collegium draft --script`, so that voters can score the model."""

from collegium.plugin import ScriptImages, ScriptTable


class Table(ScriptTable):
    pass


class Images(ScriptImages):
    pass
'''
}
_OWN_KIND = "Otherwise, write a kind into the script's folder, and pass --kind MODULE:CLASS"
_EPSILON, _TOLERANCE, _COMPARED_IMAGES = 1e-7, 1e-3, 8


class ScriptOptions(SpecModel):
    """Options for building a script's model and reading its outputs.

    Attributes:
        factory: The `module:name` of a class or function in the plugin that returns the untrained model.
        arguments: Its keyword arguments.
        returns_probabilities: Whether the model ends with a sigmoid or a softmax, instead of logits.
    """

    factory: Annotated[str, StringConstraints(pattern=r"^[\w\-]+(\.[\w\-]+)*:\w+$")]
    arguments: dict[str, JsonValue] = Field(default_factory=dict)
    returns_probabilities: bool = False


class ScriptImageOptions(ScriptOptions, ImageOptions):
    """Also each channel's `mean` and `std`, with which the script normalizes pixels from 0 to 1."""

    mean: tuple[float, ...]
    std: tuple[float, ...]


class ScriptModel(BaseModel):
    """Description of the model that a script trains, from `plugins.runtime.probe`.

    Attributes:
        names: Those of the tensors that it sent.
        peft: Its PEFT configuration, with the full name of every adapted module.
        factory: As in `ScriptOptions`, like the other attributes; None if the model has none.
    """

    names: list[str]
    peft: dict[str, Any] | None
    factory: str | None = None
    arguments: dict[str, JsonValue] = {}
    returns_probabilities: bool = False


class _ScriptClassifier(Classifier[Any]):
    def build_model(self) -> nn.Module:
        """Call the task's `factory`, which must be part of the plugin that the hospital has approved."""
        root, (module, _, name) = (
            Path(inspect.getfile(type(self))).parent,
            self.options.factory.partition(":"),
        )
        found = find_spec(module)
        if not (found and found.origin and Path(found.origin).is_relative_to(root)):
            raise InvalidInputError(f"the plugin has no module {module}, or another package has that name")
        # As when the script runs, but without a server.
        sys.path.append(str(Path(found.origin).parent))
        provide_flock_sdk(lambda _: None)
        if getattr(factory := getattr(import_module(module), name, None), "__module__", None) != module:
            raise InvalidInputError(f"the module {module} does not define {name}")
        if not (callable(factory) and isinstance(model := factory(**self.options.arguments), nn.Module)):
            raise InvalidInputError(f"{self.options.factory} does not return the model. {_OWN_KIND}")
        return model

    def forward(self, model: nn.Module, inputs: Tensor) -> Tensor:
        """Return one logit for each of the task's labels. A single output stands for the second of two."""
        outputs_BK: Tensor = model(inputs).reshape(len(inputs), -1)
        is_binary = outputs_BK.shape[1] == 1
        if self.options.returns_probabilities:
            outputs_BK = outputs_BK.logit(_EPSILON) if is_binary else outputs_BK.clamp(min=_EPSILON).log()
        if is_binary:
            outputs_BK = torch.cat([torch.zeros_like(outputs_BK), outputs_BK], dim=1)
        return outputs_BK[:, _locate_labels(self.labels, outputs_BK.shape[1])]

    def save(self, model: nn.Module, options: ExportOptions, folder: Path) -> tuple[str, str]:
        """Write the state dict of the script's model."""
        save_model(model, str(folder / WEIGHTS_FILE))
        return "pytorch", (
            f"`{WEIGHTS_FILE}` is the state dict of the script's `{self.options.factory}`. Load it with "
            "`safetensors.torch.load_model`. Its inputs and outputs are those that it has in the script."
        )


class ScriptTable(_ScriptClassifier):
    """A script's classifier that takes the task's input columns as they are, in their order."""

    options_type = ScriptOptions

    def parse(self, fields: Fields) -> tuple[list[float], int]:
        """Return the numbers of a record that lacks none, and its label's index."""
        return _parse_numbers(fields, self.data.inputs), self.parse_label(fields)


class ScriptImages(_ScriptClassifier, ImageClassification):
    """A script's classifier of images, which may normalize each channel."""

    options_type = ScriptImageOptions  # type: ignore[assignment] # a subclass of the inherited one

    def forward(self, model: nn.Module, inputs: Tensor) -> Tensor:
        """Return the logits, after normalizing the pixels as the script does."""
        mean_C11, std_C11 = (
            inputs.new_tensor(each).view(-1, 1, 1) for each in (self.options.mean, self.options.std)
        )
        return super().forward(model, (inputs - mean_C11) / std_C11)


def guess_reading_kind(file: RowFile) -> str:
    """Return the built-in kind that reads a file's records for a script without a base model."""
    return _IMAGES if Header(file).find(IMAGE_COLUMNS) else _TABLE


def select_readable(kind: AnyKind, records: Sequence[Record]) -> list[Record]:
    """Return the records of a built-in kind that its script's kind will accept too.

    Raises:
        InvalidInputError: No record has only numbers.
    """
    if kind.data.kind != _TABLE:
        return list(records)
    readable, reason = [], ""
    for record in records:
        try:
            _parse_numbers(record.fields or {}, kind.data.columns[:-1])
            readable.append(record)
        except InvalidRecordError as error:
            reason = str(error)
    if not readable:
        raise InvalidInputError(f"voters can give the script's model only numbers ({reason}). {_OWN_KIND}")
    return readable


def adopt_model(
    kind: AnyKind, records: Sequence[Record], model: ScriptModel, inputs: Sequence[NDArray[Any]]
) -> DraftSettings:
    """Return the `data` keys that replace a built-in kind's model with a script's.

    Args:
        kind: One of `SCRIPT_KINDS`.
        records: Those that the script got.
        model: What it trained.
        inputs: Some examples as they reached that model.

    Raises:
        InvalidInputError: Voters could not build that model, or give it the same inputs.
    """
    data = kind.data
    assert isinstance(data, ModuleData)
    if not inputs:
        raise InvalidInputError(f"the script called no PyTorch model with a tensor. {_OWN_KIND}")
    if model.factory is None:
        raise InvalidInputError(
            "voters cannot build the script's model: create it in a class or a function at the top of a "
            f"module, whose arguments are numbers or texts. {_OWN_KIND}"
        )
    options = model.model_dump(include=set(ScriptOptions.model_fields), exclude_defaults=True)
    if data.kind == _IMAGES:
        options |= data.options | _fit_normalization(
            [each.inputs for each in kind.encode(records).examples], inputs
        )
    else:
        rows_NK = np.array([_parse_numbers(each.fields or {}, data.inputs) for each in records])
        if not all(_is_among(each, rows_NK) for each in inputs):
            raise InvalidInputError(
                f"the script's model does not get the task's {len(data.inputs)} input columns as they are, "
                "so voters cannot score it. Let the script read {records}, name its inputs in order with "
                f"--column inputs=A,B, and move any scaling into the model, as constants. {_OWN_KIND}"
            )
    return {"kind": SCRIPT_KINDS[data.kind], "options": options}


def _parse_numbers(fields: Mapping[str, Any], columns: Sequence[str]) -> list[float]:
    numbers = [parse_number(name, fields[name]) for name in columns]
    if missing := [name for name, number in zip(columns, numbers, strict=True) if math.isnan(number)]:
        raise InvalidRecordError(missing[0], "missing")
    return numbers


def _is_among(row_K: NDArray[Any], rows_NK: NDArray[Any]) -> bool:
    return row_K.shape == rows_NK.shape[1:] and bool(np.isclose(row_K, rows_NK, _TOLERANCE).all(axis=1).any())


def _fit_normalization(
    images: Sequence[NDArray[Any]], inputs: Sequence[NDArray[Any]]
) -> dict[str, list[float]]:
    """Find the image from which each input was made, and the mean and std that turn one into the other."""
    if inputs[0].shape != images[0].shape:
        raise InvalidInputError(
            f"the script's model gets inputs of the shape {inputs[0].shape}, but the task's images have "
            f"{images[0].shape}; pass --option image_size=N or --option channels=N. {_OWN_KIND}"
        )
    pixels_NCP, seen_MCP = (
        np.array(each, np.float64).reshape(len(each), len(images[0]), -1)
        for each in (images, [each for each in inputs if each.shape == images[0].shape][:_COMPARED_IMAGES])
    )
    correlations_MN = np.einsum("mcp,ncp->mn", _standardize(seen_MCP), _standardize(pixels_NCP))
    sources_MCP = pixels_NCP[correlations_MN.argmax(axis=1)]
    std_C1 = (sources_MCP.std(axis=(0, 2)) / (seen_MCP.std(axis=(0, 2)) + _EPSILON))[:, None]
    mean_C1 = (sources_MCP - std_C1 * seen_MCP).mean(axis=(0, 2))[:, None]
    if not (std_C1.all() and np.allclose(seen_MCP * std_C1 + mean_C1, sources_MCP, atol=_TOLERANCE)):
        raise InvalidInputError(
            "the script's model does not get the task's images, apart from normalization, so voters cannot "
            "score it. Let the script read {records}. If it augments them, let it also evaluate on {valid} "
            f"without augmentation. {_OWN_KIND}"
        )
    return {
        "mean": [round(each, 4) + 0.0 for each in mean_C1[:, 0].tolist()],
        "std": [float(f"{each:.4g}") for each in std_C1[:, 0]],
    }


def _standardize(pixels_BCP: NDArray[np.float64]) -> NDArray[np.float64]:
    centered_BCP = pixels_BCP - pixels_BCP.mean(axis=2, keepdims=True)
    return np.asarray(centered_BCP / (centered_BCP.std(axis=2, keepdims=True) + _EPSILON))


def are_class_numbers(labels: Sequence[str]) -> bool:
    """Return whether the labels themselves say which output of a script's model belongs to each."""
    return all(re.fullmatch("-?[0-9]+", each) for each in labels)


def _locate_labels(labels: Sequence[str], outputs: int) -> list[int]:
    """Return each label's output: the number that it is, or else its place among the labels."""
    numbers = list(map(int, labels)) if are_class_numbers(labels) else []
    if numbers and min(numbers) >= 0 and max(numbers) < outputs:
        return numbers
    if outputs != len(labels):
        raise InvalidInputError(
            f"the script's model has {outputs} outputs, but there are {len(labels)} labels"
        )
    return [sorted(numbers).index(each) for each in numbers] or list(range(outputs))
