"""Plots of a validation as inline SVG, without scripts or styles, which a security policy may forbid.

They inherit the page's font and color. A page can recolor the model's marks through the class `accent`.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Literal, Self

from markupsafe import Markup

from contracts.validation.estimates import Estimate
from contracts.validation.results import CohortResult, Validation
from contracts.validation.risks import RiskCurves

MAX_FOREST_ROWS = 300
"""Limit on the hospitals or subgroups of one forest plot."""

NumberFormat = Callable[[float, int], str]
"""Formats a number with so many decimals."""

_ACCENT = Markup('<g class="accent" color="#1a5fb8" stroke="currentColor" fill="currentColor">{}</g>')
_DASHED = Markup('stroke="currentColor" stroke-dasharray="4 3" opacity=".7"')
_LEFT, _TOP, _SIDE = 52, 10, 196
_MAX_AXIS_CHARACTERS = 16
_RATIO = "oe_ratio"


@dataclass(frozen=True)
class Axis:
    """A range from the first tick to the last."""

    ticks: Sequence[float]
    decimals: int
    is_log: bool = False

    @classmethod
    def around(cls, low: float, high: float, steps: int = 5) -> Self:
        """Return a linear axis with about `steps` round steps."""
        min_step = max(high - low, abs(high) / 1000, 1e-3) / steps
        power = 10.0 ** math.floor(math.log10(min_step))
        step = next(each * power for each in (1, 2, 5, 10) if each * power >= min_step * 0.999)
        first, last = math.floor(low / step + 1e-9), math.ceil(high / step - 1e-9)
        ticks = [each * step for each in range(first, max(last, first + 1) + 1)]
        return cls(ticks, max(0, -math.floor(math.log10(step) + 1e-9)))

    def locate(self, value: float) -> float:
        """Return a value's position, which is from 0 to 1 within the range."""
        low, high = self.ticks[0], self.ticks[-1]
        if self.is_log:
            return math.log(max(value, low / 2) / low, high / low)
        return (value - low) / (high - low)


@dataclass(frozen=True)
class ForestRow:
    """A row of a forest plot. A column of subgroups is a heading, and has no `result`."""

    level: Literal["overall", "group", "member"]
    name: str
    result: CohortResult | None


@dataclass(frozen=True)
class ForestColumn:
    """One metric of a forest plot. It draws each row separately, so that a table can hold the numbers."""

    metric: str
    axis: Axis
    reference: float

    def draw(self, estimate: Estimate, is_overall: bool = False) -> Markup:
        """Draw an interval. Arrows mark the ends that lie outside the axis."""
        low, value, high, reference = map(
            self._locate, (estimate.low, estimate.value, estimate.high, self.reference)
        )
        shapes = [
            (low, "M0 0l6-4v8z", self.axis.locate(estimate.low) < -1e-6),
            (high, "M0 0l-6-4v8z", self.axis.locate(estimate.high) > 1 + 1e-6),
            (
                value,
                "M-6 0l6-6 6 6-6 6z" if is_overall else "M-3-3h6v6h-6z",
                not estimate.is_undetermined and -1e-6 <= self.axis.locate(estimate.value) <= 1 + 1e-6,
            ),
        ]
        marks = f'<line x1="{low}" x2="{high}" y1="13" y2="13" stroke-width="1.5"/>' + "".join(
            f'<svg x="{x}" y="13" overflow="visible"><path d="{path}"/></svg>'
            for x, path, is_shown in shapes
            if is_shown
        )
        line = Markup(f'<line x1="{reference}" x2="{reference}" y2="26" {_DASHED}/>')
        return _draw_strip(line + _ACCENT.format(Markup(marks)))

    def draw_axis(self, number: NumberFormat) -> Markup:
        """Draw the scale."""
        tick = Markup(
            '<text x="{0}" y="16">{1}</text><line x1="{0}" x2="{0}" y1="21" y2="26" stroke="currentColor"/>'
        )
        labels = [(self._locate(each), number(each, self.axis.decimals)) for each in self.axis.ticks]
        if sum(len(text) for _, text in labels) > _MAX_AXIS_CHARACTERS:
            del labels[1:-1]
        return _draw_strip(Markup().join(tick.format(*each) for each in labels))

    def _locate(self, value: float) -> str:
        return f"{10 + 80 * min(1, max(0, self.axis.locate(value))):.1f}%"


@dataclass(frozen=True)
class Forest:
    """The task's main metric, and any ratio of observed to expected events, for parts of the test patients.

    Attributes:
        rows: The overall result, and then each group followed by its members.
        columns: The metrics; none if the patients are too few.
        omitted: The number of members beyond `MAX_FOREST_ROWS`.
    """

    rows: Sequence[ForestRow]
    columns: Sequence[ForestColumn]
    omitted: int

    @property
    def is_disputed(self) -> bool:
        """Whether the networks' reports contradict each other in any row."""
        return any(row.result.dispute for row in self.rows if row.result)

    @classmethod
    def from_sites(cls, validation: Validation) -> Self:
        """Plot the networks, and their hospitals that consent to being named."""
        groups = [(name, each.result, each.hospitals) for name, each in validation.networks.items()]
        return cls._build(validation.overall, groups)

    @classmethod
    def from_subgroups(cls, validation: Validation) -> Self:
        """Plot the subgroups."""
        return cls._build(
            validation.overall, [(name, None, each) for name, each in validation.subgroups.items()]
        )

    @classmethod
    def _build(
        cls,
        overall: CohortResult,
        groups: Sequence[tuple[str, CohortResult | None, Mapping[str, CohortResult]]],
    ) -> Self:
        # Only the longest lists are cut, so that one network cannot push the others out.
        sizes, limit = [len(members) for *_, members in groups], MAX_FOREST_ROWS
        while (shown := sum(min(size, limit) for size in sizes)) > MAX_FOREST_ROWS:
            limit -= 1
        rows = [ForestRow("overall", "", overall)]
        for name, result, members in groups:
            rows.append(ForestRow("group", name, result))
            rows += (ForestRow("member", *each) for each in islice(members.items(), limit))
        columns = []
        if (main := next(iter(overall.metrics), _RATIO)) != _RATIO:
            found = [row.result.metrics[main] for row in rows if row.result and main in row.result.metrics]
            axis = Axis.around(min(each.low for each in found), max(each.high for each in found), steps=3)
            columns.append(ForestColumn(main, axis, overall.metrics[main].value))
        if _RATIO in overall.metrics:
            columns.append(ForestColumn(_RATIO, Axis((0.4, 1, 2.5), 1, is_log=True), 1))
        return cls(rows, columns, sum(sizes) - shown)


