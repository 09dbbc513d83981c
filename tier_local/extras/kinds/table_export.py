"""The export of a model of a table: ONNX inputs for its raw columns, and a linear model's coefficients.

Shapes: O outcomes, W the weights of one column.
"""

import math
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from collegium.common.system.files import atomic_write
from contracts.task.dictionary import Column, Constraints
from contracts.task.tags import MAX_Z_SCORE
from tier_local.learning.data.cells import (
    MAX_MAGNITUDE,
    MISSING_CATEGORIES,
    NULL_CELLS,
    format_csv,
    normalize_label,
    parse_category,
)
from tier_local.learning.data.dictionary import CellReader
from tier_local.learning.data.records import InvalidRecordError, normalize_accents
from tier_local.learning.kinds.features import Scale
from tier_local.learning.kinds.model_card import escape_markdown

COEFFICIENTS_FILE = "coefficients.csv"
_INVALID = np.float32(math.inf)
"""Stands for an invalid value in the model's matrix, as NaN does for a missing one."""
_NULLS = ("None", *NULL_CELLS)
"""ONNX Runtime turns Python's None into text, so unlike in a file, the text counts as missing."""
_COEFFICIENTS_USAGE = f"""`{COEFFICIENTS_FILE}` has the same model in raw units. For each `outcome`, add up:

* the `intercept`;
* each `number`'s coefficient times the patient's value, clipped to `minimum` and `maximum`;
* the coefficient of the patient's `category`, or of `other`, which is 0 for the `reference`;
* for each missing value, the coefficient of `missing`, and take `reference` as the value.

The model cannot judge a patient with a number outside `valid_from` and `valid_to`, or with a category that
has no coefficient.

"""


@dataclass(frozen=True)
class TableInput:
    """An input column: a number with a `scale`, or one of `categories`. `column` is its dictionary entry."""

    name: str
    scale: Scale | None
    categories: Sequence[str]
    column: Column | None

    @property
    def allows_other(self) -> bool:
        """Whether unlisted categories have an input of their own, instead of being invalid."""
        return self.column is None or self.column.allow_other or not self.column.categories

    def list_probes(self, *, are_valid: bool = True) -> list[Any]:
        """Return the valid or the invalid cells that take every way through `name_inputs`, typical first."""
        return [cell for cell in self._list_cells() if self._accepts(cell) == are_valid]

    @cached_property
    def _reader(self) -> CellReader | None:
        return CellReader(self.name, self.column) if self.column else None

    def _accepts(self, cell: Any) -> bool:
        try:
            if self._reader:
                self._reader.read(cell)
        except InvalidRecordError:
            return False
        return True

    def _list_cells(self) -> list[Any]:
        column = self.column or Column(type="number")
        if self.scale is None:
            texts = [*self.categories, *column.missing_values]
            return [
                *texts,
                *(f" {each.swapcase()} " for each in texts if each.isascii()),
                "",
                "NA",
                "(unlisted)",
            ]
        numbers = [self.scale.mean + z * self.scale.std for z in (0, 1, -1, 0.37)]
        ends = [end for end in (column.constraints.minimum, column.constraints.maximum) if end is not None]
        whole = list(map(round, numbers)) if column.type == "integer" else []
        beside = (end + step for end in ends for step in (-1, 0, 1) if abs(end) < 1e15)
        return [*whole, *numbers, *beside, *column.missing_numbers, None]

    def to_array(self, cells: Sequence[Any]) -> NDArray[Any]:
        """Return cells as the ONNX file takes them."""
        return np.array(cells, object if self.scale is None else np.float64)


@dataclass(frozen=True, eq=False)
class LinearPredictor:
    """The meaning of a linear model's weighted sum.

    Attributes:
        outcomes: The name of each sum.
        contrasts: Turns the last layer's outputs into the sums, `(O, outputs)`.
        constants: What is added to them, by time; under None if there are no times.
        ratio: The name of a coefficient's exponential, if it has a meaning.
        description: How a sum becomes a prediction, in Markdown.
    """

    outcomes: Sequence[str]
    contrasts: NDArray[np.float64]
    constants: Mapping[float | None, float]
    ratio: str | None
    description: str


def build_invalid_feed(inputs: Sequence[TableInput]) -> dict[str, NDArray[Any]]:
    """Return an ONNX file's inputs for rows that each have one invalid value."""
    invalid = [(each.name, cell) for each in inputs for cell in each.list_probes(are_valid=False)]
    invalid += [(each.name, math.inf) for each in inputs if each.scale][:1]
    feed = {}
    for each in inputs:
        typical = each.list_probes()[0]
        feed[each.name] = each.to_array([cell if name == each.name else typical for name, cell in invalid])
    return feed


