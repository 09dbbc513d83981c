"""The command line that all experiments share."""

import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import CommandError, fail, print_status
from deploy.demo.cli import managed_processes, new_run_folder
from deploy.experiments.results import Result, to_markdown, write_results
from tier_local.cli.common import handle_errors
from tier_local.errors import InvalidInputError


@dataclass(frozen=True)
class Options:
    """The user's choices for an experiment. `run_experiment` describes them."""

    out: Path
    model_cache: Path
    data: Path | None = None
    small: bool = False
    rounds: int | None = None
    threads: int = 1


def run_experiment(
    name: str, experiment: Callable[[Options], Iterable[Result]], *, needs_data: bool = True
) -> None:
    """Parse the command line, run an experiment, and print and save its results.

    Args:
        name: Names the default output folder.
        experiment: Yields the results. Its docstring becomes the command's help.
        needs_data: Whether only the small form runs without `--data`.
    """
    app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)

    @app.command(help=experiment.__doc__)
    def main(
        data: Annotated[Path | None, typer.Option(exists=True, help="The data set; see the README.")] = None,
        small: Annotated[
            bool, typer.Option("--small", help="Check the set-up with a few steps on generated data.")
        ] = False,
        rounds: Annotated[int | None, typer.Option(min=1, help="Default: as in the task file.")] = None,
        out: Annotated[Path, typer.Option(help="Output folder. An earlier run in it is deleted.")] = Path(
            "var/examples", name
        ),
        model_cache: Annotated[Path, typer.Option(help="Folder of base models.")] = Path("var/models"),
        threads: Annotated[int | None, typer.Option(min=1, help="CPU threads. Default: all cores.")] = None,
    ) -> None:
        with handle_errors(as_json=False):
            if (small and data) or (needs_data and not (small or data)):
                raise InvalidInputError("pass either --data (the README says where to get it) or --small")
            threads, rounds = threads or len(os.sched_getaffinity(0)), rounds or (1 if small else None)
            options = Options(out.resolve(), model_cache.resolve(), data, small, rounds, threads)
            try:
                with new_run_folder(out), managed_processes():
                    results = []
                    for result in experiment(options):
                        results.append(result)
                        typer.echo(to_markdown(result) + "\n")
                        write_results(results, out)
            except CommandError as error:
                fail(error.exit_code, str(error), as_json=False)
            print_status(f"wrote results.md, results.json and results.png to {out}")

    app()
