"""The experiments' command line, and their results as Markdown, JSON and a plot."""

import argparse
import json
import math
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
from matplotlib.figure import Figure

import collegium
from examples.common.datasets import Row

_SMALL_STEPS = 6
_MAX_COLUMNS = 2


@dataclass(frozen=True)
class Options:
    """The user's choices for an experiment; see `--help`."""

    out: Path
    model_cache: Path
    data: Path | None
    small: bool
    rounds: int | None
    threads: int | None

    def load_task(self, file: Path, plugin: Path | None = None) -> collegium.Task:
        """Load a task, after building and installing any plugin project. The small form takes few steps."""
        settings = tomllib.loads(file.read_text())
        if settings.get("base_model", {}).get("precision") == "bfloat16" and not _has_native_bfloat16():
            print("This machine would only emulate bfloat16, so the example runs in float32.")
            settings["base_model"]["precision"] = "float32"
        if plugin is not None:
            wheel = _run_collegium("plugin", "build", plugin, "--out", self.out)["wheel"]
            settings["plugin"] = _run_collegium(
                "plugin", "install", wheel, "--model-cache", self.model_cache
            )["digest"]
        task = collegium.Task(settings, self.model_cache)
        return (
            task.update(training={"steps": min(task.spec.training.steps, _SMALL_STEPS)})
            if self.small
            else task
        )

    def simulate(self, task: collegium.Task, rows: Sequence[Row], **arguments: Any) -> collegium.Run:
        """Call `collegium.simulate` with the user's choices, and by default with baselines."""
        defaults: dict[str, Any] = {
            "baselines": True,
            "rounds": self.rounds or (1 if self.small else None),
            # The small form's hospitals hold out too few records for groups.
            "policy": {"min_group_records": 1} if self.small else None,
            # The examples' tasks truncate long texts, so that they run on a CPU.
            "mapping": {"max_left_out": 1},
            "out": self.out / task.spec.name,
            "threads": self.threads,
        }
        return collegium.simulate(task, list(rows), **defaults | arguments)


@dataclass(frozen=True)
class Comparison:
    """One metric of an evaluation, with a title."""

    title: str
    evaluation: collegium.Evaluation
    metric: str


Result = Comparison | Mapping[str, float]
"""A comparison of models, or other measurements by name."""


def run_experiment(
    name: str, experiment: Callable[[Options], Iterable[Result]], *, needs_data: bool = True
) -> None:
    """Parse the command line, run an experiment, and print and save its results.

    Args:
        name: Names the default output folder.
        experiment: Yields the results, starting with a comparison. Its docstring becomes the help.
        needs_data: Whether only the small form runs without `--data`.
    """
    parser = argparse.ArgumentParser(prog=name, description=experiment.__doc__)
    source = parser.add_mutually_exclusive_group(required=needs_data)
    source.add_argument("--data", type=Path, help="the data set; the README says where to get it")
    source.add_argument("--small", action="store_true", help="take a few steps on generated data")
    parser.add_argument("--rounds", type=int, help="default: as in the task file")
    parser.add_argument(
        "--out", type=Path, default=Path("var/examples", name), help="replaces an earlier run"
    )
    parser.add_argument("--model-cache", type=Path, default=Path("var/models"), help="folder of base models")
    parser.add_argument("--threads", type=int, help="CPU threads for each hospital; default: 1")
    options, results = Options(**vars(parser.parse_args())), []
    try:
        _clear_folder(options.out)
        for result in experiment(options):
            results.append(result)
            print(_to_markdown(result) + "\n")
            _write_results(results, options.out)
    except (collegium.InvalidInputError, OSError) as error:
        parser.error(str(error))
    print(f"wrote results.md, results.json and results.png to {options.out}")


def _has_native_bfloat16() -> bool:
    if torch.cuda.is_available():
        return torch.cuda.is_bf16_supported(including_emulation=False)
    return any(map(torch.cpu.get_capabilities().get, ("avx512_bf16", "amx_bf16")))


def _run_collegium(*arguments: str | Path) -> Any:
    command = Path(sys.executable).with_name("collegium")
    return json.loads(subprocess.check_output([command, *arguments, "--json"]))["data"]


def _clear_folder(folder: Path) -> None:
    marker = folder / ".collegium-example"
    if marker.exists():
        shutil.rmtree(folder)
    elif any(folder.glob("*")):
        raise collegium.InvalidInputError(f"{folder} was not created by an example: choose another --out")
    folder.mkdir(parents=True, exist_ok=True)
    marker.touch()


def _write_results(results: Sequence[Result], folder: Path) -> None:
    (folder / "results.md").write_text("\n\n".join(map(_to_markdown, results)) + "\n")
    (folder / "results.json").write_text(json.dumps(list(map(_to_json, results)), indent=2) + "\n")
    comparisons = [each for each in results if isinstance(each, Comparison)]
    rows, columns = math.ceil(len(comparisons) / _MAX_COLUMNS), min(len(comparisons), _MAX_COLUMNS)
    height = 1.2 + 0.28 * max(len(each.evaluation.models) for each in comparisons)
    figure = Figure(figsize=(6 * columns, height * rows), layout="constrained")
    for number, each in enumerate(comparisons, 1):
        each.evaluation.draw(figure.add_subplot(rows, columns, number), each.metric, each.title)
    figure.savefig(folder / "results.png", dpi=100)


def _to_markdown(result: Result) -> str:
    if isinstance(result, Comparison):
        return f"**{result.title}**\n\n{result.evaluation.select(result.metric).to_markdown()}"
    rows = (f"| {name} | {round(value, 2):,g} |" for name, value in result.items())
    return "\n".join(["| Measurement | Value |", "|---|---|", *rows])


def _to_json(result: Result) -> Mapping[str, object]:
    if isinstance(result, Comparison):
        return {"title": result.title, "metric": result.metric, **result.evaluation.model_dump(mode="json")}
    return result