@dataclass(frozen=True)
class CurvePlots:
    """Draws the curves of predicted risks. Each method takes the plot's title and its axes' labels."""

    curves: RiskCurves
    number: NumberFormat

    def roc(self, title: str, x_label: str, y_label: str) -> Markup:
        """Draw the ROC curve, with chance as a dashed line."""
        frame = _Frame(Axis.around(0, 1), Axis.around(0, 1), self.number)
        line = frame.line((each.false_positive_rate, each.true_positive_rate) for each in self.curves.roc)
        return frame.draw(line, [(0, 0), (1, 1)], title, x_label, y_label)

    def calibration(self, title: str, x_label: str, y_label: str) -> Markup:
        """Draw observed against predicted risks, with perfect calibration as a dashed line."""
        points = self.curves.calibration
        axis = Axis.around(0, max((max(each.predicted, each.observed.high) for each in points), default=1))
        frame = _Frame(axis, axis, self.number)
        marks = Markup().join(
            frame.line([(each.predicted, each.observed.low), (each.predicted, each.observed.high)], 1.2)
            + frame.line([(each.predicted, each.observed.value)] * 2, 6)
            for each in points
        )
        return frame.draw(marks, [(0, 0), (1, 1)], title, x_label, y_label)

    def decision(self, title: str, x_label: str, y_label: str) -> Markup:
        """Draw the net benefit with its interval, and that of treating all as a dashed line."""
        points = self.curves.net_benefit
        top = max([1e-3, *(max(each.model.high, each.treat_all) for each in points)])
        last = max([0.1, *(each.threshold for each in points if each.model.value > top / 50)])
        frame = _Frame(Axis.around(0, min(1, last + 0.05)), Axis.around(-top / 10, top, 6), self.number)
        band = [(each.threshold, each.model.low) for each in points]
        band += [(each.threshold, each.model.high) for each in reversed(points)]
        marks = Markup('<polygon points="{}" stroke="none" opacity=".2"/>').format(frame.project(band))
        marks += frame.line((each.threshold, each.model.value) for each in points)
        return frame.draw(
            marks, [(each.threshold, each.treat_all) for each in points], title, x_label, y_label
        )


@dataclass(frozen=True)
class _Frame:
    x: Axis
    y: Axis
    number: NumberFormat

    def project(self, points: Iterable[tuple[float, float]]) -> str:
        return " ".join(
            f"{_SIDE * self.x.locate(x):.1f},{_SIDE * (1 - self.y.locate(y)):.1f}" for x, y in points
        )

    def line(self, points: Iterable[tuple[float, float]], width: float = 2) -> Markup:
        element = Markup('<polyline points="{}" fill="none" stroke-width="{}" stroke-linecap="round"/>')
        return element.format(self.project(points), width)

    def draw(
        self, marks: Markup, reference: Iterable[tuple[float, float]], title: str, x_label: str, y_label: str
    ) -> Markup:
        grid = Markup()
        tick = Markup(
            '<path d="{}" stroke="currentColor" opacity="{}"/><text x="{}" y="{}" text-anchor="{}">{}</text>'
        )
        for value in self.x.ticks:
            at, text = round(_SIDE * self.x.locate(value), 1), self.number(value, self.x.decimals)
            grid += tick.format(f"M{at} 0v{_SIDE}", 0.12 if value else 0.7, at, _SIDE + 16, "middle", text)
        for value in self.y.ticks:
            at, text = round(_SIDE * (1 - self.y.locate(value)), 1), self.number(value, self.y.decimals)
            grid += tick.format(f"M0 {at}h{_SIDE}", 0.12 if value else 0.7, -6, round(at + 4), "end", text)
        return Markup(
            f'<svg viewBox="-{_LEFT} -{_TOP} {_LEFT + _SIDE + 14} {_TOP + _SIDE + 40}" role="img" '
            'aria-label="{}" font-size="11" fill="currentColor" text-anchor="middle">{}'
            f'<text x="{_SIDE / 2}" y="{_SIDE + 34}">{{}}</text>'
            f'<text transform="rotate(-90)" x="-{_SIDE / 2}" y="{10 - _LEFT}">{{}}</text>'
            # The inner element clips, with room for the marks on its edge.
            f'<svg x="-3" y="-3" width="{_SIDE + 6}" height="{_SIDE + 6}" aria-hidden="true">'
            '<g transform="translate(3 3)">'
            f'<polyline points="{self.project(reference)}" fill="none" {_DASHED}/>{{}}</g></svg></svg>'
        ).format(title, grid, x_label, y_label, _ACCENT.format(marks))


def _draw_strip(content: Markup) -> Markup:
    return Markup(
        '<svg width="100%" height="26" aria-hidden="true" font-size="11" fill="currentColor" '
        'text-anchor="middle" overflow="visible">{}</svg>'
    ).format(content)
