"""Shared arguments and error handling of the local tier's commands."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import fail
from tier_local.errors import InnerRoundError, is_out_of_memory
from tier_local.files import USER_CACHE
from tier_local.rules import REDUCE_MEMORY_HINT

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
CacheOption = Annotated[
    Path,
    typer.Option(
        help="Folder of base models and plugins.", show_default=f"$COLLEGIUM_MODEL_CACHE or {USER_CACHE}"
    ),
]


@contextmanager
def handle_errors(as_json: bool) -> Iterator[None]:
    """Turn an `InnerRoundError` or out-of-memory error in the block into a message and a nonzero exit.

    The message is printed as JSON if `as_json` is set. Other exceptions propagate.
    """
    try:
        yield
    except InnerRoundError as error:
        fail(error.exit_code, str(error), as_json)
    except (MemoryError, RuntimeError) as error:
        if not is_out_of_memory(error):
            raise
        fail(ExitCode.FAILED, f"out of memory; {REDUCE_MEMORY_HINT}", as_json)
