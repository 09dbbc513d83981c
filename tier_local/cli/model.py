"""``collegium local model …``: base models come into a cache, from which jobs take them without a network."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import JsonOption, print_result
from tier_local.cli.common import handle_errors
from tier_local.errors import InvalidInputError

model_app = typer.Typer(
    help="Base models on this machine: get one by name, see which are there.", no_args_is_help=True
)

CacheOption = Annotated[Path, typer.Option(help="The folder of base models.")]


@model_app.command()
def add(
    source: Annotated[
        str, typer.Argument(help="hub:NAME, package:NAME, or folder:NAME with --at where it is.")
    ],
    model_cache: CacheOption,
    at: Annotated[Path | None, typer.Option(help="The folder, as save_pretrained writes it.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Take a base model into the cache, and say its digest, which tasks name."""
    from tier_local.training import model_cache as models

    with handle_errors(as_json):
        wanted = models.parse_model_name(source, model_cache)
        if (wanted.kind == "folder") != (at is not None):
            raise InvalidInputError("--at says where a folder:NAME is; other sources have none")
        digest = models.add(wanted, model_cache, at)
    folder = models.model_path(digest, model_cache)
    print_result(
        {"digest": digest, "folder": str(folder)}, f"{wanted} is in {folder}\ndigest {digest}", as_json
    )


@model_app.command(name="list")
def list_models(model_cache: CacheOption, as_json: JsonOption = False) -> None:
    """Show which base models are in the cache."""
    from tier_local.training.model_cache import known_sources

    known = known_sources(model_cache)
    lines = [f"{source} {digest}" for source, digest in sorted(known.items())]
    print_result({"models": known}, "\n".join(lines) or f"no base model is in {model_cache}", as_json)