def name_inputs(file: Path, inputs: Sequence[TableInput]) -> None:
    """Replace an ONNX file's matrix of numbers and category indices by one raw input for each column.

    A row with an invalid value gets NaN. Unlike a second output, no caller can overlook that.
    """
    import onnx

    # Inputs share their namespace with all other values of the graph.
    names, prefix = {each.name for each in inputs}, "model/"
    while any(name.startswith(prefix) for name in names):
        prefix += "/"
    model = onnx.load(file)
    output = model.graph.output[0].name
    model = onnx.compose.add_prefix(model, prefix)
    graph, builder = model.graph, _GraphBuilder(f"{prefix}raw/")
    matrix = graph.input.pop().name
    for each in inputs:
        element = onnx.TensorProto.STRING if each.scale is None else onnx.TensorProto.DOUBLE
        graph.input.append(onnx.helper.make_tensor_value_info(each.name, element, ["batch"]))
    columns = [builder.add("Unsqueeze", builder.encode(each), np.array([1], np.int64)) for each in inputs]
    builder.nodes += [onnx.helper.make_node("Concat", columns, [matrix], axis=1), *graph.node]
    flags = builder.add("CastLike", builder.add("IsInf", matrix), _INVALID)
    has_columns = len(graph.output[0].type.tensor_type.shape.dim) > 1
    counts = builder.add("ReduceSum", flags, np.array([1], np.int64), keepdims=int(has_columns))
    is_invalid = builder.add("Greater", counts, np.float32(0))
    result = builder.add("Where", is_invalid, np.float32(math.nan), graph.output[0].name)
    if output not in names:
        builder.nodes.append(onnx.helper.make_node("Identity", [result], [output]))
    graph.output[0].name = result if output in names else output
    graph.ClearField("node")
    graph.node.extend(builder.nodes)
    graph.initializer.extend(builder.constants)
    atomic_write(file, model.SerializeToString())


def describe_inputs(inputs: Sequence[TableInput]) -> tuple[str, str]:
    """Return the model card's list of the inputs, and Python source for a feed of one typical row."""
    lines = [
        "The model has one input for each column, with one raw value per row: numbers as float64 with NaN if "
        "missing, and categories as strings, which are empty if missing. **The model cannot judge a row with "
        "a value that this list does not allow, and returns NaN for it.**\n"
    ]
    feed = ""
    for each in inputs:
        meaning = str(each.column or "number")
        if each.scale is None:
            # The dictionary's own text shortens long lists.
            meaning = ", ".join([*map(repr, each.categories), *["any other"] * each.allows_other])
            if each.column and each.column.missing_values:
                meaning += f"; missing if {', '.join(map(repr, each.column.missing_values))}"
        lines.append(escape_markdown(f"* {each.name}: {meaning}"))
        dtype = "np.float64" if each.scale else "object"
        feed += f"    {each.name!r}: np.array([{each.list_probes()[0]!r}], dtype={dtype}),\n"
    # The task's author chose the names, which must not end the card's code block.
    return "\n".join(lines), "{\n" + feed.replace("`", r"\x60") + "}"


def compute_coefficients(
    inputs: Sequence[TableInput],
    weights: Sequence[NDArray[np.float64]],
    bias: NDArray[np.float64],
    predictor: LinearPredictor,
) -> list[dict[str, Any]]:
    """Return a linear model's coefficients in raw units, one row for each term.

    Args:
        inputs: The columns.
        weights: For each column, `(outputs, W)`: the weight of being missing, and then that of its z-score,
            or those of its categories and of any other.
        bias: The layer's bias, `(outputs,)`.
        predictor: The meaning of its outputs.
    """
    ratio = [predictor.ratio] if predictor.ratio else []
    header = ["outcome", "column", "term", "category", "reference", "unit", "coefficient", *ratio]
    rows = []
    for outcome, contrast in zip(predictor.outcomes, predictor.contrasts, strict=True):
        blank, intercept, terms = dict.fromkeys(header, "") | {"outcome": outcome}, contrast @ bias, []
        for each, own in zip(inputs, weights, strict=True):
            missing, *present = (contrast @ own).tolist()
            intercept += -present[0] * each.scale.mean / each.scale.std if each.scale else present[0]
            for term in _list_terms(each, missing, present):
                with np.errstate(over="ignore"):
                    ratios = dict.fromkeys(ratio, np.exp(term["coefficient"]))
                terms.append(blank | {"column": each.name} | term | ratios)
        for time, constant in predictor.constants.items():
            when = {} if time is None else {"time": time}
            rows.append(blank | {"term": "intercept", "coefficient": intercept + constant} | when)
        rows += terms
    return rows


