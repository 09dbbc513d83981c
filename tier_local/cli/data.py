"""`collegium local data`: validate a hospital's data files and convert them for training."""

import sys
from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import JsonOption, print_result
from tier_local.cli.common import handle_errors
from tier_local.errors import InvalidInputError

data_app = typer.Typer(
    help="Validate a hospital's records and prepare them for training.", no_args_is_help=True
)

FilesArgument = Annotated[
    list[Path],
    typer.Argument(help="Data files: JSON Lines, JSON, CSV, TSV, Excel, Parquet (also a folder) or Arrow."),
]
ColumnOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="ROLE=NAME",
        help="Assign a column by name: prompt=Question, completion=Reply, patient=MRN, options=a,b,c,d.",
    ),
]


@data_app.command()
def check(
    files: FilesArgument,
    task: Annotated[Path, typer.Option(help="The task spec or a task draft.")],
    model_cache: Annotated[Path, typer.Option(help="Folder of cached base models.")],
    column: ColumnOption = None,
    show: Annotated[
        int | None,
        typer.Option(min=1, help="Preview the real record at this line instead of a synthetic one."),
    ] = None,
    out: Annotated[
        Path | None, typer.Option(help="Write the hospital's train.jsonl and heldout.jsonl into this folder.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Count the usable records, explain the rejected ones, and preview one training example.

    No real record is printed unless you request one with --show.
    """
    from tier_local.data.layouts import detect_layouts
    from tier_local.data.task_files import read_task

    with handle_errors(as_json):
        spec, folder = read_task(task, model_cache)
        layouts = detect_layouts(files, column or ())
        if show is not None and len(layouts) > 1:
            raise InvalidInputError("--show works with only one data file")
        # Imported late, so that invalid files are rejected before the slow import of transformers.
        from tier_local.data.check import write_split
        from tier_local.data.check_report import build_check_report, check_files, format_check_report

        checker, checked = check_files(spec, folder, layouts, _print_progress)
        if show is None:
            record = checker.preview_synthetic(
                checked.lines[0], any("options" in each.columns for each in layouts.values())
            )
        else:
            record = checker.preview_row(*next(iter(layouts.items())), show)
        split = None if out is None else write_split(checked, out)
    report = build_check_report(layouts, spec.data, checked, split)
    title = "a synthetic record" if show is None else f"the record at {show}"
    lines = [
        format_check_report(report),
        f"{title}; the loss is computed on the text between ⟦ and ⟧:",
        "",
        record,
        "",
    ]
    print_result(report | {"shown": record}, "\n".join(lines), as_json)


def _print_progress(records: int) -> None:
    """Update a one-line counter on stderr if it is a terminal."""
    if sys.stderr.isatty():
        typer.echo(f"{records} records\r", nl=False, err=True)
