"""How ``collegium local`` answers: words, or one JSON envelope with ``--json``; exit codes as everywhere."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated, NoReturn

import typer

from tier_local.errors import ExitCode, InnerRoundError, is_out_of_memory
from tier_local.rules import REDUCE_MEMORY_HINT

if TYPE_CHECKING:
    from rich.progress import TaskID

JsonOption = Annotated[bool, typer.Option("--json", help="Print one JSON envelope on stdout.")]


def print_result(data: Mapping[str, object], words: str, as_json: bool) -> None:
    """Say what was found or done."""
    if as_json:
        typer.echo(json.dumps({"ok": True, "data": data}))
    else:
        typer.echo(words)


def fail(code: ExitCode, words: str, as_json: bool, data: Mapping[str, object] | None = None) -> NoReturn:
    """Say what is wrong, and exit."""
    if as_json:
        error = {"code": code.name.lower(), "message": words, **(data or {})}
        typer.echo(json.dumps({"ok": False, "error": error}))
    typer.echo(words, err=True)
    raise typer.Exit(code)


@contextmanager
def handle_errors(as_json: bool) -> Iterator[None]:
    """End the command with one sentence where an error of the block is none of the program."""
    try:
        yield
    except InnerRoundError as error:
        fail(error.exit_code, str(error), as_json)
    except (MemoryError, RuntimeError) as error:
        if not is_out_of_memory(error):
            raise
        fail(ExitCode.FAILED, f"this machine has too little memory for it; {REDUCE_MEMORY_HINT}", as_json)


@contextmanager
def progress_bars() -> Iterator[Callable[[str, int, int], None]]:
    """Bars on a terminal's standard error, and nothing where there is none."""
    from rich.console import Console
    from rich.progress import Progress

    console = Console(stderr=True)
    with Progress(console=console, transient=True, disable=not console.is_terminal) as bars:
        known: dict[str, TaskID] = {}

        def say(what: str, done: int, total: int) -> None:
            if what not in known:
                known[what] = bars.add_task(what)
            bars.update(known[what], completed=done, total=total)

        yield say
