"""`collegium plugin`: create, build, inspect and install a task's own code."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, print_status
from tier_local.cli.common import CacheOption, translate_local_errors
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import DEFAULT_CACHE

app = CommandGroup(translate_local_errors, help="Create, build, inspect and publish a task's own code.")
WheelArgument = Annotated[Path, typer.Argument(help="The plugin's wheel.")]


@app.result_command("new")
def new(
    folder: Annotated[Path, typer.Argument(help="New folder. Its name becomes the plugin's.")],
) -> CommandResult:
    """Write a working plugin with a task kind, a trainer and a voter's metric."""
    from tier_local.learning.plugins.authoring import create_project

    create_project(folder)
    return CommandResult(
        {"folder": str(folder)}, f"wrote {folder}; edit it, then run: collegium plugin build {folder}"
    )


@app.result_command("build")
def build(
    folder: Annotated[Path, typer.Argument(help="The folder with pyproject.toml.")] = Path(),
    out: Annotated[Path | None, typer.Option(help="Folder for the wheel. Default: FOLDER/dist.")] = None,
) -> CommandResult:
    """Lock a plugin's dependencies, build its wheel, and print the digest by which tasks name it."""
    from contracts.digests import file_digest
    from tier_local.learning.plugins.authoring import build_wheel

    digest = file_digest(wheel := build_wheel(folder, out or folder / "dist"))
    return CommandResult({"wheel": str(wheel), "digest": digest}, f"wrote {wheel}\ndigest {digest}")


@app.result_command("inspect")
def inspect(
    wheel: WheelArgument,
    out: Annotated[Path | None, typer.Option(help="Also unpack its source into this new folder.")] = None,
) -> CommandResult:
    """List a plugin's digest, entry points, files and dependencies, without running any of it."""
    from tier_local.learning.plugins.review import review_plugin
    from tier_local.learning.plugins.store import parse_wheel, read_wheel, write_files

    review = review_plugin(parsed := parse_wheel(read_wheel(wheel)))
    if out is not None:
        if out.exists():
            raise InvalidInputError(f"--out {out}: must be a new folder")
        write_files(parsed, out)
    return CommandResult(review.model_dump(), str(review))


@app.result_command("install")
def install(wheel: WheelArgument, model_cache: CacheOption = DEFAULT_CACHE) -> CommandResult:
    """Install a plugin, to simulate, evaluate or export its tasks on this machine, in a sandbox."""
    from tier_local.learning.plugins.store import install_plugin, read_wheel

    plugin = install_plugin(read_wheel(wheel), model_cache, print_status)
    digest = plugin.wheel.digest
    text = f'installed {plugin.wheel.name}; a task names it with\nplugin = "{digest}"'
    return CommandResult({"digest": digest, "python": str(plugin.environment.python)}, text)
