"""`collegium plugin`: create, build, inspect and install a task's own code."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import JsonOption, print_result, print_status
from tier_local.cli.common import CacheOption, handle_errors
from tier_local.errors import InvalidInputError
from tier_local.files import DEFAULT_CACHE

app = typer.Typer(
    help="Create, build, inspect and publish a task's own code.", add_completion=False, no_args_is_help=True
)
WheelArgument = Annotated[Path, typer.Argument(help="The plugin's wheel.")]


@app.command()
def new(
    folder: Annotated[Path, typer.Argument(help="New folder. Its name becomes the plugin's.")],
    as_json: JsonOption = False,
) -> None:
    """Write a working plugin with a task kind, a trainer and a voter's metric."""
    from tier_local.plugins.authoring import create_project

    with handle_errors(as_json):
        create_project(folder)
    print_result(
        {"folder": str(folder)},
        f"wrote {folder}; edit it, then run: collegium plugin build {folder}",
        as_json,
    )


@app.command()
def build(
    folder: Annotated[Path, typer.Argument(help="The folder with pyproject.toml.")] = Path(),
    out: Annotated[Path | None, typer.Option(help="Folder for the wheel. Default: FOLDER/dist.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Build a plugin's wheel, and print the digest by which tasks and policies name it."""
    from contracts.digests import file_digest
    from tier_local.plugins.authoring import build_wheel

    with handle_errors(as_json):
        digest = file_digest(wheel := build_wheel(folder, out or folder / "dist"))
    print_result({"wheel": str(wheel), "digest": digest}, f"wrote {wheel}\ndigest {digest}", as_json)


@app.command()
def inspect(
    wheel: WheelArgument,
    out: Annotated[Path | None, typer.Option(help="Also unpack its source into this new folder.")] = None,
    as_json: JsonOption = False,
) -> None:
    """List a plugin's digest, entry points, files and dependencies, without running any of it."""
    from tier_local.plugins.review import review_plugin
    from tier_local.plugins.store import parse_wheel, read_wheel, write_files

    with handle_errors(as_json):
        review = review_plugin(parsed := parse_wheel(read_wheel(wheel)))
        if out is not None:
            if out.exists():
                raise InvalidInputError(f"--out {out}: must be a new folder")
            write_files(parsed, out)
    print_result(review.model_dump(), str(review), as_json)


@app.command()
def install(
    wheel: WheelArgument, model_cache: CacheOption = DEFAULT_CACHE, as_json: JsonOption = False
) -> None:
    """Install a plugin that you trust, to simulate, evaluate or export its tasks on this machine."""
    from tier_local.plugins.store import install_plugin, read_wheel

    with handle_errors(as_json):
        plugin = install_plugin(read_wheel(wheel), model_cache, print_status)
    digest = plugin.wheel.digest
    text = f'installed {plugin.wheel.name}; a task names it with\nplugin = "{digest}"'
    print_result({"digest": digest, "python": str(plugin.environment.python)}, text, as_json)
