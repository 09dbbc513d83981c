"""The figure behind the plots of runs and evaluations."""

import io
import textwrap
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Self

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from collegium.common.system.files import atomic_write
from tier_local.common.errors import InvalidInputError

_LINE_INCHES, _CHARACTERS_PER_INCH = 0.15, 15
_MAX_LEGEND_ENTRIES = 10


class ResultFigure(Figure):
    """A figure with footnotes. It shows in a notebook, but needs neither a display nor pyplot's global state.

    Args:
        size_inches: Width and height, without the footnotes.
        notes: The footnotes.
    """

    def __init__(self, size_inches: tuple[float, float], notes: Iterable[str]) -> None:
        width, height = size_inches
        lines = [line for note in notes for line in textwrap.wrap(note, int(width * _CHARACTERS_PER_INCH))]
        super().__init__(figsize=(width, height + _LINE_INCHES * len(lines)), dpi=100, layout="constrained")
        self.supxlabel(
            "\n".join(lines), x=0.01, ha="left", fontsize="small", color="#555555", parse_math=False
        )

    def finish(self, file: str | Path | None) -> Self:
        """Save the figure if `file` is given, and return it. Raises `InvalidInputError`."""
        if file is not None:
            try:
                # Unlike `savefig`, this does not follow a link in someone else's run folder.
                atomic_write(Path(file), self.render(Path(file).suffix.removeprefix(".")))
            except (OSError, ValueError) as error:
                raise InvalidInputError(f"cannot save the plot {file}: {error}") from error
        return self

    def render(self, image_format: str = "png") -> bytes:
        """Return the contents of an image file."""
        self.savefig(image := io.BytesIO(), format=image_format)
        return image.getvalue()

    _repr_png_ = render


def style_axes(axes: Axes, title: str) -> None:
    """Give a panel its title, and the grid and frame that all plots share."""
    axes.set_title(title, loc="left", fontweight="bold")
    axes.grid(alpha=0.25)
    axes.spines[["top", "right"]].set_visible(False)


def plot_losses(curves: Mapping[str, Mapping[int, float]], notes: Iterable[str]) -> ResultFigure:
    """Return a figure of each network's validation loss by round."""
    figure = ResultFigure((7, 3.8), notes)
    axes = figure.add_subplot(xlabel="round", ylabel="nats")
    for network, curve in sorted(curves.items()):
        axes.plot(list(curve), list(curve.values()), "o-", label=network)
    style_axes(axes, "Validation loss of the federated model")
    axes.locator_params(axis="x", integer=True)
    if len(curves) <= _MAX_LEGEND_ENTRIES:
        axes.legend(frameon=False)
    return figure
