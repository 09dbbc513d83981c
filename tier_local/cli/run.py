"""The methods of `collegium.Run` as commands (such as `evaluate` and `export`), and `merge`."""

import json
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from pydantic_core import to_json

from collegium.common.cli.output import CommandGroup, CommandResult, exit_on_error, print_status
from collegium.common.system.files import atomic_writer
from contracts.sanitize import sanitize_text
from tier_local.cli.common import (
    CacheOption,
    ColumnOption,
    DataArgument,
    MappingOption,
    translate_local_errors,
)
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import DEFAULT_CACHE

if TYPE_CHECKING:
    from tier_local.learning.run import Run

evaluate_app = CommandGroup(translate_local_errors)
predict_app = CommandGroup(translate_local_errors)
chat_app = CommandGroup()
export_app = CommandGroup(translate_local_errors)
merge_app = CommandGroup(translate_local_errors)

_LIBRARY_ENVIRONMENT = {
    # Keep libraries from contacting the Hugging Face Hub.
    "HF_HUB_OFFLINE": "1",
    # torch's threads synchronize hundreds of times per token, and busy-waiting is six times slower on a
    # loaded machine. OpenMP reads this when torch is imported.
    "OMP_WAIT_POLICY": "passive",
}
_DEFAULT_MODEL = "Default: federated, or at a hospital the one that `personalize` chose."

RunArgument = Annotated[
    Path,
    typer.Argument(
        help="The folder of a simulation, or one with task.json and adapter.safetensors from a hub."
    ),
]
RecalibrationOption = Annotated[
    bool, typer.Option(help="Apply the hospital's own recalibration, if it has one.")
]
ThreadsOption = Annotated[
    int | None, typer.Option(min=1, help="Number of CPU threads. Default: one per core.")
]


@evaluate_app.result_command("evaluate")
def evaluate(
    runs: Annotated[
        list[Path],
        typer.Argument(
            help="A simulation's folder, or a download from a hub. Several are compared with the first."
        ),
    ],
    data: Annotated[Path, typer.Argument(help="Records of patients who were not in the training data.")],
    plot: Annotated[
        Path | None,
        typer.Option(help="A .png, .svg or .pdf file. Default: RUN/evaluation.png or comparison.png."),
    ] = None,
    compare: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME=PATH",
            help="Another adapter for the base model: a PEFT folder, a run or a file. Repeatable.",
        ),
    ] = None,
    column: ColumnOption = None,
    mapping: MappingOption = None,
    medical_set: Annotated[
        str | None, typer.Option(help="Read DATA as this public exam: pubmedqa, medmcqa, medqa or careqa.")
    ] = None,
    limit: Annotated[
        int | None, typer.Option(min=1, help="Evaluate only this many records, spread over the file.")
    ] = None,
    num_generated: Annotated[
        int, typer.Option(min=0, help="For chat data: number of completions to generate and score.")
    ] = 32,
    num_samples: Annotated[
        int,
        typer.Option(min=0, help="Print this many records with each model's completion. Public data only."),
    ] = 0,
    recalibration: RecalibrationOption = True,
    model_cache: CacheOption = DEFAULT_CACHE,
    threads: ThreadsOption = None,
) -> CommandResult:
    """Compare the models of one or more runs on test records, with 95% intervals that resample patients."""
    from tier_local.cli.jobs import parse_named_files
    from tier_local.learning.data.layout import parse_assignments
    from tier_local.learning.run_comparison import compare_runs

    run = runs[0]
    if plot is None:
        plot = run / ("comparison.png" if runs[1:] else "evaluation.png") if os.access(run, os.W_OK) else None
    elif plot.suffix not in (".png", ".svg", ".pdf") or not os.access(plot.parent, os.W_OK):
        raise InvalidInputError(f"--plot {plot}: name a .png, .svg or .pdf file in a writable folder")
    loaded = [_load_run(each, model_cache, threads) for each in runs]
    evaluation = (partial(compare_runs, loaded) if runs[1:] else loaded[0].evaluate)(
        data,
        columns=parse_assignments(column or (), "--column"),
        mapping=mapping,
        compare=parse_named_files(compare or (), "--compare"),
        medical_set=medical_set,
        limit=limit,
        num_generated=num_generated,
        num_samples=num_samples,
        recalibration=recalibration,
    )
    evaluation.plot(plot)
    print_status(f"wrote the plot {plot}" if plot else f"{run} is read-only; for a plot, pass --plot FILE")
    # Round-trip through JSON text, which turns NaN and infinity into null.
    return CommandResult(json.loads(evaluation.model_dump_json()), str(evaluation))


