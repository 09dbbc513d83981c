"""Draws the README's comparison with Flower and NVFlare: `python -m tests.bench._rivals_plot ROWS PNG`."""

import json
import sys
from pathlib import Path

from matplotlib.figure import Figure

_BLUE, _GREY = "#1f66c1", "#98a2b3"
_PANELS = {
    "Test loss (nats)": {
        "Collegium": "loss_nats.collegium",
        "Collegium, gradient\naveraging": "loss_nats.synced",
        "Flower": "loss_nats.flower",
    },
    "Loss added by a poisoner (nats)": {
        "Collegium": "poison_cost_nats",
        "Flat FedAvg": "poison_cost_nats.fedavg",
    },
    "Traffic at the hub or server (MB per round)": {
        "Collegium": "outer_mb.collegium",
        "Flower": "outer_mb.flower",
    },
    "Wall time (s)": {
        "Collegium, with\nvoting and chain": "wall_s.collegium",
        "Flower": "wall_s.flower",
        "NVFlare": "wall_s.nvflare",
    },
}


def plot_rivals(rows_file: Path, picture: Path) -> None:
    """Save a bar chart of the rows that a complete run of the benchmark `rivals` wrote."""
    rows = {row["name"].removeprefix("rivals."): row for row in json.loads(rows_file.read_bytes())}
    if missing := {name for bars in _PANELS.values() for name in bars.values()} - rows.keys():
        raise SystemExit(f"{rows_file} lacks rivals.{min(missing)}: run `make bench ONLY=rivals`")
    figure = Figure(figsize=(10, 4.6), dpi=125, layout="constrained")
    seeds = rows["loss_nats.flower"]["how"].partition(";")[0]
    figure.supxlabel(f"The demo's task; lower is better. Losses: {seeds}.", fontsize=10)
    for number, (title, bars) in enumerate(_PANELS.items(), 1):
        axes = figure.add_subplot(2, 2, number)
        colours = [_BLUE if label.startswith("Collegium") else _GREY for label in bars]
        drawn = axes.barh(list(bars), [rows[name]["value"] for name in bars.values()], 0.6, color=colours)
        axes.bar_label(drawn, fmt="{:.0f}" if title.endswith("(s)") else "{:.2f}", padding=4)
        axes.set_title(title, loc="left", fontsize=11, fontweight="bold")
        axes.set(xticks=[], xmargin=0.15, ylim=(2.6, -0.6))
        axes.tick_params(length=0)
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    figure.savefig(picture)


if __name__ == "__main__":
    plot_rivals(Path(sys.argv[1]), Path(sys.argv[2]))
