"""An experiment's results as Markdown tables, JSON and a plot."""

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from pydantic_core import to_jsonable_python

from tier_local.evaluation.results import Interval

FEDERATED, CENTRAL, UNTRAINED = "federated", "central", "untrained"
_COLORS = {FEDERATED: "#0072b2", CENTRAL: "#009e73", UNTRAINED: "#777777"}
_ALONE_COLOR = "#d55e00"
_MAX_COLUMNS = 2


@dataclass(frozen=True)
class Comparison:
    """One metric of several models on one test set, with 95% bootstrap intervals.

    Attributes:
        title: Names the test set and the metric.
        examples: The size of the test set.
        scores: The metric by model.
        differences: Each other model's metric minus the federated one's, on the same resamples.
        majority_baseline: If the metric is accuracy, that of always predicting the most frequent label.
    """

    title: str
    examples: int
    scores: Mapping[str, Interval]
    differences: Mapping[str, Interval]
    majority_baseline: float | None = None

    def to_markdown(self) -> str:
        """Render the comparison as a table."""
        lines = [f"| Model | {self.title}, n = {self.examples:,} | Minus federated |", "|---|---|---|"]
        for name, score in self.scores.items():
            difference = _format(self.differences[name], "+") if name in self.differences else ""
            lines.append(f"| {name} | {_format(score)} | {difference} |")
        if self.majority_baseline is not None:
            lines.append(f"| majority class | {self.majority_baseline:.3f} | |")
        return "\n".join(lines)

    def plot(self, axes: Axes) -> None:
        """Draw each model's score and interval."""
        for row, (name, score) in enumerate(self.scores.items()):
            color = next((color for each, color in _COLORS.items() if name.startswith(each)), _ALONE_COLOR)
            axes.plot(score.value, row, "o", color=color)
            if score.low is not None and score.high is not None:
                axes.hlines(row, score.low, score.high, color=color)
        if self.majority_baseline is not None:
            axes.axvline(self.majority_baseline, color="black", linestyle="--", linewidth=1)
        dashed = "" if self.majority_baseline is None else "; dashed: majority class"
        axes.set(title=self.title, xlabel=f"95% intervals, n = {self.examples:,}{dashed}")
        axes.set_yticks(range(len(self.scores)), list(self.scores))
        axes.set_ylim(len(self.scores) - 0.5, -0.5)
        axes.grid(axis="x", alpha=0.3)
        axes.spines[["top", "right"]].set_visible(False)


Result = Comparison | Mapping[str, float]
"""A comparison of models, or other measurements by name."""


def write_results(results: Sequence[Result], folder: Path) -> None:
    """Write `results.md`, `.json` and `.png` to a folder. The first result must be a comparison."""
    markdown = "\n\n".join(map(to_markdown, results))
    (folder / "results.md").write_text(markdown + "\n")
    (folder / "results.json").write_text(json.dumps(to_jsonable_python(results), indent=2) + "\n")
    comparisons = [each for each in results if isinstance(each, Comparison)]
    rows, columns = math.ceil(len(comparisons) / _MAX_COLUMNS), min(len(comparisons), _MAX_COLUMNS)
    height = 1.2 + 0.28 * max(len(each.scores) for each in comparisons)
    figure = Figure(figsize=(6 * columns, height * rows), layout="constrained")
    for number, comparison in enumerate(comparisons, 1):
        comparison.plot(figure.add_subplot(rows, columns, number))
    figure.savefig(folder / "results.png", dpi=100)


def to_markdown(result: Result) -> str:
    """Render a result as a table."""
    if isinstance(result, Comparison):
        return result.to_markdown()
    rows = (f"| {name} | {round(value, 2):,g} |" for name, value in result.items())
    return "\n".join(["| Measurement | Value |", "|---|---|", *rows])


def _format(interval: Interval, sign: str = "") -> str:
    value = f"{interval.value:{sign}.3f}"
    return (
        value if interval.low is None else f"{value} ({interval.low:{sign}.3f} to {interval.high:{sign}.3f})"
    )
