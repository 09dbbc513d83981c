"""Entry point of the `collegium` command. Subcommands are registered as entry points; see `plugins`."""

import sys
import traceback
from importlib.metadata import version
from pathlib import Path
from typing import Annotated

import typer

from collegium._facade import PACKAGES, require_own_packages
from collegium.cli.plugins import RootGroup
from collegium.cli.profile import PROFILE_VARIABLE, apply_profile
from collegium.common.system.garbage_collection import reduce_full_collections
from collegium.common.system.privileges import UnsafePathError
from collegium.common.system.redaction import redact_secrets

app = typer.Typer(
    name="collegium",
    cls=RootGroup,
    no_args_is_help=True,
    add_completion=False,
    suggest_commands=False,  # Click does it.
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    help="Federated learning across hospital networks, without a trusted third party.",
)


def _print_version(is_requested: bool) -> None:
    if is_requested:
        typer.echo(f"collegium {version('collegium')}")
        raise typer.Exit


@app.callback()
def _root(
    _: bool = typer.Option(False, "--version", callback=_print_version, help="Print the version and exit."),
    profile: Annotated[
        Path | None,
        typer.Option(envvar=PROFILE_VARIABLE, help="Folder with the hub's address and your token for it."),
    ] = None,
) -> None:
    if profile is not None:
        try:
            apply_profile(profile)
        except (OSError, UnsafePathError) as error:
            raise typer.BadParameter(str(error), param_hint="--profile") from error


def main() -> None:
    """Run the command line. An unexpected exception is summarized with secrets redacted."""
    reduce_full_collections()
    try:
        require_own_packages(*PACKAGES)
    except ImportError as error:
        sys.exit(f"error: {error}")
    try:
        app()
    except Exception as error:
        if sys.flags.dev_mode:
            raise
        sys.exit(_format_unexpected_error(error))


def _format_unexpected_error(error: Exception) -> str:
    first_line = str(error).strip().partition("\n")[0]
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return redact_secrets(
        f"error: unexpected {type(error).__name__} in {frame.name}: {first_line}\n"
        "To get a traceback for a bug report, run the command again with PYTHONDEVMODE=1."
    )
