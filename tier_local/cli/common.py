"""Shared arguments and error handling of the local tier's commands."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from collegium.common.cli.output import CommandError
from tier_local.common.errors import InnerRoundError, is_out_of_memory
from tier_local.common.files import USER_CACHE
from tier_local.common.rules import REDUCE_MEMORY_HINT

TaskArgument = Annotated[Path, typer.Argument(help="A draft, such as task.toml, or a built task.json.")]
DataArgument = Annotated[
    list[Path],
    typer.Argument(help="JSON, CSV, Excel, Parquet or Arrow files; Parquet or image folders; .sql queries."),
]
ColumnOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="ROLE=NAME",
        help="Name a column: prompt=Question, completion=Reply, label=Died, patient=MRN, site=Clinic. "
        "ROLE can also be one of the task's columns, or in a draft, inputs=A,B. Repeatable.",
    ),
]
MappingOption = Annotated[
    Path | None,
    typer.Option(help="A TOML file that maps the data's names, units and spellings to the task's."),
]
CacheOption = Annotated[
    Path,
    typer.Option(
        help="Folder of base models and plugins.", show_default=f"$COLLEGIUM_MODEL_CACHE or {USER_CACHE}"
    ),
]


@contextmanager
def translate_local_errors() -> Iterator[None]:
    """Re-raise an `InnerRoundError` or an out-of-memory error as `CommandError`."""
    try:
        yield
    except InnerRoundError as error:
        raise error.for_operator() from error
    except (MemoryError, RuntimeError) as error:
        if not is_out_of_memory(error):
            raise
        raise CommandError(f"out of memory; {REDUCE_MEMORY_HINT}") from error
