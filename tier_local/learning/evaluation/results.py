"""The result of an evaluation, as data, text, Markdown, HTML and a plot."""

import math
from base64 import b64encode
from collections.abc import Collection, Iterator, Sequence
from html import escape
from pathlib import Path
from typing import TYPE_CHECKING, Self

from pydantic import BaseModel, ConfigDict, field_validator

from contracts.digests import Digest
from contracts.sanitize import sanitize_text
from contracts.verdict import TrivialVerdict
from tier_local.common.errors import InvalidInputError

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from tier_local.learning.evaluation.figures import ResultFigure

BASE, FEDERATED, CENTRAL = "base", "federated", "central"
"""The names of the untrained model, the consortium's model, and the one trained on all records pooled."""
ALONE, SHARED, PERSONALIZED = "alone", "shared", "personalized"
"""At a hospital: the model from its own records, the consortium's, and that one fine-tuned on its records."""
ROUND_PREFIX = "round "
"""With a number, names the model after a round that was not the last."""
COMPARISON_FILE = "comparison.json"
LOSS = "loss_nats"

_COLORS = {
    BASE: "#777777",
    FEDERATED: "#0072b2",
    SHARED: "#0072b2",
    CENTRAL: "#009e73",
    PERSONALIZED: "#cc79a7",
}
_OTHER_COLOR = "#d55e00"
_MAX_PLOT_COLUMNS = 3


