"""`collegium local data`: validate a hospital's data files and convert them for training."""

import secrets
import sys
from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import JsonOption, print_result, print_status
from tier_local.cli.common import handle_errors
from tier_local.cli.model import DEFAULT_CACHE, CacheOption
from tier_local.errors import InvalidInputError

data_app = typer.Typer(
    help="Validate a hospital's records and prepare them for training.", no_args_is_help=True
)

FilesArgument = Annotated[
    list[Path],
    typer.Argument(help="JSON, CSV, Excel, Parquet or Arrow files; Parquet or image folders; .sql queries."),
]
ColumnOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="ROLE=NAME",
        help="Assign a column by name: prompt=Question, completion=Reply, patient=MRN, options=a,b,c,d. "
        "For other kinds of task, ROLE is one of its columns; in a draft, target or inputs.",
    ),
]
PresidioOption = Annotated[
    str | None,
    typer.Option(metavar="SPACY_MODEL", help="Also look for names and places; needs collegium[presidio]."),
]


@data_app.command()
def check(
    files: FilesArgument,
    task: Annotated[Path, typer.Option(help="The task spec or a task draft.")],
    model_cache: CacheOption = DEFAULT_CACHE,
    column: ColumnOption = None,
    show: Annotated[
        int | None,
        typer.Option(min=1, help="Preview the real record at this line instead of a synthetic one."),
    ] = None,
    out: Annotated[
        Path | None, typer.Option(help="Write the hospital's train.jsonl and heldout.jsonl into this folder.")
    ] = None,
    presidio: PresidioOption = None,
    as_json: JsonOption = False,
) -> None:
    """Count the usable records, explain the rejected ones, and preview one training example.

    No real record is printed unless you request one with --show.
    """
    from contracts.task.data import LANGUAGE_KINDS
    from tier_local.data.identifiers import load_detector
    from tier_local.plugins.store import find_kind_plugin
    from tier_local.tasks.check import write_split
    from tier_local.tasks.check_report import build_check_report, check_files, format_check_report
    from tier_local.tasks.task_files import read_task

    with handle_errors(as_json):
        detector = load_detector(presidio, print_status)
        spec, folder = read_task(task, model_cache)
        if show is not None and (len(files) > 1 or spec.data.kind not in LANGUAGE_KINDS):
            raise InvalidInputError("--show works with only one data file, and a causal language model")
        checked = check_files(
            spec, folder, files, column or (), _print_progress, find_kind_plugin(spec, model_cache)
        )
        record = checked.preview(show) if checked.preview else None
        split = None
        if out is not None:
            # A private task groups records by patient. Only a site has a key for hashing their identifiers.
            patients = checked.result.patients if spec.privacy else []
            pseudonyms = {each: secrets.token_bytes(16) for each in patients}
            split = write_split(
                checked.result, out, [pseudonyms[each] for each in patients], is_private=bool(spec.privacy)
            )
    report = build_check_report(checked.layouts, spec.data, checked.result, split, detector)
    text = format_check_report(report)
    if record is not None:
        title = "a synthetic record" if show is None else f"the record at {show}"
        text += f"\n{title}; the loss is computed on the text between ⟦ and ⟧:\n\n{record}\n"
    print_result(report | {"shown": record}, text, as_json)


def _print_progress(records: int) -> None:
    """Update a one-line counter on stderr if it is a terminal."""
    if sys.stderr.isatty():
        typer.echo(f"{records} records\r", nl=False, err=True)