def save_coefficients(rows: Sequence[dict[str, Any]], predictor: LinearPredictor, folder: Path) -> str:
    """Write the rows of `compute_coefficients`, and return the model card's instructions for them."""
    atomic_write(folder / COEFFICIENTS_FILE, format_csv(rows).encode())
    return _COEFFICIENTS_USAGE + predictor.description


def _list_terms(source: TableInput, missing: float, present: Sequence[float]) -> Iterator[dict[str, Any]]:
    if scale := source.scale:
        valid = source.column.constraints if source.column else Constraints()
        ends = {"valid_from": valid.minimum, "valid_to": valid.maximum}
        yield {
            "term": "number",
            "unit": (source.column and source.column.unit) or "",
            "coefficient": present[0] / scale.std,
            "minimum": scale.mean - MAX_Z_SCORE * scale.std,
            "maximum": scale.mean + MAX_Z_SCORE * scale.std,
            **{name: end for name, end in ends.items() if end is not None},
        }
        yield {"term": "missing", "reference": scale.mean, "coefficient": missing}
        return
    terms = [("category", *each) for each in zip(source.categories, present[:-1], strict=True)]
    terms += [("other", "", present[-1])] if source.allows_other else []
    for term, category, weight in [*terms, ("missing", "", missing)]:
        yield {
            "term": term,
            "category": category,
            "reference": source.categories[0],
            "coefficient": weight - present[0],
        }


class _GraphBuilder:
    """Collects ONNX nodes that read a column as `CellReader` and the kind's `parse` do."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self.nodes: list[Any] = []
        self.constants: list[Any] = []

    def add(self, operator: str, *operands: str | np.generic | NDArray[Any], **attributes: Any) -> str:
        """Add a node on named values and constants, and return the name of its result."""
        import onnx

        result = f"{self._prefix}{len(self.nodes)}"
        names = [each if isinstance(each, str) else f"{result}/{at}" for at, each in enumerate(operands)]
        for name, operand in zip(names, operands, strict=True):
            if not isinstance(operand, str):
                self.constants.append(onnx.numpy_helper.from_array(np.asarray(operand), name))
        self.nodes.append(onnx.helper.make_node(operator, names, [result], **attributes))
        return result

    def encode(self, source: TableInput) -> str:
        """Add the nodes that give a column's float32 number or category index, or else NaN or `_INVALID`."""
        name, missing = source.name, np.float32(math.nan)
        value: Any = np.float32(len(source.categories)) if source.allows_other else _INVALID
        if source.scale is None:
            for pattern, index in _list_patterns(source):
                matches = self.add("RegexFullMatch", name, pattern=rf"[\s\pZ]*(?:{pattern})[\s\pZ]*")
                value = self.add("Where", matches, np.float32(index), value)
            return str(value)
        column, value = source.column or Column(type="number"), self.add("CastLike", name, missing)
        tests = [
            ("Greater", self.add("Abs", name), MAX_MAGNITUDE, _INVALID),
            ("Less", name, column.constraints.minimum, _INVALID),
            ("Greater", name, column.constraints.maximum, _INVALID),
        ]
        if column.type == "integer":
            tests.append(("Greater", self.add("Sub", name, self.add("Floor", name)), 0, _INVALID))
        tests += [("Equal", name, code, missing) for code in column.missing_numbers]
        for operator, operand, number, result in tests:
            if number is not None:
                value = self.add("Where", self.add(operator, operand, np.float64(number)), result, value)
        return str(value)


def _list_patterns(source: TableInput) -> Iterator[tuple[str, float]]:
    """Yield regular expressions, each with the index of a category. The last that matches decides."""

    def escape(*texts: str) -> str:
        return "|".join(map(re.escape, texts))

    def allow_float(text: str, listed: Sequence[str]) -> str:
        is_alias = parse_category("", f"{text}.0", listed) == text
        return escape(text) + r"(?:\.0)?" * is_alias

    column = source.column or Column(type="string")
    spellings = Counter(map(normalize_label, column.categories))
    yield escape(*_NULLS), math.nan
    for index, category in enumerate(source.categories):
        is_unique = spellings[normalize_label(category)] == 1
        loose = f"(?i)[ .]*{allow_float(category.strip(' .'), source.categories)}[ .]*"
        pattern = loose if is_unique else allow_float(category, source.categories)
        for form in dict.fromkeys(normalize_accents(pattern, each) for each in ("NFC", "NFD")):
            yield form, index
    missing = "|".join(allow_float(each, column.missing_values) for each in column.missing_values)
    yield f"{escape(*MISSING_CATEGORIES)}|(?i:{missing})", math.nan