class _Result(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class Interval(_Result):
    """An estimate with its 95% confidence interval. The bounds are None if the data is too sparse."""

    value: float
    low: float | None
    high: float | None

    @field_validator("value", mode="before")
    @classmethod
    def _parse_undefined(cls, value: object) -> object:
        """JSON has null for a metric that is undefined, such as the AUROC of one label."""
        # Always the same object, so that equal results compare equal.
        return math.nan if value is None or (isinstance(value, float) and math.isnan(value)) else value

    def __format__(self, spec: str) -> str:
        if math.isnan(self.value):
            return "-"
        if self.low is None or self.high is None:
            return format(self.value, spec)
        return f"{self.value:{spec}} [{self.low:{spec}}, {self.high:{spec}}]"


class MetricResult(Interval):
    """One model's value of a metric.

    Attributes:
        records: The records that the metric covers.
        difference: This value minus the reference model's, on the same resamples. None for that model.
    """

    records: int
    difference: Interval | None


class CompletionSample(_Result):
    """A prompt, its reference completion, and each model's completion."""

    prompt: str
    reference: str
    completions: dict[str, str]


class StratumCount(_Result):
    """The number of records with a label, and how many of them a model classifies correctly."""

    name: str
    records: int
    correct: int


class TrivialAnswer(_Result):
    """The best answer that ignores the patient, on the same records as the models.

    Attributes:
        name: Its name in tables and plots, such as `constant`. It is `base` if only a loss is known.
        description: What it answers.
        metrics: Its value of each metric that has a better and a worse direction.
        metric: The one by which the models are judged.
        verdicts: By trained model: `better` if its whole interval is, `not clearly better`, or `no better`.
    """

    name: str
    description: str
    metrics: dict[str, float]
    metric: str
    verdicts: dict[str, TrivialVerdict]

    def describe(self, models: Sequence[str]) -> str:
        """Return a sentence on models that have the same verdict."""
        subject = f"{', '.join(models)} {'are' if models[1:] else 'is'} {self.verdicts[models[0]]}"
        return f"{subject} than {self.description}, whose {self.metric} is {self.metrics[self.metric]:.3f}"

    def list_warnings(self, models: Collection[str]) -> Iterator[str]:
        """Yield sentences on those of the models that are not shown to be better."""
        for verdict in ("no better", "not clearly better"):
            if names := [name for name in models if self.verdicts.get(name) == verdict]:
                yield self.describe(names)


class Evaluation(_Result):
    """Several models' metrics on one test set. It prints as a table; a notebook also shows its plot.

    Attributes:
        task_digest: The digest of the task's spec.
        records: The records that were evaluated.
        patients: Their patients; None if the data names none.
        too_long: Records left out because they exceed the model's length limit.
        rejected: Why other rows of the data were left out, and how many.
        labels: The labels of a classification task.
        majority_baseline: In a classification task, the accuracy of always giving the most frequent label.
        prevalence: With two labels, the share of the records that have the second.
        calibrations: How a model's risks were changed, if they were recalibrated or replaced.
        reference: The model from which differences are measured.
        models: By model and then by metric: `value`, `low`, `high`, and `difference` with the same three.
        trivial: The best constant answer, and whether each model beats it. None in results before 0.4.0.
        strata: In a classification task, each model's correct predictions by label.
        samples: Some records with each model's completion, if requested.
        adapter_digests: The digest of each model's file.
        relaxed_rules: The default rules that did not apply in training.
        notes: Anything else that limits the comparison.
    """

    task_digest: Digest
    records: int
    patients: int | None
    too_long: int
    rejected: tuple[str, ...] = ()
    labels: tuple[str, ...]
    majority_baseline: float | None
    prevalence: float | None = None
    calibrations: dict[str, str] = {}
    reference: str
    models: dict[str, dict[str, MetricResult]]
    trivial: TrivialAnswer | None = None
    strata: dict[str, tuple[StratumCount, ...]]
    samples: tuple[CompletionSample, ...]
    adapter_digests: dict[str, Digest] = {}
    relaxed_rules: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()

    @property
    def metrics(self) -> list[str]:
        """The names of the metrics."""
        return list(self.models[self.reference])

    def select(self, *metrics: str) -> Self:
        """Return a copy with only these metrics. Raises `InvalidInputError` for an unknown one."""
        if not metrics or not set(metrics) <= set(self.metrics):
            raise InvalidInputError(f"choose among the metrics {', '.join(self.metrics)}")
        models = {name: {metric: each[metric] for metric in metrics} for name, each in self.models.items()}
        return self.model_copy(update={"models": models})

    def to_markdown(self) -> str:
        """Return the table and its notes as Markdown."""
        header, *rows = ("| " + " | ".join(row) + " |" for row in self._list_rows())
        return "\n".join([header, "|---" * 4 + "|", *rows, "", *(f"* {note}" for note in self._list_notes())])

    def plot(self, file: str | Path | None = None) -> "ResultFigure":
        """Return a Matplotlib figure with one panel per metric, and save it if `file` is given."""
        from tier_local.learning.evaluation.figures import ResultFigure

        rows = math.ceil(len(self.metrics) / _MAX_PLOT_COLUMNS)
        columns = math.ceil(len(self.metrics) / rows)
        size = (2.5 + 3 * columns, rows * (0.8 + 0.3 * len(self.models)))
        figure = ResultFigure(size, self._list_notes())
        for index, metric in enumerate(self.metrics):
            axes = figure.add_subplot(rows, columns, index + 1)
            self.draw(axes, metric)
            axes.tick_params(labelleft=index % columns == 0)
        return figure.finish(file)

    def plot_rounds(self, file: str | Path | None = None) -> "ResultFigure":
        """Return a Matplotlib figure of the first metric after each round, and save it if `file` is given."""
        from tier_local.learning.evaluation.figures import ResultFigure, style_axes

        metric = self.metrics[0]
        results = {name: each[metric] for name, each in self.models.items()}
        curve = {
            name: each
            for name, each in results.items()
            if name in (BASE, FEDERATED) or name.startswith(ROUND_PREFIX)
        }
        note = f"{self.records} records that no hospital trained on; bars are 95% confidence intervals"
        figure = ResultFigure((7, 4.2), [*self._list_warnings(), *self.notes, note])
        axes = figure.add_subplot(xmargin=0.12, ymargin=0.1)
        axes.plot(list(curve), [each.value for each in curve.values()], "o-", label=FEDERATED)
        for position, each in enumerate(curve.values()):
            axes.annotate(f"{each.value:.3f}", (position, each.value), (6, -12), textcoords="offset points")
            if each.low is not None and each.high is not None:
                axes.vlines(position, each.low, each.high, alpha=0.6)
        baselines = {name: each.value for name, each in results.items() if name not in curve}
        for number, (name, value) in enumerate(baselines.items(), 1):
            axes.axhline(value, color=f"C{number}", linestyle="--", label=f"{name} ({value:.3f})")
        if guide := self._find_guide(metric):
            axes.axhline(guide[1], color="black", linestyle=":", label=f"{guide[0]} ({guide[1]:.3f})")
        if baselines or guide:
            axes.legend(frameon=False)
        style_axes(axes, f"Test {metric} after each round")
        return figure.finish(file)

    def draw(self, axes: "Axes", metric: str, title: str | None = None) -> None:
        """Draw each model's value and interval of one metric into Matplotlib axes."""
        from tier_local.learning.evaluation.figures import style_axes

        for row, (name, results) in enumerate(self.select(metric).models.items()):
            result, color = results[metric], _COLORS.get(name, _OTHER_COLOR)
            axes.plot(result.value, row, "o", color=color)
            if result.low is not None and result.high is not None:
                axes.hlines(row, result.low, result.high, color=color)
        if guide := self._find_guide(metric):
            axes.axvline(guide[1], color="black", linestyle="--", linewidth=1)
            axes.set_xlabel(f"dashed: {guide[0]}", fontsize="small")
        style_axes(axes, title or metric)
        axes.set_yticks(range(len(self.models)), list(self.models), parse_math=False)
        axes.set_ylim(len(self.models) - 0.5, -0.5)
        axes.locator_params(axis="x", nbins=5)

    def __str__(self) -> str:
        rows = list(self._list_rows())
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
        # Other parties trained the model and chose the labels, so both could hold terminal escapes.
        return sanitize_text("\n".join([*lines, "", *self._list_notes(), *self._list_samples()]))

    __repr__ = __str__

    def _repr_html_(self) -> str:
        rows: list[str] = []
        for row in self._list_rows():
            tag = "td" if rows and row[1] != self.reference else "th"
            cells = (f'<{tag} style="text-align:left">{escape(cell)}</{tag}>' for cell in row)
            rows.append(f"<tr>{''.join(cells)}</tr>")
        notes = "<br>".join(map(escape, [*self._list_notes(), *self._list_samples()]))
        image = b64encode(self.plot().render()).decode()
        plot = f'<img alt="Plot of the table" src="data:image/png;base64,{image}">'
        return (
            f"<table><thead>{rows[0]}</thead><tbody>{''.join(rows[1:])}</tbody></table><p>{notes}</p>{plot}"
        )

    def _find_guide(self, metric: str) -> tuple[str, float] | None:
        """Return the name and the value of what a metric is read against."""
        if self.trivial and metric in self.trivial.metrics:
            return self.trivial.name, self.trivial.metrics[metric]
        if metric == "accuracy" and self.majority_baseline is not None:
            return "majority baseline", self.majority_baseline
        if metric == "brier" and self.prevalence is not None:
            return f"baseline of the prevalence ({self.prevalence:.1%})", self.prevalence * (
                1 - self.prevalence
            )
        return ("ideal", 1.0) if metric in ("oe_ratio", "calibration_slope") else None

    def _list_rows(self) -> Iterator[tuple[str, str, str, str]]:
        yield "metric", "model", "value", f"minus {self.reference}"
        for metric in self.metrics:
            for row, (name, results) in enumerate(self.models.items()):
                result = results[metric]
                difference = "" if result.difference is None else f"{result.difference:+.3f}"
                yield "" if row else metric, name, f"{result:.3f}", difference
            if (trivial := self.trivial) and metric in trivial.metrics and trivial.name != BASE:
                yield "", trivial.name, f"{trivial.metrics[metric]:.3f}", ""

    def _list_warnings(self) -> Iterator[str]:
        if self.trivial:
            yield from self.trivial.list_warnings(self.models)

    def _list_notes(self) -> Iterator[str]:
        yield from self._list_warnings()
        if self.patients is None:
            yield f"{self.records:,} records without a patient column; 95% intervals assume one per patient"
        else:
            yield f"{self.records:,} records of {self.patients:,} patients; 95% intervals resample patients"
        if any(result.low is None for results in self.models.values() for result in results.values()):
            yield "a value has no interval if it does not vary, or if the patients are too few"
        for metric, result in self.models[self.reference].items():
            if result.records < self.records:
                yield f"{metric} covers {result.records:,} of the records"
        if self.too_long:
            yield f"{self.too_long:,} more record(s) are too long"
        yield from self.rejected
        yield from self.notes
        if len(self.labels) == 2 and {"auroc", "auprc", "oe_ratio", "f1"}.intersection(self.metrics):
            yield f"the positive label is {self.labels[1]!r}"
        yield from (f"{name}: {text}" for name, text in self.calibrations.items())
        if self.trivial and self.trivial.name != BASE:
            yield f"{self.trivial.name}: {self.trivial.description}"
        for metric in self.metrics:
            if (guide := self._find_guide(metric)) and not (self.trivial and metric in self.trivial.metrics):
                yield f"{guide[0]}: {metric} {guide[1]:.3f}"
        yield from (f"relaxed: {rule}" for rule in self.relaxed_rules)

    def _list_samples(self) -> Iterator[str]:
        for sample in self.samples:
            yield from ("", f"prompt: {sample.prompt}", f"reference: {sample.reference}")
            yield from (f"{name}: {text}" for name, text in sample.completions.items())