@predict_app.result_command("predict")
def predict(
    run: RunArgument,
    data: DataArgument,
    out: Annotated[Path | None, typer.Option(help="A new CSV file. Default: print the table.")] = None,
    adapter: Annotated[
        str | None, typer.Option(help=f"The model that predicts, or base. {_DEFAULT_MODEL}")
    ] = None,
    column: ColumnOption = None,
    mapping: MappingOption = None,
    recalibration: RecalibrationOption = True,
    model_cache: CacheOption = DEFAULT_CACHE,
    threads: ThreadsOption = None,
) -> CommandResult:
    """Apply a trained model to new records, and write one CSV row for each."""
    from tier_local.learning.data.cells import format_csv
    from tier_local.learning.data.layout import parse_assignments

    if out is not None and (out.exists() or not os.access(out.parent, os.W_OK)):
        raise InvalidInputError(f"--out {out}: name a new file in a writable folder")
    columns = parse_assignments(column, "--column")
    rows = _load_run(run, model_cache, threads).predict(
        data, columns=columns, mapping=mapping, adapter=adapter, recalibration=recalibration
    )
    if out is None:
        result = json.loads(to_json({"predictions": rows}, inf_nan_mode="null"))
        return CommandResult(result, sanitize_text(format_csv(rows).removesuffix("\n")))
    with atomic_writer(out, is_private=True) as file:
        file.write(format_csv(rows).encode())
    return CommandResult({"file": str(out), "records": len(rows)}, f"wrote {len(rows)} row(s) to {out}")


@chat_app.command()
@exit_on_error(translate_local_errors)
def chat(
    run: RunArgument,
    adapter: Annotated[
        list[str] | None,
        typer.Option(help=f"The model that answers, or base. Repeatable. {_DEFAULT_MODEL}"),
    ] = None,
    model_cache: CacheOption = DEFAULT_CACHE,
    threads: ThreadsOption = None,
) -> None:
    """Chat with a trained language model in the terminal, or pipe one prompt to stdin."""
    loaded = _load_run(run, model_cache, threads)
    chats = {name: loaded.chat(name) for name in adapter or [loaded.default_adapter]}
    for prompt in _read_prompts():
        for name, each in chats.items():
            if len(chats) > 1:
                typer.secho(f"{name}: ", bold=True, nl=False)
            # Other parties trained the model, and it could emit terminal escapes.
            each.send(prompt, lambda text: typer.echo(sanitize_text(text), nl=False))
            typer.echo()


@export_app.result_command("export")
def export(
    run: RunArgument,
    out: Annotated[Path, typer.Argument(help="A new or empty folder.")],
    adapter: Annotated[str | None, typer.Option(help=f"The model. {_DEFAULT_MODEL}")] = None,
    merged: Annotated[
        bool, typer.Option(help="Merge the adapter into the base model and write the full model.")
    ] = False,
    base: Annotated[
        str | None,
        typer.Option(
            help="Where users of the adapter find the base model: a Hugging Face NAME or NAME@REVISION, or a "
            "folder. Default: the task's base model, if it is from Hugging Face."
        ),
    ] = None,
    rounds: Annotated[
        int | None, typer.Option(min=1, help="Rounds to state in the model card. Default: the run's.")
    ] = None,
    recalibration: RecalibrationOption = True,
    model_cache: CacheOption = DEFAULT_CACHE,
) -> CommandResult:
    """Export a trained model with its card: for PEFT or Transformers if pretrained, otherwise to ONNX."""
    _load_run(run, model_cache, None).export(
        out, adapter=adapter, merged=merged, base=base, rounds=rounds, recalibration=recalibration
    )
    return CommandResult({"folder": str(out)}, f"exported to {out}; see {out / 'README.md'} for usage")


@merge_app.result_command("merge")
def merge(
    adapter: Annotated[Path, typer.Argument(help="A PEFT folder of a causal language model.")],
    out: Annotated[Path, typer.Argument(help="A new or empty folder.")],
    model: Annotated[
        str | None, typer.Option(help="The base model: a folder or hub:NAME. Default: the adapter's.")
    ] = None,
    model_cache: CacheOption = DEFAULT_CACHE,
) -> CommandResult:
    """Merge any PEFT adapter into its base model in float32, and check that the outputs stay the same."""
    from tier_local.learning.training.merging import merge_adapter

    print_status(f"merging {adapter}")
    merge_adapter(adapter, out, model_cache, model)
    return CommandResult({"folder": str(out)}, f"merged into {out}; draft a task for it with --model {out}")


def _load_run(folder: Path, model_cache: Path, threads: int | None) -> "Run":
    """Open a run, and set this process up for its model."""
    from tier_local.learning.run import Run
    from tier_local.site.policy.resources import limit_to_free_memory

    run = Run.load(folder, model_cache)
    for name, value in _LIBRARY_ENVIRONMENT.items():
        os.environ.setdefault(name, value)
    limit_to_free_memory()
    if threads is not None:
        import torch

        torch.set_num_threads(threads)
    return run


def _read_prompts() -> Iterator[str]:
    """Yield typed lines until an empty one; if stdin is a pipe, yield all of it as one prompt."""
    if not sys.stdin.isatty():
        prompt = sys.stdin.read().strip()
        if not prompt:
            raise InvalidInputError("the prompt on stdin is empty")
        yield prompt
        return
    with suppress(EOFError):
        while prompt := input("> ").strip():
            yield prompt
