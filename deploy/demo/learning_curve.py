"""The demo's learning curve, as a PNG image."""

from collections.abc import Mapping
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import PercentFormatter

from deploy.demo.evaluation import ROUND_PREFIX
from tier_local.evaluation.results import BASE, Evaluation

_SIZE_INCHES, _DPI = (8.0, 4.96), 125
"""1000 x 620 pixels."""
_BLUE, _INK, _GREY, _GRID = "#1f66c1", "#1d273b", "#667085", "#e6e8ec"
_BASELINE_COLOURS = ("#e69f00", "#009e73", "#cc79a7", "#d55e00", "#555555")
"""From the Okabe-Ito palette, which is safe for colour-blind readers."""


def plot_learning_curve(evaluation: Evaluation, file: Path) -> None:
    """Save a plot of the first metric after each round, with 95% intervals and any baselines."""
    is_accuracy = evaluation.metrics[0] == "accuracy"
    value_format = "{:.1%}" if is_accuracy else "{:.3f}"
    results = {name: each[evaluation.metrics[0]] for name, each in evaluation.models.items()}
    curve = {name: each for name, each in results.items() if name == BASE or name.startswith(ROUND_PREFIX)}
    positions, values = range(len(curve)), [each.value for each in curve.values()]
    below = [0.0 if each.low is None else max(0.0, each.value - each.low) for each in curve.values()]
    above = [0.0 if each.high is None else max(0.0, each.high - each.value) for each in curve.values()]

    # A bare Figure needs no display, and leaves pyplot's global state alone.
    figure = Figure(figsize=_SIZE_INCHES, dpi=_DPI, layout="constrained")
    figure.set_layout_engine("constrained", w_pad=0.2, h_pad=0.15)
    axes = figure.add_subplot()
    axes.plot(positions, values, "o-", color=_BLUE, linewidth=2.5, markersize=8, label="Federated", zorder=3)
    axes.errorbar(positions, values, yerr=[below, above], fmt="none", ecolor=_BLUE, capsize=5, alpha=0.6)
    for position, value, margin in zip(positions, values, above, strict=True):
        axes.annotate(
            value_format.format(value),
            (position, value + margin),
            xytext=(0, 7),
            textcoords="offset points",
            ha="center",
            color=_INK,
            fontsize=12,
            fontweight="bold",
            bbox={"facecolor": "white", "edgecolor": "none", "pad": 1},
        )
    if baselines := {name: each.value for name, each in results.items() if name not in curve}:
        _plot_baselines(axes, baselines, value_format)
    axes.set_xticks(positions, ["Base model" if name == BASE else name.capitalize() for name in curve])
    _style(axes, evaluation)
    figure.savefig(file)


def _plot_baselines(axes: Axes, baselines: Mapping[str, float], value_format: str) -> None:
    for index, (name, value) in enumerate(sorted(baselines.items(), key=lambda item: -item[1])):
        axes.axhline(
            value,
            color=_BASELINE_COLOURS[index % len(_BASELINE_COLOURS)],
            linestyle="--",
            linewidth=1.4,
            label=f"{name} ({value_format.format(value)})",
        )
    axes.legend(frameon=False, labelcolor=_INK, fontsize=10)


def _style(axes: Axes, evaluation: Evaluation) -> None:
    is_accuracy = evaluation.metrics[0] == "accuracy"
    title = "Test accuracy after each round" if is_accuracy else "Test loss after each round (nats per token)"
    subtitle = f"{evaluation.records} records that no hospital trained on; bars are 95% confidence intervals"
    axes.set_title(title, loc="left", color=_INK, fontsize=15, fontweight="bold", pad=32)
    axes.annotate(subtitle, (0, 1), (0, 13), "axes fraction", "offset points", color=_GREY, fontsize=11)
    axes.margins(x=0.1, y=0.15)
    if is_accuracy:
        axes.set_ylim(bottom=0)
        axes.set_yticks([tick for tick in axes.get_yticks() if tick <= min(1.001, axes.get_ylim()[1])])
        axes.yaxis.set_major_formatter(PercentFormatter(xmax=1, decimals=0))
    axes.grid(axis="y", color=_GRID)
    axes.set_axisbelow(True)
    axes.tick_params(length=0, pad=8, labelsize=11, labelcolor=_GREY)
    for side, spine in axes.spines.items():
        spine.set(visible=side == "bottom", color=_GREY)
