"""`collegium hospital sandbox`: run a program with restricted file and network access."""

import os
import sys

import click
import typer
from typer.core import TyperCommand

app = typer.Typer(add_completion=False)


class _PassThroughCommand(TyperCommand):
    """A command that leaves its arguments unparsed, including `--` and `--help`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.args = args
        return args


@app.command(cls=_PassThroughCommand)
def sandbox(context: typer.Context) -> None:
    """Run a program with restricted file and network access.

    Usage: collegium hospital sandbox --read FOLDER --write FOLDER --connect PORT -- PROGRAM ARGUMENTS
    """
    os.execv(sys.executable, [sys.executable, "-P", "-m", "collegium.common.system.sandbox", *context.args])
