"""The export of a model of a table: ONNX inputs for its raw columns, and a linear model's coefficients.

Shapes: O outcomes, W the weights of one column.
"""

import math
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from collegium.common.system.files import atomic_write
from contracts.task.dictionary import Column
from contracts.task.tags import MAX_Z_SCORE
from tier_local.learning.data.cells import (
    MISSING_CATEGORIES,
    NULL_CELLS,
    format_csv,
    normalize_label,
    parse_category,
)
from tier_local.learning.kinds.features import Scale
from tier_local.learning.kinds.model_card import escape_markdown

COEFFICIENTS_FILE = "coefficients.csv"
_NULLS = ("None", *NULL_CELLS)
"""ONNX Runtime turns Python's None into text, so unlike in a file, the text counts as missing."""
_COEFFICIENTS_USAGE = f"""`{COEFFICIENTS_FILE}` has the same model in raw units. For each `outcome`, add up:

* the `intercept`;
* each `number`'s coefficient times the patient's value, clipped to `minimum` and `maximum`;
* the coefficient of the patient's `category`, or of `other`, which is 0 for the `reference`;
* for each value that counts as missing, the coefficient of `missing`, and take `reference` as the value.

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
        """Whether unlisted categories have an input of their own, instead of counting as missing."""
        return self.column is None or self.column.allow_other or not self.column.categories

    def list_probes(self) -> list[Any]:
        """Return cells that take every way through `name_inputs`, a typical one first."""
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


def name_inputs(file: Path, inputs: Sequence[TableInput]) -> None:
    """Replace an ONNX file's matrix of numbers and category indices by one raw input for each column."""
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
    nodes = [*builder.nodes, onnx.helper.make_node("Concat", columns, [matrix], axis=1), *graph.node]
    if output not in names:
        nodes.append(onnx.helper.make_node("Identity", [graph.output[0].name], [output]))
        graph.output[0].name = output
    graph.ClearField("node")
    graph.node.extend(nodes)
    graph.initializer.extend(builder.constants)
    atomic_write(file, model.SerializeToString())


def describe_inputs(inputs: Sequence[TableInput]) -> tuple[str, str]:
    """Return the model card's list of the inputs, and Python source for a feed of one typical row."""
    lines = [
        "The model has one input for each column, with one raw value per row: numbers as float64 with NaN if "
        "missing, and categories as strings, which are empty if missing. **A value that this list does not "
        "allow counts as missing.**\n"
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
        yield {
            "term": "number",
            "unit": (source.column and source.column.unit) or "",
            "coefficient": present[0] / scale.std,
            "minimum": scale.mean - MAX_Z_SCORE * scale.std,
            "maximum": scale.mean + MAX_Z_SCORE * scale.std,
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
        """Add the nodes that give a column's float32 number or category index, and NaN if it is missing."""
        name, missing = source.name, np.float32(math.nan)
        value: Any = np.float32(len(source.categories)) if source.allows_other else missing
        if source.scale is None:
            for pattern, index in _list_patterns(source):
                matches = self.add("RegexFullMatch", name, pattern=rf"[\s\pZ]*(?:{pattern})[\s\pZ]*")
                value = self.add("Where", matches, np.float32(index), value)
            return str(value)
        column, value = source.column or Column(type="number"), self.add("CastLike", name, missing)
        tests = [("Less", column.constraints.minimum), ("Greater", column.constraints.maximum)]
        for operator, number in tests + [("Equal", code) for code in column.missing_numbers]:
            if number is not None:
                value = self.add("Where", self.add(operator, name, np.float64(number)), missing, value)
        if column.type == "integer":
            value = self.add("Where", self.add("Equal", name, self.add("Round", name)), value, missing)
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
        yield loose if is_unique else allow_float(category, source.categories), index
    missing = "|".join(allow_float(each, column.missing_values) for each in column.missing_values)
    yield f"{escape(*MISSING_CATEGORIES)}|(?i:{missing})", math.nan
