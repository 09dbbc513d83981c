"""`collegium hospital model`: manage the cache from which jobs load base models offline."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.common.cli.output import CommandGroup, CommandResult
from tier_local.cli.common import CacheOption, translate_local_errors
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import DEFAULT_CACHE

model_app = CommandGroup(translate_local_errors, name="model", help="Manage the local cache of base models.")


@model_app.result_command("add")
def add(
    source: Annotated[
        str, typer.Argument(help="A Hugging Face name, package:NAME, or folder:NAME with --path.")
    ],
    model_cache: CacheOption = DEFAULT_CACHE,
    path: Annotated[
        Path | None, typer.Option(help="For folder:NAME: a folder written by save_pretrained.")
    ] = None,
) -> CommandResult:
    """Add a base model to the cache and print the digest by which tasks refer to it."""
    from tier_local.learning.models import model_cache as models

    model = models.parse_model_name(source, model_cache)
    if (model.kind == "folder") != (path is not None):
        raise InvalidInputError("--path is required for folder:NAME, and not allowed for other sources")
    digest = models.add(model, model_cache, path)
    folder = models.model_path(digest, model_cache)
    return CommandResult(
        {"digest": digest, "folder": str(folder)}, f"{model} is in {folder}\ndigest {digest}"
    )


@model_app.result_command("list")
def list_models(model_cache: CacheOption = DEFAULT_CACHE) -> CommandResult:
    """List the cached base models."""
    from tier_local.learning.models.model_cache import read_known_sources

    known = read_known_sources(model_cache)
    lines = [f"{source} {digest}" for source, digest in sorted(known.items())]
    return CommandResult({"models": known}, "\n".join(lines) or f"no base models in {model_cache}")
